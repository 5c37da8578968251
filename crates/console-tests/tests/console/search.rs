//! Searching a topic with more partitions than time travel merges.

use std::sync::Arc;

use serde_json::json;

use crate::browser::Tab;
use crate::{Node, ROWS};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_key_is_found_in_any_partition_newest_first_and_a_search_can_be_cancelled() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    node.ask("POST /v1/topics", json!({"name": "wide", "partitions": 200}));
    let record = |number: u32| {
        let value = format!(r#"{{"number": {number}, "city": "Z\u00fcrich"}}"#);
        json!({"partition": 197 + number % 3, "key": {"text": "100777"}, "value": {"text": value}})
    };
    node.ask("POST /v1/topics/wide/records", (0..150).map(record).collect());
    let newest = json!({"partition": 199, "key": {"text": "100777"}, "value": {"text": "newest"}});
    node.ask("POST /v1/topics/wide/records", newest);
    tab.open(&node.address).await;
    tab.go("#/topics/wide").await;
    // On a busy machine, the live view runs out of time for the last partitions, and says so.
    tab.sees("main", "100777 newest|only new records are shown").await;
    if tab.ask("document.body.innerText.includes('only new records are shown')").await == true {
        tab.click("button", "Show the newest of all partitions").await;
    }
    tab.sees(ROWS, "newest").await;

    tab.write("#find", "100777").await;
    tab.press("Enter").await;
    tab.sees("main", "The newest 100 matches in 200 partitions").await;
    tab.sees(&format!("{ROWS}:first-child"), "newest").await;
    tab.picture("search").await;
    let export = "fetch(document.querySelector('a[download]').href).then(it => it.text()).then(it => it.trim().split('\\n').length)";
    assert_eq!(tab.ask(export).await, 151);
    tab.click("button", "Older matches").await;
    tab.sees("main", "51 older matches").await;
    tab.click("button", "Go to offset 100777").await;
    tab.sees("main", "from partitions 0 to 127 of 200").await;

    // The quota holds the search up until it is cancelled.
    let set_quota = |rate: Option<u32>| {
        node.ask("PATCH /v1/quotas", json!({"user": "", "rates": {"consumer_byte_rate": rate}}));
    };
    set_quota(Some(1));
    tab.go("#/topics/wide?search=all&where=z%C3%BCrich").await;
    tab.sees("mark", "Zürich").await;
    tab.click("button", "Cancel search").await;
    tab.sees("main", "Cancelled at \\d+ % of 151 offsets: \\d+ matches so far").await;
    set_quota(None);
    tab.click("button", "Search again").await;
    tab.sees("main", "The newest 100 matches").await;

    tab.write("[name=where]", "town == 1").await;
    tab.press("Enter").await;
    tab.sees("[role=alert]", "applies to no record: there is no field or function town").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());
    tab.close().await;
}
