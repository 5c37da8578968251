//! Users, rules and events from the first one on.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::json;

use super::Site;

#[test]
fn users_and_rules_come_and_go_and_leave_events_but_no_secrets() {
    let site = Site::new();
    let serving = site.serve("one", "--log trace");
    let nobody = format!("--server {}", serving.server);
    let (root, shop) =
        (format!("{nobody} --token-file token"), format!("{nobody} --user shop --password-file password"));
    assert!(!site.ok(&format!("topic list {nobody}")).contains("_audit"));
    let token = site.ok(&format!("user add root {nobody}"));
    site.write("token", &token);
    site.fails(&format!("acl add root * admin {nobody}"), "since you have no name");
    site.ok(&format!("acl add root * admin {root}"));
    site.fails(&format!("topic list {nobody}"), "needs a client certificate, a token");
    site.fails(&format!("acl remove root cluster admin {root}"), "could not change rules any more");
    site.fails(&format!("user remove root {root}"), "cannot remove itself");
    site.fails(&format!("topic alter default --config retention.ms={:0>65} {root}", 1), "has 65 bytes");
    site.fails(&format!("topic create long --config retention.ms={:0>65} {root}", 1), "has 65 bytes");
    site.fails(&format!("user add anonymous {root}"), "the name of a user");

    ["input", "password"].iter().for_each(|file| site.write(file, "correct horse\n"));
    site.ok(&format!("user add shop --password-stdin {root}"));
    site.write("input", "paid\n");
    site.ok(&format!("acl add shop orders produce,consume {root}"));
    site.fails(&format!("produce orders {shop}"), "TOPIC_AUTHORIZATION_FAILED");
    site.ok(&format!("acl add shop orders create {root}"));
    site.ok(&format!("produce orders {shop}"));
    let listed = site.ok(&format!("topic list {shop}"));
    assert!(listed.contains("orders") && !listed.contains("default"), "{listed}");
    site.fails(&format!("consume orders --group \u{1b}[2J {shop}"), "GROUP_AUTHORIZATION_FAILED");
    for command in ["produce _audit", "topic delete _audit", "topic trim _audit --all"] {
        site.fails(&format!("{command} {root}"), "not allowed");
    }
    site.fails(&format!("topic alter _audit --config max.message.bytes=1000 {root}"), "only the retention");

    site.fails(&format!("topic alter _audit --partitions 2 {root}"), "has one partition");
    for command in [
        "topic alter orders --config retention.ms=-1",
        "cluster rebalance",
        "consume orders --group gone",
        "group delete gone",
    ] {
        site.ok(&format!("{command} {root}"));
    }

    // A reader that waits gets nothing that is written after it has lost its right.
    for revoke in ["acl remove shop orders consume", "user remove shop"] {
        site.ok(&format!("acl add shop orders consume {root}"));
        let mut following = site.command(&format!("consume orders --from -1 --follow {shop}"));
        let mut following = following.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut lines = BufReader::new(following.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().as_deref(), Some("paid"));
        site.ok(&format!("{revoke} {root}"));
        site.ok(&format!("produce orders {root}"));
        assert_eq!(lines.next(), None);
        assert!(!following.wait().unwrap().success());
    }
    site.wait_for_event(
        &root,
        &json!({"event": "denied", "principal": "shop", "action": "create", "resource": "topic:orders"}),
    );
    site.write("revoked", "shop.an-old-token");
    site.fails(&format!("topic list {nobody} --token-file revoked"), "is wrong");
    let reason = "the user, the password or the token is wrong";
    site.wait_for_event(&root, &json!({"event": "denied", "principal": "shop", "reason": reason}));
    site.write("next", &site.ok(&format!("user add root {root}")));
    site.ok(&format!("user remove root --keep-newest {root}"));
    site.fails(&format!("user list {root}"), "is wrong");
    site.write("token", &site.read("next"));
    let new_token = site.ok(&format!("user add root --replace {root}"));
    site.fails(&format!("user list {root}"), "is wrong");
    site.write("token", &new_token);
    site.ok(&format!("topic trim orders --all {root}"));
    site.ok(&format!("topic delete orders {root}"));
    drop(serving);

    let log = site.read("one.log");
    assert!(log.contains("access is denied") && !log.contains('\u{1b}'));
    let mut grep = lsfs_proof::command("grep");
    grep.args(["-rlF", "-e", token.trim(), "-e", "correct horse", "one", "one.log"]);
    assert_eq!(grep.current_dir(site.path(".")).status().unwrap().code(), Some(1));
    let serving = site.serve("one", "");
    let root = format!("--server {} --token-file token", serving.server);
    for event in [
        json!({"event": "user.add", "user": "root", "principal": "anonymous", "number": 0}),
        json!({"event": "acl.change", "removed": ["p, shop, topic:orders, consume"], "principal": "root"}),
        json!({"event": "topic.create", "topic": "orders", "principal": "shop", "address": "127.0.0.1"}),
        json!({"event": "topic.alter", "settings": {"retention.ms": "-1"}}),
        json!({"event": "cluster.rebalance", "principal": "root"}),
        json!({"event": "group.delete", "group": "gone"}),
        json!({"event": "user.remove", "user": "shop"}),
        json!({"event": "topic.trim", "before": 3}),
        json!({"event": "topic.delete", "principal": "root"}),
    ] {
        site.wait_for_event(&root, &event);
    }
    assert!(site.ok(&format!("topic describe _audit --json {root}")).contains("7776000000"));
    let before = ["user", "acl"].map(|what| site.ok(&format!("{what} list {root}")));
    assert_eq!(serving.stop(), Some(0));
    let serving = site.serve("one", "");
    assert_eq!(
        ["user", "acl"]
            .map(|what| site.ok(&format!("{what} list --server {} --token-file token", serving.server))),
        before
    );
}

#[test]
fn a_password_file_with_a_byte_order_mark_logs_in_whichever_release_has_set_it() {
    let site = Site::new();
    let serving = site.serve("one", "");
    let server = format!("--server {}", serving.server);
    site.write("password", "\u{feff}made-up\r\n");
    site.write("plain", "made-up\n");
    site.write("wrong", "\u{feff}other\r\n");
    // `user add` drops one mark, so a second one leaves the hash that fa46388 stored.
    for (user, input) in [("old", "\u{feff}\u{feff}made-up\r\n"), ("new", "\u{feff}made-up\r\n")] {
        site.write("input", input);
        site.ok(&format!("user add {user} --password-stdin {server}"));
        // One command speaks HTTP, and the other Kafka's protocol.
        for command in ["topic list", "consume default"] {
            let login = format!("{command} {server} --user {user} --password-file");
            site.ok(&format!("{login} password"));
            assert_eq!(site.works(&format!("{login} plain")), user == "new", "{login}");
            assert!(!site.works(&format!("{login} wrong")), "{login}");
        }
    }
}
