//! Chromium without a window, used as a person uses it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chromiumoxide::cdp::browser_protocol::emulation::{MediaFeature, SetDeviceMetricsOverrideParams};
use chromiumoxide::cdp::browser_protocol::input::{
    DispatchMouseEventParams, DispatchMouseEventType, InsertTextParams, MouseButton,
};
use chromiumoxide::cdp::browser_protocol::log::{EventEntryAdded, LogEntryLevel};
use chromiumoxide::cdp::browser_protocol::network::EventRequestWillBeSent;
use chromiumoxide::cdp::js_protocol::runtime::EventExceptionThrown;
use chromiumoxide::page::ScreenshotParams;
use chromiumoxide::{Browser, BrowserConfig, Page};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

type Log = Arc<Mutex<Vec<String>>>;

pub(crate) struct Tab {
    pub(crate) page: Page,
    errors: Log,
    requests: Log,
    browser: Browser,
    profile: TempDir,
}

fn chromium() -> Option<PathBuf> {
    let dirs: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH")?).collect();
    let mut on_path = ["chromium", "chromium-browser", "google-chrome"]
        .into_iter()
        .flat_map(|name| dirs.iter().map(move |dir| dir.join(name)));
    std::env::var_os("CHROMIUM").map(PathBuf::from).or_else(|| on_path.find(|path| path.is_file()))
}

/// Notes what some events say.
fn note<T: Send + Sync + 'static>(
    mut events: impl futures_util::Stream<Item = Arc<T>> + Send + Unpin + 'static,
    log: &Log,
    text: fn(&T) -> Option<String>,
) {
    let log = Arc::clone(log);
    tokio::spawn(async move {
        while let Some(event) = events.next().await {
            log.lock().unwrap().extend(text(&event));
        }
    });
}

impl Tab {
    /// `None` if there is no browser.
    pub(crate) async fn new() -> Option<Tab> {
        let Some(program) = chromium() else {
            lsfs_proof::lacks("chromium");
            return None;
        };
        let profile = tempfile::tempdir().unwrap();
        let config = BrowserConfig::builder()
            .chrome_executable(program)
            .user_data_dir(profile.path())
            .new_headless_mode()
            .no_sandbox();
        let config = config
            .launch_timeout(PATIENCE)
            .request_timeout(PATIENCE)
            .arg("disable-gpu")
            .arg("no-proxy-server");
        let (browser, mut messages) = Browser::launch(config.build().unwrap()).await.unwrap();
        tokio::spawn(async move { while messages.next().await.is_some() {} });
        let (page, errors, requests) =
            (browser.new_page("about:blank").await.unwrap(), Log::default(), Log::default());
        note(page.event_listener::<EventEntryAdded>().await.unwrap(), &errors, |event| {
            (event.entry.level == LogEntryLevel::Error)
                .then(|| format!("{} {:?}", event.entry.text, event.entry.url))
        });
        note(page.event_listener::<EventExceptionThrown>().await.unwrap(), &errors, |event| {
            let thrown = &event.exception_details;
            Some(
                thrown
                    .exception
                    .as_ref()
                    .and_then(|error| error.description.clone())
                    .unwrap_or(thrown.text.clone()),
            )
        });
        note(page.event_listener::<EventRequestWillBeSent>().await.unwrap(), &requests, |event| {
            Some(event.request.url.clone())
        });
        let tab = Tab { page, errors, requests, browser, profile };
        tab.resize(1440).await;
        Some(tab)
    }

    pub(crate) async fn close(mut self) {
        self.browser.close().await.unwrap();
        self.browser.wait().await.unwrap();
    }

    /// The directory by which its processes are known.
    pub(crate) fn profile(&self) -> &str {
        self.profile.path().to_str().unwrap()
    }

    async fn resize(&self, width: i64) {
        self.page.execute(SetDeviceMetricsOverrideParams::new(width, 880, 1.0, false)).await.unwrap();
    }

    pub(crate) async fn open(&self, address: &str) {
        self.page.goto(format!("http://{address}/")).await.unwrap();
    }

    pub(crate) async fn go(&self, place: &str) {
        self.ask(&format!("location.hash = {}", json!(place))).await;
    }

    pub(crate) async fn ask(&self, script: &str) -> Value {
        self.page.evaluate_expression(script).await.unwrap().value().cloned().unwrap_or_default()
    }

