//! Fills in the console's forms. It uses the keyboard, which also works while a page moves because it is still loading.

use chromiumoxide::cdp::browser_protocol::input::InsertTextParams;
use serde_json::json;

use crate::browser::Tab;

impl Tab {
    /// Waits until the first enabled element with this text has the focus.
    async fn focus(&self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        let has_text = format!("(one.ariaLabel ?? one.textContent).includes({text})");
        let found =
            format!("[...document.querySelectorAll({selector})].find(one => !one.disabled && {has_text})");
        self.until(&format!("(one => {{ one?.focus(); return one === document.activeElement }})({found})"))
            .await;
    }

    /// Presses a button or follows a link.
    pub(crate) async fn activate(&self, selector: &str, text: &str) {
        self.focus(selector, text).await;
        self.press("Enter").await;
    }

    pub(crate) async fn open_dialog(&self, button: &str) {
        self.activate("main button", button).await;
        self.until("document.querySelector('dialog[open]')?.innerText.includes('Loading') === false").await;
    }

    /// Submits the dialog, and waits until the page confirms that with this notice.
    pub(crate) async fn submit(&self, notice: &str) {
        self.activate("dialog [type=submit]", "").await;
        self.sees(".notice", notice).await;
        self.until("!document.querySelector('dialog')").await;
    }

    pub(crate) async fn can_submit(&self) -> bool {
        self.ask("document.querySelector('dialog [type=submit]').disabled").await == false
    }

    /// Types into the element that has the focus.
    pub(crate) async fn type_text(&self, text: &str) {
        self.page.execute(InsertTextParams::new(text)).await.unwrap();
    }

    /// Replaces the text of the field with this name.
    pub(crate) async fn fill(&self, name: &str, text: &str) {
        self.focus(&format!("[name='{name}']"), "").await;
        self.ask("document.activeElement.select()").await;
        match text {
            "" => self.press("Backspace").await,
            text => self.type_text(text).await,
        }
    }

    /// The list of a `select` is a window of the system, which gets no keys from here.
    pub(crate) async fn choose(&self, selector: &str, value: &str) {
        self.focus(selector, "").await;
        let events =
            "for (const type of ['input', 'change']) one.dispatchEvent(new Event(type, { bubbles: true }))";
        self.ask(&format!("(one => {{ one.value = {}; {events} }})(document.activeElement)", json!(value)))
            .await;
    }

    pub(crate) async fn toggle(&self, name: &str) {
        self.focus(&format!("[name='{name}']"), "").await;
        self.press(" ").await;
    }

    pub(crate) async fn sign_in(&self, user: &str, password: &str) {
        self.fill("user", user).await;
        self.fill("password", password).await;
        self.press("Enter").await;
    }

    /// Fails if stored text has become an element.
    pub(crate) async fn assert_no_markup(&self) {
        assert_eq!(self.ask("document.querySelectorAll('main img, dialog img').length").await, 0);
    }
}
