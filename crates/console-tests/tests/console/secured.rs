//! A node with ACLs and a browser, for the tests of what the console changes.

use std::sync::Arc;

use chromiumoxide::cdp::browser_protocol::network::ClearBrowserCookiesParams;
use serde_json::{Value, json};

use crate::browser::Tab;
use crate::{Node, wait_until};

pub(crate) const PASSWORD: &str = "correct hörse: 7";

/// `root` may do everything. `viewer` may see that topics, groups and subjects exist, and nothing else.
pub(crate) struct Secured {
    pub(crate) tab: Tab,
    pub(crate) node: Node,
    root_login: String,
}

impl Secured {
    /// `prepare` runs while the node is still open to all. `None` if there is no browser.
    pub(crate) async fn start(prepare: impl FnOnce(&Node)) -> Option<Secured> {
        let tab = Tab::new().await?;
        let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
        prepare(&node);
        for name in ["root", "viewer"] {
            node.ask("POST /v1/users", json!({"name": name, "password": PASSWORD}));
        }
        let token = node.ask("POST /v1/users", json!({"name": "root"}))["token"].clone();
        let root_login = format!("Authorization: Bearer {}\r\n", token.as_str().unwrap());
        let mut acls = vec![json!({"principal": "root", "resource": "*", "action": "admin"})];
        for resource in ["topic:*", "group:*", "subject:*"] {
            acls.push(json!({"principal": "viewer", "resource": resource, "action": "describe"}));
        }
        node.ask_with("PATCH /v1/acls", &root_login, json!({"add": acls}));
        Some(Secured { tab, node, root_login })
    }

    /// Opens a page as this user.
    pub(crate) async fn visit(&self, user: &str, place: &str) {
        self.tab.page.execute(ClearBrowserCookiesParams::default()).await.unwrap();
        self.tab.open(&self.node.address).await;
        self.tab.sign_in(user, PASSWORD).await;
        self.tab.sees("nav button", &format!("Sign out {user}")).await;
        self.tab.go(place).await;
    }

    /// A request of `root`.
    pub(crate) fn ask(&self, request: &str, body: Value) -> Value {
        self.node.ask_with(request, &self.root_login, body)
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        self.ask(&format!("GET {path}"), Value::Null)
    }

    /// Waits until the audit log has an event of this user that contains `detail`.
    pub(crate) fn assert_audited(&self, user: &str, event: &str, detail: &str) {
        let parts =
            [format!("\"principal\":\"{user}\""), format!("\"event\":\"{event}\""), detail.to_string()];
        wait_until(&format!("the audit log has {parts:?}"), || {
            let page = self.get("/v1/topics/_audit/records?offset=0");
            let mut events =
                page["records"].as_array().unwrap().iter().filter_map(|it| it["value"]["text"].as_str());
            events.any(|event| parts.iter().all(|part| event.contains(part)))
        });
    }

    /// Submits the open dialog as `viewer`, expects the refusal in it and in the audit log, and closes it.
    pub(crate) async fn assert_refused(&self, action: &str, resource: &str) {
        self.tab.activate("dialog [type=submit]", "").await;
        self.tab.sees("dialog [role=alert]", &format!("iewer is not allowed `{action}` on {resource}")).await;
        self.assert_audited("viewer", "denied", &format!("\"resource\":\"{resource}\""));
        self.tab.press("Escape").await;
        self.tab.until("!document.querySelector('dialog')").await;
    }

    /// Fails if a script has thrown. The browser also logs each refused request, which tests provoke.
    pub(crate) async fn finish(self) {
        let errors = self.tab.take_errors();
        assert!(errors.iter().all(|error| error.starts_with("Failed to load resource")), "{errors:?}");
        self.tab.close().await;
    }
}
