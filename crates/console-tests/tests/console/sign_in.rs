//! Sessions, and what the page of another site can do with one.

use std::io::{Read, Write};
use std::net::TcpListener;

use serde_json::json;

use crate::secured::{PASSWORD, Secured};
use crate::{Node, order};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_password_is_kept_nowhere_and_its_session_ends_when_it_is_revoked() {
    let Some(site) = Secured::start(|_| ()).await else { return };
    let tab = &site.tab;
    tab.open(&site.node.address).await;
    tab.sign_in("viewer", "wrong").await;
    tab.sees("[role=alert]", "password or the token is wrong").await;
    assert!(tab.page.get_cookies().await.unwrap().is_empty());
    site.assert_audited("viewer", "denied", "wrong");
    tab.sign_in("viewer", PASSWORD).await;
    tab.sees("nav button", "Sign out viewer").await;
    site.assert_audited("viewer", "user.login", "");
    assert_eq!(tab.ask("document.cookie + localStorage.length + sessionStorage.length").await, "00");
    let cookie = tab.page.get_cookies().await.unwrap().pop().unwrap();
    let decoded =
        tab.ask(&format!("atob({}.replaceAll('-', '+').replaceAll('_', '/'))", json!(cookie.value))).await;
    assert!(decoded.as_str().is_some_and(|text| text.starts_with("session:") && !text.contains("correct")));

    site.ask("POST /v1/users", json!({"name": "viewer", "password": "new"}));
    tab.sees("header", "Sign in The session has expired, or its password was revoked").await;
    tab.sign_in("viewer", "new").await;
    tab.activate("nav button", "Sign out viewer").await;
    tab.sees("h1", "Sign in").await;
    assert!(tab.page.get_cookies().await.unwrap().is_empty());
    site.finish().await;
}

/// Serves an empty page on another port. For cookies, that is the same site as the node.
fn other_site() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            // The browser also opens connections on which it sends nothing.
            std::thread::spawn(move || {
                let _request = socket.read(&mut [0; 8192]);
                let _sent =
                    socket.write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<body>other");
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn another_site_changes_nothing_with_an_admins_session() {
    let prepare = |node: &Node| {
        node.produce("orders", (0..3).map(order));
        node.ask("POST /v1/registry/subjects/s/versions", json!({"schema": "\"int\""}));
    };
    let Some(site) = Secured::start(prepare).await else { return };
    let tab = &site.tab;
    site.visit("root", "#/").await;
    let watched =
        ["topics?search=or", "users", "acls", "quotas", "groups", "registry/schemas", "registry/config"];
    let state = || watched.map(|path| site.get(&format!("/v1/{path}")));
    let before = state();
    let changes = json!([
        ["POST", "/v1/topics", {"name": "forged"}],
        ["PATCH", "/v1/topics/orders", {"partitions": 2}],
        ["POST", "/v1/topics/orders/records", {"value": {"text": "forged"}}],
        ["PATCH", "/v1/groups/g", {"offsets": [{"topic": "orders", "partition": 0, "offset": 1}]}],
        ["POST", "/v1/users", {"name": "forged"}],
        ["PATCH", "/v1/acls", {"add": [{"principal": "forged", "resource": "*", "action": "admin"}]}],
        ["PATCH", "/v1/quotas", {"user": "viewer", "rates": {"producer_byte_rate": 1}}],
        ["POST", "/v1/registry/subjects/forged/versions", {"schema": "\"long\""}],
        ["PUT", "/v1/registry/config", {"compatibility": "NONE"}],
        ["DELETE", "/v1/registry/subjects/s"],
        ["DELETE", "/v1/topics/orders"],
    ]);
    // Counts the successes. With `no-cors` and a simple type, a browser sends a POST without asking the node first.
    let attempt = |mode: &str, kind: &str| {
        let options = format!(
            "method, mode: '{mode}', credentials: 'include', headers: {{ 'content-type': '{kind}' }}"
        );
        let send = format!(
            "fetch('http://{}' + path, {{ {options}, body: JSON.stringify(body) }})",
            site.node.address
        );
        let each = format!(
            "for (const [method, path, body] of {changes}) done += await {send}.then(it => it.ok, () => false)"
        );
        format!("(async () => {{ let done = 0; {each}; return done }})()")
    };
    tab.open(&other_site()).await;
    tab.sees("body", "other").await;
    for (mode, kind) in
        [("cors", "application/json"), ("no-cors", "text/plain"), ("no-cors", "application/json")]
    {
        assert_eq!(tab.ask(&attempt(mode, kind)).await, 0, "{mode} {kind}");
    }
    assert_eq!(state(), before);

    tab.open(&site.node.address).await;
    tab.sees("nav button", "Sign out root").await;
    assert_eq!(tab.ask(&attempt("cors", "application/json")).await, 11, "the console itself may send them");
    site.tab.close().await;
}
