//! The HTTP interface: what there is, changes, and who may not make them.

use proglog::doors::ServerOptions;
use serde_json::{Value, json};

use super::running::Running;

/// Sends a request as a program or a browser does, and returns status and body.
pub(crate) async fn call(
    running: &Running,
    method: &str,
    path: &str,
    headers: &str,
    body: &Value,
) -> (u16, Value) {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n{body}",
        running.address(),
        body.len()
    );
    let answer = running.http(&request).await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap_or_else(|_| Value::String(body.to_string())))
}

pub(crate) const JSON: &str = "Content-Type: application/json\r\n";

/// Creates the admin `root`, and `ana` with these resources and actions. Returns the headers of their requests.
pub(crate) async fn sign_up(running: &Running, rights: &[(&str, &str)]) -> [String; 2] {
    let add_user = async |name: &str| {
        let (_, added) = call(running, "POST", "/v1/users", JSON, &json!({"name": name})).await;
        format!("{JSON}Authorization: Bearer {}\r\n", added["token"].as_str().unwrap())
    };
    let headers = [add_user("root").await, add_user("ana").await];
    let acl =
        |principal, resource, action| json!({"principal": principal, "resource": resource, "action": action});
    let mut acls = vec![acl("root", "cluster", "admin"), acl("root", "topic:*", "admin")];
    acls.extend(rights.iter().map(|(resource, action)| acl("ana", *resource, *action)));
    assert!(call(running, "PATCH", "/v1/acls", &headers[0], &json!({"add": acls})).await.0 < 300);
    headers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_made_changed_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let running = &running;
    for path in ["/healthz", "/readyz"] {
        assert_eq!(call(running, "GET", path, "", &Value::Null).await, (200, json!("ok\n")));
    }
    let (status, cluster) = call(running, "GET", "/v1/cluster", "", &Value::Null).await;
    assert_eq!((status, &cluster["nodes"][0]["address"]), (200, &json!(running.address())));

    let new = json!({"name": "orders", "partitions": 2, "settings": {"retention.ms": "1000"}});
    let (status, made) = call(running, "POST", "/v1/topics", JSON, &new).await;
    assert_eq!((status, &made["partitions"][1]["next_offset"]), (201, &json!(0)));
    let (status, said) = call(running, "POST", "/v1/topics", JSON, &new).await;
    assert_eq!((status, said), (409, json!({"error": "topic orders exists already"})));
    for (wrong, hint) in [
        (json!({"name": "a/b"}), "cannot be the name"),
        (json!({"name": "x", "partitions": 0}), "cannot have 0 partitions"),
        (json!({"name": "x", "settings": {"retention.sm": "1"}}), "the nearest is retention.ms"),
        (json!({"nmae": "x"}), "unknown field"),
    ] {
        let (status, said) = call(running, "POST", "/v1/topics", JSON, &wrong).await;
        assert!(
            (400..=422).contains(&status) && said["error"].as_str().unwrap().contains(hint),
            "{status} {said}"
        );
    }
    let change = json!({"partitions": 3, "settings": {"retention.ms": null, "retention.bytes": "5000"}});
    let (status, changed) = call(running, "PATCH", "/v1/topics/orders", JSON, &change).await;
    assert_eq!((status, changed["partitions"].as_array().unwrap().len()), (200, 3));
    assert_eq!(changed["settings"], json!({"retention.bytes": "5000"}));
    // If one of two changes is refused, nothing is changed.
    let change = json!({"partitions": 1, "settings": {"retention.ms": "1"}});
    assert_eq!(call(running, "PATCH", "/v1/topics/orders", JSON, &change).await.0, 400);
    let (_, topic) = call(running, "GET", "/v1/topics/orders", "", &Value::Null).await;
    assert_eq!(topic["settings"], json!({"retention.bytes": "5000"}));
    let trim = json!({"partition": 0, "before": 7});
    let (status, said) = call(running, "POST", "/v1/topics/orders/trim", JSON, &trim).await;
    assert_eq!((status, said["error"].as_str().unwrap().contains("holds 0 to 0")), (400, true));
    let (status, _) = call(running, "DELETE", "/v1/topics/orders", JSON, &Value::Null).await;
    assert_eq!(status, 204);
    let (status, topics) = call(running, "GET", "/v1/topics", "", &Value::Null).await;
    assert_eq!((status, topics["topics"].as_array().unwrap().len()), (200, 1));
    for path in ["/v1/topics/orders", "/v1/groups/none", "/v2"] {
        let (status, said) = call(running, "GET", path, "", &Value::Null).await;
        assert!(status == 404 && said["error"].is_string(), "{path}: {status} {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_told_the_address_that_the_server_was_given() {
    let dir = tempfile::tempdir().unwrap();
    let advertised = Some(("log.example".to_string(), 9092));
    let running = Running::start_with(dir.path(), ServerOptions { advertised, ..Default::default() }).await;
    let (_, cluster) = call(&running, "GET", "/v1/cluster", "", &Value::Null).await;
    assert_eq!(cluster["nodes"][0]["address"], "log.example:9092");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_web_page_changes_anything() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let (running, port) = (&running, running.server.address().port());
    let new = json!({"name": "evil"});
    for (headers, expected) in [
        // What a form or a script without permission can send.
        ("Content-Type: text/plain\r\n".to_string(), 415),
        (format!("{JSON}Origin: https://evil.example\r\n"), 403),
        (format!("{JSON}Origin: null\r\n"), 403),
        // A name that its owner has pointed to this machine.
        (format!("{JSON}Origin: http://evil.example:{port}\r\nHost: evil.example:{port}\r\n"), 403),
        (format!("{JSON}Origin: http://127.0.0.1:{port}\r\n"), 201),
    ] {
        // The second Host is refused by the server, so the first one must go.
        let (status, said) = match headers.contains("Host:") {
            true => {
                let body = new.to_string();
                let request = format!(
                    "POST /v1/topics HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n{body}",
                    body.len()
                );
                let answer = running.http(&request).await;
                (answer.split(' ').nth(1).unwrap().parse().unwrap(), json!(answer))
            }
            false => call(running, "POST", "/v1/topics", &headers, &new).await,
        };
        assert_eq!(status, expected, "{headers}: {said}");
    }
    // A browser sends this type without asking first.
    let grpc = "Content-Type: application/grpc\r\nOrigin: http://evil.example\r\n";
    assert_eq!(call(running, "POST", "/log.v1.Log/Produce", grpc, &json!("x")).await.0, 403);
    let text = "Content-Type: text/plain\r\n";
    for method in ["Produce", "ProduceStream"] {
        assert_eq!(call(running, "POST", &format!("/log.v1.Log/{method}"), text, &json!("x")).await.0, 415);
    }
}
