//! Resetting and deleting the offsets of a consumer group.

use serde_json::json;

use crate::secured::Secured;
use crate::{Node, order};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn offsets_are_reset_by_partition_and_deleted_only_with_the_right() {
    let prepare = |node: &Node| {
        node.ask("POST /v1/topics", json!({"name": "orders", "partitions": 2}));
        for partition in 0..2 {
            node.produce(&format!("orders --partition {partition}"), (0..20).map(order));
        }
        let offsets =
            [0, 1].map(|partition| json!({"topic": "orders", "partition": partition, "offset": 10}));
        node.ask("PATCH /v1/groups/billing", json!({"offsets": offsets}));
    };
    let Some(site) = Secured::start(prepare).await else { return };
    let tab = &site.tab;
    let committed = || {
        let group = site.get("/v1/groups/billing");
        Vec::from_iter(group["offsets"].as_array().unwrap().iter().map(|it| it["offset"].as_i64().unwrap()))
    };

    site.visit("viewer", "#/groups/billing").await;
    for (button, action) in
        [("partition 1", "consume"), ("Reset offsets", "consume"), ("Delete offsets", "delete")]
    {
        tab.open_dialog(button).await;
        site.assert_refused(action, "group:billing").await;
    }
    assert_eq!(committed(), [10, 10]);

    site.visit("root", "#/groups/billing").await;
    tab.open_dialog("partition 1").await;
    tab.fill("shift", "-3").await;
    tab.sees("dialog", "3 records would be read again, and 0 skipped").await;
    tab.picture("reset-offsets").await;
    tab.submit("offsets of billing were reset").await;
    assert_eq!(committed(), [10, 7]);
    site.assert_audited("root", "group.reset", "billing");

    tab.open_dialog("Reset offsets").await;
    tab.choose("[name=target]", "end").await;
    tab.sees("dialog", "0 records would be read again, and 23 skipped").await;
    tab.submit("offsets of billing were reset").await;
    assert_eq!(committed(), [20, 20]);

    tab.open_dialog("Delete offsets").await;
    tab.sees("dialog", "2 committed offsets will be deleted").await;
    tab.submit("were deleted").await;
    tab.until("!document.querySelector('[aria-label^=Partitions]')").await;
    site.assert_audited("root", "group.delete_offsets", "billing");
    site.finish().await;
}
