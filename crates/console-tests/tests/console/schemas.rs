//! Registering and checking schemas, and the records that do not fit a table.

use serde_json::json;

use crate::secured::Secured;
use crate::{HOSTILE, Node};

fn order_schema(amount: &str) -> String {
    json!({"type": "record", "name": "Order", "doc": HOSTILE, "fields": [{"name": "amount", "type": amount}]})
        .to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn schemas_are_checked_registered_and_deleted_only_with_the_right() {
    let Some(site) = Secured::start(|_| ()).await else { return };
    let (tab, versions) = (&site.tab, || site.get("/v1/registry/subjects/shop%2Forder/versions"));
    site.visit("root", "#/schemas").await;
    tab.open_dialog("Register schema").await;
    tab.fill("subject", "shop/order").await;
    tab.fill("schema", "{").await;
    tab.activate("dialog button", "Check").await;
    tab.sees("dialog", "cannot be registered: invalid schema").await;
    tab.fill("schema", &order_schema("int")).await;
    tab.submit("registered with the id 1").await;
    site.assert_audited("root", "schema.register", "shop/order");

    tab.sees("pre", "\"amount\"").await;
    tab.open_dialog("Register version").await;
    tab.until("document.querySelector('[name=schema]').value.includes('\"type\": \"int\"')").await;
    tab.fill("schema", &order_schema("string")).await;
    tab.activate("dialog button", "Check").await;
    tab.sees("dialog", "the new schema cannot read version 1").await;
    tab.picture("register-schema").await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "incompatible").await;
    tab.fill("schema", &order_schema("long")).await;
    tab.activate("dialog button", "Check").await;
    tab.sees("dialog", "valid and compatible").await;
    assert_eq!(versions(), json!([1]), "a check registers nothing");
    tab.submit("registered with the id 2").await;
    tab.sees("ins", "\"long\"").await;
    tab.assert_no_markup().await;
    tab.open_dialog("Compatibility").await;
    tab.choose("[name=level]", "FULL").await;
    tab.submit("Changed the compatibility level").await;
    tab.sees("header", "level is FULL").await;
    site.assert_audited("root", "schema.config", "FULL");

    site.visit("viewer", "#/schemas/shop%2Forder").await;
    tab.open_dialog("Register version").await;
    tab.fill("schema", &order_schema("double")).await;
    tab.activate("dialog button", "Check").await;
    tab.sees("dialog [role=alert]", "not allowed `consume` on subject:shop/order").await;
    site.assert_refused("produce", "subject:shop/order").await;
    tab.open_dialog("Compatibility").await;
    tab.choose("[name=level]", "NONE").await;
    site.assert_refused("alter", "subject:shop/order").await;
    tab.open_dialog("Delete").await;
    site.assert_refused("delete", "subject:shop/order").await;
    assert_eq!(versions(), json!([1, 2]));

    site.visit("root", "#/schemas/shop%2Forder").await;
    tab.sees("header", "2 versions").await;
    tab.open_dialog("Delete").await;
    tab.sees("dialog", "This deletes 1 version \\(2\\)").await;
    tab.submit("Deleted version 2 of shop/order").await;
    assert_eq!(versions(), json!([1]));
    site.assert_audited("root", "schema.delete", "shop/order");
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn misfits_are_listed_with_their_reasons_only_for_who_may_consume() {
    let prepare = |node: &Node| {
        let amounts = (0..100).map(|number| if number % 4 == 3 { json!(HOSTILE) } else { json!(number) });
        node.produce("orders", amounts.map(|amount| json!({"amount": amount}).to_string()));
        node.ask("PATCH /v1/topics/orders", json!({"settings": {"table.enable": "true"}}));
        node.ask("POST /v1/tables/orders/sync", json!({}));
    };
    let Some(site) = Secured::start(prepare).await else { return };
    let tab = &site.tab;
    site.visit("root", "#/tables/orders").await;
    tab.sees("[aria-label=Misfits] tbody tr:first-child", "^0 / 99 .*amount: expected long, found \"<img")
        .await;
    tab.assert_no_markup().await;
    tab.picture("misfits").await;
    tab.activate("main button", "Next").await;
    tab.sees("[aria-label=Misfits]", "0 / 19 .*0 / 3 .*21 to 25 of 25").await;
    tab.activate("td a", "0 / 19").await;
    tab.sees(".opened", "Record 19.*<img src=x").await;

    site.visit("viewer", "#/tables/orders").await;
    tab.sees("main [role=alert]", "not allowed `consume` on topic:orders").await;
    assert_eq!(tab.ask("fetch('/v1/tables/orders/misfits').then(answer => answer.status)").await, 403);
    site.finish().await;
}
