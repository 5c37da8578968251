//! The routes with which the console manages a cluster: sessions, topic settings and misfits. `console-tests` uses them in a browser.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use proglog_node::access::Caller;
use serde_json::{Value, json};

use super::cluster::{self, append_when_led};
use super::console::get;
use super::http::{JSON, call};
use super::running::{Running, until};
use super::tiering::Site;

/// All nodes are asked under one name, as behind a load balancer.
const HOST: &str = "Host: localhost:8400\r\n";

fn basic(user: &str, password: &str) -> String {
    format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

async fn post_session(running: &Running, headers: &str) -> String {
    running.http(&format!("POST /console/session HTTP/1.0\r\n{HOST}{JSON}{headers}\r\n")).await
}

/// The header with which a browser sends the cookie back.
async fn sign_in(running: &Running, user: &str, password: &str) -> String {
    let answer = post_session(running, &basic(user, password)).await;
    let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let (pair, attributes) = cookie.and_then(|cookie| cookie.split_once("; ")).expect(&answer);
    assert_eq!(attributes, "Path=/; Max-Age=43200; HttpOnly; SameSite=Strict");
    format!("Cookie: {pair}\r\n")
}

/// The caller's name, or why it was refused.
async fn identity(running: &Running, cookie: &str) -> String {
    let answer = running.http(&format!("GET /v1/parts HTTP/1.0\r\n{HOST}{cookie}\r\n")).await;
    let body: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    body["user"].as_str().or(body["error"].as_str()).unwrap().to_string()
}

async fn set_password(running: &Running, user: &str, password: &str) {
    let (status, said) =
        call(running, "POST", "/v1/users", JSON, &json!({"name": user, "password": password})).await;
    assert_eq!(status, 200, "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_holds_on_every_node_until_its_password_is_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = cluster::start(dir.path(), 2).await;
    let (first, second, user) = (&nodes[0], &nodes[1], "ana@example.test");
    set_password(first, user, "pä:ss").await;
    let cookie = sign_in(first, user, "pä:ss").await;
    until("the other node accepts it", async || identity(second, &cookie).await == user).await;
    until("the sign-in is audited", async || {
        let (_, events) =
            call(first, "GET", "/v1/topics/_audit/records?where=user.login", "", &Value::Null).await;
        events["records"][0]["value"]["text"].as_str().is_some_and(|event| event.contains(user))
    })
    .await;

    let from_other_site = format!("{}Origin: http://localhost:8401\r\n", basic(user, "pä:ss"));
    for (headers, status) in [
        (basic(user, "wrong"), "401"),
        (String::new(), "400"),
        (cookie.clone(), "400"),
        (from_other_site, "403"),
    ] {
        let answer = post_session(first, &headers).await;
        assert!(answer[9..].starts_with(status) && !answer.contains("set-cookie"), "{headers}: {answer}");
    }

    set_password(first, user, "new").await;
    for node in &nodes {
        until("the session has ended", async || identity(node, &cookie).await.contains("sign in again"))
            .await;
    }
    let cookie = sign_in(second, user, "new").await;
    assert_eq!(call(first, "DELETE", &format!("/v1/users/{user}"), JSON, &Value::Null).await.0, 204);
    set_password(first, user, "new").await;
    assert!(identity(first, &cookie).await.contains("sign in again"), "a recreated user is another one");

    nodes.pop().unwrap().stop().await;
    let cookie = sign_in(&nodes[0], user, "new").await;
    assert_eq!(identity(&nodes[0], &cookie).await, user, "a sign-in needs no quorum");
    nodes.pop().unwrap().stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalog_describes_topic_settings() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let catalog = get(&running, "/v1/topic-settings").await;
    let setting = |name: &str| {
        catalog["settings"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap().clone()
    };
    assert_eq!(setting("cleanup.policy")["choices"], json!(["delete", "compact", "delete,compact"]));
    assert_eq!(setting("retention.ms")["default"], "-1");
    assert_eq!(["retention.ms", "flush.ms"].map(|name| setting(name)["has_effect"].clone()), [true, false]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misfits_are_paged_across_files_newest_first() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let settings = json!({"table.enable": "true", "table.delay.ms": "3600000"});
    call(&running, "POST", "/v1/topics", JSON, &json!({"name": "t", "settings": settings})).await;
    let long = "x".repeat(600);
    for file in [&[r#"{"n": 1}"#, "a", "b"][..], &[r#"{"n": 2}"#], &[r#"{"n": "two"}"#, r#"{"n": 3}"#, &long]]
    {
        for value in file {
            append_when_led(&running.node, "t", value.as_bytes()).await.unwrap();
        }
        running.node.tables().sync("t", None).await.unwrap();
    }
    for (query, expected) in
        [("", vec![6, 4, 2, 1]), ("skip=1&limit=2", vec![4, 2]), ("skip=3", vec![1]), ("skip=4", vec![])]
    {
        let page = get(&running, &format!("/v1/tables/t/misfits?{query}")).await;
        let offsets = page["misfits"].as_array().unwrap().iter().map(|it| it["offset"].as_i64().unwrap());
        assert_eq!((offsets.collect::<Vec<_>>(), page["total"].as_u64()), (expected, Some(4)), "{query}");
    }
    let page = get(&running, "/v1/tables/t/misfits").await;
    assert_eq!(page["misfits"][0]["value"], json!({"text": "x".repeat(512), "bytes": 600, "is_cut": true}));
    assert_eq!(page["misfits"][1]["error"], r#"n: expected long, found "two""#);
    assert_eq!(call(&running, "GET", "/v1/tables/none/misfits", "", &Value::Null).await.0, 404);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_was_admitted_by_a_session_expires_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    set_password(&running, "ana", "secret").await;
    let (authorizer, stranger) = (running.node.authorizer(), Caller::anonymous(([127, 0, 0, 1], 1).into()));
    let user = authorizer.log_in_by_password(&stranger, "ana", "secret").await.unwrap();
    // On a busy machine, a short session can end before it is used.
    let admitted = (0..10).find_map(|doublings| {
        let token = authorizer.create_session(&user, Duration::from_millis(100 << doublings)).unwrap();
        authorizer.log_in_by_session(&stranger, &token).ok()
    });
    let admitted = admitted.unwrap();
    until("the session has ended", async || authorizer.verify(&admitted).is_err()).await;
    assert_eq!(authorizer.verify(&user), Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frequent_sign_ins_are_audited_as_one_count() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    set_password(&running, "ana", "secret").await;
    for _ in 0..14 {
        sign_in(&running, "ana", "secret").await;
    }
    running.stop().await;
    let running = &Running::start(dir.path()).await;
    until("ten events and a count of four", async || {
        let (_, found) =
            call(running, "GET", "/v1/topics/_audit/records?where=user.login", "", &Value::Null).await;
        let events = found["records"].as_array().cloned().unwrap_or_default();
        let summaries =
            events.iter().filter(|it| it["value"]["text"].as_str().unwrap().contains(r#""count":4"#));
        (events.len(), summaries.count()) == (11, 1)
    })
    .await;
}
