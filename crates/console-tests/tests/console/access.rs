//! Users, ACLs and quotas.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::browser::Tab;
use crate::secured::{PASSWORD, Secured};
use crate::{HOSTILE, Node};

async fn fill_password(tab: &Tab, password: &str) {
    tab.fill("password", password).await;
    tab.fill("repeated", password).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn an_open_node_is_secured_without_locking_its_admin_out() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    tab.open(&node.address).await;
    tab.activate("nav a", "Users").await;
    tab.sees("h1", "0 users").await;
    tab.open_dialog("Create user").await;
    node.ask("POST /v1/users", json!({"name": "added-meanwhile"}));
    tab.fill("name", "added-meanwhile").await;
    fill_password(&tab, PASSWORD).await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "exists already").await;
    tab.fill("name", "root").await;
    tab.submit("Created the user root").await;
    tab.activate("nav button", "Sign in").await;
    tab.sign_in("root", PASSWORD).await;
    tab.sees("nav button", "Sign out root").await;
    tab.activate("nav a", "ACLs").await;
    tab.sees("h1", "0 ACLs").await;
    tab.open_dialog("Create ACLs").await;
    tab.fill("principal", "shop").await;
    tab.fill("name", "orders-*").await;
    tab.toggle("produce").await;
    tab.sees("dialog", "This is the first ACL").await;
    tab.picture("create-acl").await;
    tab.submit("Created the ACLs of shop").await;
    tab.sees("tbody", "root cluster allow admin.*shop topic:orders-\\* allow produce").await;
    tab.activate("nav button", "Sign out").await;
    tab.sees("h1", "Sign in").await;
    tab.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn users_and_acls_are_managed_only_by_an_admin() {
    let Some(site) = Secured::start(|_| ()).await else { return };
    let tab = &site.tab;
    site.visit("root", "#/users").await;
    tab.sees("h1", "2 users").await;
    tab.open_dialog("Create user").await;
    tab.fill("name", "viewer").await;
    tab.sees("dialog [role=alert]", "exists already").await;
    tab.fill("name", HOSTILE).await;
    tab.choose("[name=kind]", "token").await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog", "Copy the token now").await;
    tab.picture("new-token").await;
    let token = tab.ask("document.querySelector('.secret').textContent").await;
    tab.activate("dialog button", "Close").await;
    site.assert_audited("root", "user.add", "<img");

    tab.go("#/acls").await;
    tab.sees("h1", "7 ACLs").await;
    tab.open_dialog("Create ACLs").await;
    tab.fill("principal", HOSTILE).await;
    tab.choose("[name=kind]", "group:").await;
    tab.fill("name", "billing").await;
    assert!(!tab.can_submit().await, "no operation is chosen");
    tab.toggle("consume").await;
    tab.toggle("delete").await;
    tab.submit("Created the ACLs").await;
    site.assert_audited("root", "acl.change", "group:billing, consume");
    let login = format!("Authorization: Bearer {}\r\n", token.as_str().unwrap());
    assert_eq!(site.node.ask_with("GET /v1/parts", &login, Value::Null)["user"], HOSTILE);
    tab.sees("h1", "9 ACLs").await;
    tab.picture("acls").await;
    tab.open_dialog("allow delete on group:billing").await;
    tab.sees("dialog", "loses delete on group:billing").await;
    tab.assert_no_markup().await;
    tab.submit("Deleted the ACL").await;
    tab.sees("h1", "8 ACLs").await;

    tab.go("#/users").await;
    tab.open_dialog("Credentials of viewer").await;
    tab.sees("dialog", "This revokes a password").await;
    tab.fill("password", PASSWORD).await;
    tab.fill("repeated", "other").await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "passwords differ").await;
    fill_password(tab, PASSWORD).await;
    assert_eq!(tab.ask(&format!("document.body.outerHTML.includes({})", json!(PASSWORD))).await, false);
    tab.submit("viewer has a new password").await;
    tab.picture("users").await;
    tab.open_dialog("Delete <img").await;
    tab.sees("dialog", "This revokes 1 token.*1 ACL will stay.*allow consume on group:billing").await;
    tab.assert_no_markup().await;
    tab.submit("Deleted the user").await;
    tab.sees("h1", "2 users").await;
    site.assert_audited("root", "user.remove", "<img");

    let before = [site.get("/v1/users"), site.get("/v1/acls")];
    site.visit("viewer", "#/users").await;
    tab.sees("main [role=alert]", "not allowed `admin` on cluster").await;
    assert_eq!(tab.ask("/Users|ACLs|Quotas/.test(document.querySelector('nav').innerText)").await, false);
    tab.open_dialog("Create user").await;
    tab.fill("name", "root").await;
    fill_password(tab, "mine").await;
    site.assert_refused("admin", "cluster").await;
    tab.go("#/acls").await;
    tab.open_dialog("Create ACLs").await;
    tab.fill("principal", "viewer").await;
    tab.choose("[name=kind]", "*").await;
    tab.toggle("admin").await;
    site.assert_refused("admin", "cluster").await;
    assert_eq!([site.get("/v1/users"), site.get("/v1/acls")], before);

    // The right is checked when a change is confirmed, not when its dialog opens.
    let admin = json!([{"principal": "viewer", "resource": "cluster", "action": "admin"}]);
    for (place, button) in [("#/users", "Delete root"), ("#/acls", "allow consume on group:billing")] {
        site.ask("PATCH /v1/acls", json!({"add": admin}));
        tab.go(place).await;
        tab.open_dialog(button).await;
        site.ask("PATCH /v1/acls", json!({"remove": admin}));
        site.assert_refused("admin", "cluster").await;
    }
    assert_eq!([site.get("/v1/users"), site.get("/v1/acls")], before);
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn quotas_are_managed_only_with_the_right() {
    let Some(site) = Secured::start(|_| ()).await else { return };
    let tab = &site.tab;
    site.visit("root", "#/quotas").await;
    tab.open_dialog("Create quota").await;
    tab.fill("user", "shop").await;
    tab.choose("[name=client_id_scope]", "default").await;
    tab.fill("producer_byte_rate", "fast").await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "Invalid rate").await;
    tab.fill("producer_byte_rate", "1.5MiB").await;
    tab.picture("create-quota").await;
    tab.submit("Saved the quota of user shop, each client id").await;
    let quota = |rates: Value| json!([{"user": "shop", "client_id": "", "rates": rates}]);
    assert_eq!(site.get("/v1/quotas")["quotas"], quota(json!({"producer_byte_rate": 1_572_864})));
    site.assert_audited("root", "quota.alter", "1572864");
    tab.sees("tr", "user shop, each client id 1.5 MiB/s").await;
    tab.open_dialog("Edit user shop").await;
    tab.fill("producer_byte_rate", "").await;
    tab.fill("consumer_byte_rate", "2MB").await;
    tab.submit("Saved the quota").await;
    tab.sees("tr", "– 1.91 MiB/s").await;
    tab.picture("quotas").await;

    site.ask(
        "PATCH /v1/acls",
        json!({"add": [{"principal": "viewer", "resource": "cluster", "action": "describe-configs"}]}),
    );
    site.visit("viewer", "#/quotas").await;
    for button in ["Edit user shop", "Delete user shop"] {
        tab.open_dialog(button).await;
        site.assert_refused("alter-configs", "cluster").await;
    }
    assert_eq!(site.get("/v1/quotas")["quotas"], quota(json!({"consumer_byte_rate": 2_000_000})));

    site.visit("root", "#/quotas").await;
    tab.open_dialog("Delete user shop").await;
    tab.sees("dialog", "The limit of 1.91 MiB/s to consume").await;
    tab.submit("Deleted the quota").await;
    assert_eq!(site.get("/v1/quotas")["quotas"], json!([]));
    site.finish().await;
}
