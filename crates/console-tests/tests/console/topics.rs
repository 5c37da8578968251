//! Creating, configuring, growing and deleting topics, and producing to them.

use std::sync::Arc;

use serde_json::json;

use crate::browser::Tab;
use crate::secured::Secured;
use crate::{HOSTILE, Node, order};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_topic_is_created_configured_and_grown_only_with_the_right() {
    let Some(site) = Secured::start(|node| node.produce("orders", (0..30).map(order))).await else { return };
    let tab = &site.tab;
    site.visit("root", "#/topics").await;
    tab.open_dialog("Create topic").await;
    tab.fill("name", "a/b").await;
    tab.fill("partitions", "3").await;
    tab.fill("retention.ms", "7d").await;
    tab.sees("dialog", "This is 7 days").await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "a/b").await;
    tab.fill("name", "payments").await;
    tab.picture("create-topic").await;
    tab.submit("Created the topic payments").await;
    tab.sees("h1", "^payments$").await;
    let created = site.get("/v1/topics/payments");
    assert_eq!(created["partitions"].as_array().unwrap().len(), 3);
    assert_eq!(created["settings"]["retention.ms"], "604800000");
    site.assert_audited("root", "topic.create", "payments");

    tab.open_dialog("Edit configuration").await;
    assert!(!tab.can_submit().await, "nothing is changed yet");
    tab.fill("retention.ms", "").await;
    tab.toggle("showsAll").await;
    tab.fill("max.message.bytes", "2MiB").await;
    tab.choose("[name='compression.type']", "zstd").await;
    tab.submit("Changed compression.type, max.message.bytes, retention.ms of payments").await;
    let settings = site.get("/v1/topics/payments")["settings"].clone();
    let changed =
        ["retention.ms", "max.message.bytes", "compression.type"].map(|name| settings[name].as_str());
    assert_eq!(changed, [None, Some("2097152"), Some("zstd")]);
    site.assert_audited("root", "topic.alter", "zstd");

    tab.open_dialog("Add partitions").await;
    tab.sees("dialog", "The topic has 3 partitions.*cannot be removed").await;
    tab.fill("partitions", "5").await;
    tab.submit("payments has 5 partitions").await;
    tab.sees("header", "5 partitions").await;
    site.assert_audited("root", "topic.alter", "\"partitions\":5");

    tab.go("#/topics/orders").await;
    tab.sees("h1", "^orders$").await;
    tab.open_dialog("Edit configuration").await;
    tab.fill("retention.ms", "1h").await;
    tab.sees("dialog .consequences", "older than 60 min: now none of 30 records").await;
    tab.fill("retention.ms", "1").await;
    tab.choose("[name='cleanup.policy']", "delete,compact").await;
    tab.sees("dialog .consequences", "up to 30 of 30 records.*All but the newest record of each key").await;
    tab.picture("configure-topic").await;

    let before = site.get("/v1/topics/orders");
    site.visit("viewer", "#/topics").await;
    tab.open_dialog("Create topic").await;
    tab.fill("name", "mine").await;
    site.assert_refused("create", "topic:mine").await;
    tab.go("#/topics/orders").await;
    tab.open_dialog("Edit configuration").await;
    tab.fill("retention.bytes", "1GiB").await;
    site.assert_refused("alter", "topic:orders").await;
    tab.open_dialog("Add partitions").await;
    tab.fill("partitions", "2").await;
    site.assert_refused("alter", "topic:orders").await;
    let after = site.get("/v1/topics/orders");
    assert_eq!((&after["settings"], after["partitions"].as_array().unwrap().len()), (&before["settings"], 1));
    assert_eq!(site.get("/v1/topics?search=mine")["total"], 0);
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_topic_is_deleted_after_a_preview_and_only_with_the_right() {
    let prepare = |node: &Node| {
        node.produce("orders", (0..30).map(order));
        node.ask("PATCH /v1/topics/orders", json!({"settings": {"table.enable": "true"}}));
        node.ask(
            "PATCH /v1/groups/%3Cimg%20src=x%3E",
            json!({"offsets": [{"topic": "orders", "partition": 0, "offset": 7}]}),
        );
    };
    let Some(site) = Secured::start(prepare).await else { return };
    let tab = &site.tab;
    site.visit("viewer", "#/topics/orders").await;
    tab.open_dialog("Delete").await;
    tab.fill("name", "orders").await;
    site.assert_refused("delete", "topic:orders").await;

    site.visit("root", "#/topics/orders").await;
    tab.sees("td", "<img src=x>").await;
    tab.open_dialog("Delete").await;
    tab.sees("dialog", "30 records .* in 1 partition.*Its table.*offsets of 1 consumer group: <img src=x>")
        .await;
    tab.assert_no_markup().await;
    tab.fill("name", "order").await;
    assert!(!tab.can_submit().await, "the name is not complete");
    tab.fill("name", "orders").await;
    tab.picture("delete-topic").await;
    tab.submit("Deleted the topic orders").await;
    tab.until("location.hash === '#/topics'").await;
    assert_eq!(site.get("/v1/topics?search=orders")["total"], 0);
    site.assert_audited("root", "topic.delete", "orders");
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn records_are_produced_with_and_without_a_schema_only_with_the_right() {
    let prepare = |node: &Node| {
        node.ask("POST /v1/topics", json!({"name": "notes", "partitions": 4}));
        node.ask("POST /v1/topics", json!({"name": "orders"}));
        let schema =
            json!({"type": "record", "name": "Order", "fields": [{"name": "amount", "type": "long"}]});
        node.ask("POST /v1/registry/subjects/orders-value/versions", json!({"schema": schema.to_string()}));
    };
    let Some(site) = Secured::start(prepare).await else { return };
    let tab = &site.tab;
    site.visit("root", "#/topics/notes").await;
    tab.open_dialog("Produce").await;
    tab.fill("key", "k").await;
    tab.fill("value", HOSTILE).await;
    tab.fill("headers", "source=a=b").await;
    tab.fill("partition", "2").await;
    tab.choose("[name=value_encoding]", "json").await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "not valid JSON").await;
    tab.choose("[name=value_encoding]", "text").await;
    tab.submit("Produced offset 0 of partition 2").await;
    tab.sees(".opened pre", "<img src=x onerror").await;
    tab.assert_no_markup().await;
    let record = site.get("/v1/topics/notes/records/2/0");
    let stored = [&record["key"], &record["value"], &record["headers"][0][1]].map(|it| it["text"].as_str());
    assert_eq!(stored, [Some("k"), Some(HOSTILE), Some("a=b")]);
    site.assert_audited("root", "record.send", "notes");

    tab.go("#/topics/orders").await;
    tab.sees("h1", "^orders$").await;
    tab.open_dialog("Produce").await;
    tab.until("document.querySelector('[name=value_subject]')?.value === 'orders-value'").await;
    tab.fill("value", r#"{"amount": "much"}"#).await;
    tab.activate("dialog [type=submit]", "").await;
    tab.sees("dialog [role=alert]", "amount").await;
    // JavaScript would round this number.
    tab.fill("value", r#"{"amount": 9007199254740993}"#).await;
    tab.picture("produce").await;
    tab.submit("Produced offset 0 of partition 0").await;
    let decoded = site.get("/v1/topics/orders/records/0/0")["value_decoded"].clone();
    assert_eq!(
        (&decoded["schema_id"], &decoded["json"]["text"]),
        (&json!(1), &json!(r#"{"amount":9007199254740993}"#))
    );

    site.visit("viewer", "#/topics/notes").await;
    tab.open_dialog("Produce").await;
    tab.fill("value", "mine").await;
    site.assert_refused("produce", "topic:notes").await;
    assert_eq!(site.get("/v1/topics?search=notes")["topics"][0]["records"], 1);
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn one_of_a_thousand_topics_is_found_and_deleted_with_keys_alone() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    std::thread::scope(|scope| {
        for first in 0..8 {
            let node = &node;
            let create = move |number: u32| {
                drop(node.ask("POST /v1/topics", json!({"name": format!("t-{number:03}")})))
            };
            scope.spawn(move || (first..1000).step_by(8).for_each(create));
        }
    });
    tab.open(&node.address).await;
    tab.go("#/topics").await;
    tab.sees("main", "1 to 20 of 1 00\\d").await;
    tab.picture("thousand-topics").await;
    tab.press("/").await;
    tab.type_text("t-987").await;
    tab.sees("h1", "^1 topic with").await;
    tab.press("Enter").await;
    tab.sees("header button", "Delete").await;
    for presses in 0.. {
        if tab.ask("document.activeElement.textContent").await == "Delete" {
            break;
        }
        assert!(presses < 40, "Tab does not reach the button");
        tab.press("Tab").await;
    }
    tab.press("Enter").await;
    tab.sees("dialog", "0 records").await;
    tab.press("Escape").await;
    tab.until("!document.querySelector('dialog') && document.activeElement.textContent === 'Delete'").await;
    tab.press("Enter").await;
    tab.sees("dialog", "0 records").await;
    tab.type_text("t-987").await;
    tab.press("Enter").await;
    tab.sees(".notice", "Deleted the topic t-987").await;
    assert_eq!(node.get("/v1/topics?search=t-98")["total"], 9);
    tab.close().await;
}