    pub(crate) async fn until(&self, script: &str) {
        let begun = Instant::now();
        // It fails while a page is loaded.
        while !self
            .page
            .evaluate_expression(format!("!!({script})"))
            .await
            .is_ok_and(|said| said.value() == Some(&json!(true)))
        {
            if begun.elapsed() > PATIENCE {
                let shown = self.ask("document.body.innerText").await;
                panic!(
                    "never: {script}\n{:.3000}\n{:?}",
                    shown.as_str().unwrap_or_default(),
                    self.errors.lock().unwrap()
                );
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }

    /// Waits until the text of an element matches a pattern.
    pub(crate) async fn sees(&self, selector: &str, pattern: &str) {
        let (selector, pattern) = (json!(selector), json!(pattern));
        self.until(&format!("[...document.querySelectorAll({selector})].some(one => new RegExp({pattern}).test(one.innerText.replace(/\\s+/g, ' ')))")).await;
    }

    /// Where the first such element is that has this text, as left, middle height and width.
    async fn find(&self, selector: &str, text: &str) -> [f64; 3] {
        let found = format!(
            "[...document.querySelectorAll({})].find(one => !one.disabled && one.textContent.includes({}))",
            json!(selector),
            json!(text)
        );
        self.until(&found).await;
        let place = "one.scrollIntoView({ block: 'nearest' }); const { x, y, width, height } = one.getBoundingClientRect(); return [x, y + height / 2, width]";
        serde_json::from_value(self.ask(&format!("(one => {{ {place} }})({found})")).await).unwrap()
    }

    async fn mouse(&self, moves: &[(DispatchMouseEventType, f64)], y: f64) {
        for (kind, x) in moves {
            let event = DispatchMouseEventParams::builder()
                .r#type(kind.clone())
                .x(*x)
                .y(y)
                .button(MouseButton::Left)
                .click_count(1);
            self.page.execute(event.build().unwrap()).await.unwrap();
        }
    }

    pub(crate) async fn click(&self, selector: &str, text: &str) {
        let [x, y, width] = self.find(selector, text).await;
        self.mouse(
            &[
                (DispatchMouseEventType::MousePressed, x + width / 2.0),
                (DispatchMouseEventType::MouseReleased, x + width / 2.0),
            ],
            y,
        )
        .await;
    }

    /// Drags from the right end of an element to a part of its width.
    pub(crate) async fn drag(&self, selector: &str, to: f64) {
        use DispatchMouseEventType::{MouseMoved, MousePressed, MouseReleased};
        let [x, y, width] = self.find(selector, "").await;
        self.mouse(
            &[(MousePressed, x + width - 2.0), (MouseMoved, x + width * to), (MouseReleased, x + width * to)],
            y,
        )
        .await;
    }

    pub(crate) async fn press(&self, key: &str) {
        self.page.find_element("body").await.unwrap().press_key(key).await.unwrap();
    }

    /// Replaces what a field has.
    pub(crate) async fn write(&self, selector: &str, text: &str) {
        self.click(selector, "").await;
        self.ask("document.activeElement.select()").await;
        self.page.execute(InsertTextParams::new(text)).await.unwrap();
    }

    /// What the browser has logged as errors since the last call.
    pub(crate) fn take_errors(&self) -> Vec<String> {
        std::mem::take(&mut self.errors.lock().unwrap())
    }

    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }

    /// Saves the page in both themes and two widths under `target/console`, and checks what a picture does not show.
    pub(crate) async fn picture(&self, name: &str) {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("console");
        std::fs::create_dir_all(&dir).unwrap();
        self.until("!document.body.innerText.includes('Loading')").await;
        for (width, theme) in [(430, "dark"), (430, "light"), (1440, "dark"), (1440, "light")] {
            self.resize(width).await;
            self.page
                .emulate_media_features(vec![MediaFeature::new("prefers-color-scheme", theme)])
                .await
                .unwrap();
            self.ask("(window.isDrawn = false, requestAnimationFrame(() => requestAnimationFrame(() => { window.isDrawn = true })))").await;
            self.until("window.isDrawn").await;
            assert_eq!(self.ask(include_str!("faults.js")).await, json!([]), "{name}, {theme}, {width} wide");
            let height = self.ask("document.documentElement.scrollHeight").await.as_i64().unwrap();
            self.page.execute(SetDeviceMetricsOverrideParams::new(width, height, 1.0, false)).await.unwrap();
            self.page
                .save_screenshot(ScreenshotParams::default(), dir.join(format!("{name}-{theme}-{width}.png")))
                .await
                .unwrap();
        }
        self.resize(1440).await;
    }
}
