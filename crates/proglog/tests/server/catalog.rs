//! The Iceberg REST catalog, request by request.

use serde_json::{Value, json};

use super::cluster::append_when_led;
use super::running::{Running, stop_all, until};
use super::tiering::Site;

const TABLES: &str = "/v1/iceberg/v1/namespaces/topics/tables";

/// The status and the JSON of an answer. `headers` are whole lines.
async fn ask_with(running: &Running, request: &str, headers: &str, body: &str) -> (u16, Value) {
    let length = body.len();
    let answer =
        running.http(&format!("{request} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}")).await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), if body.is_empty() { Value::Null } else { body.parse().unwrap() })
}

async fn ask(running: &Running, request: &str) -> (u16, Value) {
    ask_with(running, request, "", "").await
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

/// The status and the type of an error, which must have Iceberg's form.
#[track_caller]
fn error((status, answer): (u16, Value)) -> String {
    assert!(answer["error"]["code"] == status && answer["error"]["message"].is_string(), "{status} {answer}");
    format!("{status} {}", answer["error"]["type"].as_str().unwrap())
}

fn names(list: &Value) -> Vec<&str> {
    list["identifiers"].as_array().unwrap().iter().map(|table| table["name"].as_str().unwrap()).collect()
}

async fn create(running: &Running, topic: &str) {
    let settings = [("table.enable", "true"), ("table.delay.ms", "3600000")]
        .map(|(name, value)| (name.to_string(), value.to_string()));
    running.node.create_topic(topic, 1, settings.into(), false).await.unwrap();
}

async fn add(running: &Running, topic: &str, value: &str) {
    append_when_led(&running.node, topic, value.as_bytes()).await.unwrap();
    assert_eq!(running.node.tables().sync(topic, None).await.unwrap().error, None);
}

async fn with_tables(site: &Site, topics: &[&str]) -> Running {
    let running = site.start("a", &[]).await;
    for topic in topics {
        create(&running, topic).await;
        add(&running, topic, r#"{"first": 1}"#).await;
    }
    running
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespaces_and_tables_are_listed_and_errors_have_icebergs_form() {
    let site = Site::new();
    let running = with_tables(&site, &["b", "a", "db.public.orders"]).await;
    running.node.create_topic("plain", 1, Vec::new(), false).await.unwrap();
    let below =
        async |method: &str, path: &str| ask(&running, &format!("{method} /v1/iceberg/v1/{path}")).await;

    let (_, config) = below("GET", "config?warehouse=any").await;
    for endpoint in config["endpoints"].as_array().unwrap() {
        let (method, path) = endpoint.as_str().unwrap().split_once(" /v1/{prefix}/").unwrap();
        let (status, _) = below(method, &path.replace("{namespace}", "topics").replace("{table}", "a")).await;
        assert_eq!(status, if method == "HEAD" { 204 } else { 200 }, "{endpoint}");
    }
    for (query, expected) in [
        ("", json!([["topics"]])),
        ("?parent=&pageToken=", json!([["topics"]])),
        ("?parent=topics", json!([])),
    ] {
        assert_eq!(below("GET", &format!("namespaces{query}")).await.1["namespaces"], expected);
    }
    for (path, expected, next) in [
        ("topics/tables", &["a", "b", "db.public.orders"][..], None),
        ("topics/tables?pageSize=1", &["a", "b", "db.public.orders"], None),
        ("topics/tables?pageToken=&pageSize=2", &["a", "b"], Some("b")),
        ("topics/tables?pageToken=b&pageSize=1", &["db.public.orders"], None),
        ("topics%1Fdb%1Fpublic/tables", &["orders"], None),
    ] {
        let (_, list) = below("GET", &format!("namespaces/{path}")).await;
        assert_eq!((&names(&list)[..], list["next-page-token"].as_str()), (expected, next), "{path}");
    }
    let whole = below("GET", "namespaces/topics/tables/db.public.orders").await;
    assert_eq!(whole.0, 200);
    assert_eq!(below("GET", "namespaces/topics%1Fdb%1Fpublic/tables/orders").await, whole);

    for (method, path, expected) in [
        ("GET", "namespaces/other", "404 NoSuchNamespaceException"),
        ("GET", "namespaces?parent=topicsx", "404 NoSuchNamespaceException"),
        ("GET", "namespaces/topics%1Fnone/tables", "404 NoSuchNamespaceException"),
        ("GET", "namespaces/other/tables/a", "404 NoSuchNamespaceException"),
        ("GET", "namespaces/topics/tables/plain", "404 NoSuchTableException"),
        ("GET", "namespaces/topics/tables/..%2Fa", "404 NoSuchTableException"),
        ("GET", "namespaces/topics/tables/%FF", "400 BadRequestException"),
        ("GET", "namespaces/topics/tables?pageSize=0", "400 BadRequestException"),
        ("GET", "namespaces/topics/views", "404 NotFoundException"),
        ("POST", "namespaces", "406 UnsupportedOperationException"),
        ("DELETE", "namespaces/topics/tables/a", "406 UnsupportedOperationException"),
        ("POST", "transactions/commit", "406 UnsupportedOperationException"),
        ("POST", "oauth/tokens", "406 UnsupportedOperationException"),
    ] {
        assert_eq!(error(below(method, path).await), expected, "{method} {path}");
    }
    assert_eq!(error(ask(&running, "GET /v1/iceberg").await), "404 NotFoundException");
    assert_eq!(below("HEAD", "namespaces/topics/tables/none").await.0, 404);

    std::fs::rename(site.path("store"), site.path("away")).unwrap();
    std::fs::write(site.path("store"), "").unwrap();
    assert_eq!(error(below("GET", "namespaces/topics/tables/a").await), "503 ServiceUnavailableException");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_loads_the_present_metadata_and_names_the_address_that_was_used() {
    let site = Site::new();
    let first = with_tables(&site, &["t"]).await;
    let (load, mut seen) = (format!("GET {TABLES}/t"), Vec::new());
    add(&first, "t", "{}").await;
    let second = site.start("b", &[&first.nodes_address]).await;
    until("the second node knows the table", async || ask(&second, &load).await.0 == 200).await;
    for _ in 0..2 {
        second.node.tables().sync("t", Some(Default::default())).await.unwrap();
        let (_, table) = ask(&second, &load).await;
        let location = table["metadata-location"].as_str().unwrap().to_string();
        let tier = first.node.tables().tier().unwrap();
        let (view, path) =
            (tier.present().await.unwrap().unwrap(), location.strip_prefix("s3://tables/").unwrap());
        let file = tier.whole(&view, path, |bytes| serde_json::from_slice::<Value>(bytes)).await.unwrap();
        assert!(file.as_ref() == Some(&table["metadata"]) && !seen.contains(&location));
        seen.push(location);
    }
    for (headers, endpoint) in [
        ("", format!("http://{}", first.address())),
        ("Host: a@b\r\n", format!("http://{}", first.address())),
        ("Host: [::1]:9\r\nAuthorization: Bearer TOKEN\r\n", "http://[::1]:9".to_string()),
        (
            "Host: inner\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: a.test, b\r\n",
            "https://a.test".to_string(),
        ),
    ] {
        let expected = json!({
            "s3.endpoint": endpoint, "s3.path-style-access": "true", "s3.region": "us-east-1", "client.region": "us-east-1",
            "s3.access-key-id": "any", "s3.secret-access-key": "any",
        });
        assert_eq!(ask_with(&first, &load, headers, "").await.1["config"], expected);
    }
    stop_all([second, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_topic_never_has_the_table_of_its_predecessor() {
    let site = Site::new();
    let (running, load) = (with_tables(&site, &["t"]).await, format!("GET {TABLES}/t"));
    for _ in 0..5 {
        let (status, old) = ask(&running, &load).await;
        assert_eq!(status, 200);
        running.node.delete_topic("t").await.unwrap();
        assert_eq!(error(ask(&running, &load).await), "404 NoSuchTableException");
        create(&running, "t").await;
        // The old files stay until the writer's next turn.
        assert_ne!(ask(&running, &load).await.1["metadata"]["table-uuid"], old["metadata"]["table-uuid"]);
        add(&running, "t", "{}").await;
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_needs_the_rights_of_its_files_and_keys_end_with_the_token() {
    let site = Site::new();
    let running = with_tables(&site, &["orders", "wages"]).await;
    let change = async |login: &str, request: &str, body: Value| {
        let headers = format!("{login}Content-Type: application/json\r\n");
        let (status, answer) = ask_with(&running, request, &headers, &body.to_string()).await;
        assert!(status < 300, "{request}: {answer}");
        answer
    };
    let token = async |name: &str| {
        change("", "POST /v1/users", json!({"name": name})).await["token"].as_str().unwrap().to_string()
    };
    let root = bearer(&token("root").await);
    let (older, newer) = (bearer(&token("ann@shop").await), token("ann@shop").await);
    let (cookie, newer) = (format!("Cookie: lsfs-token-={newer}\r\n"), bearer(&newer));
    let allow = async |principal: &str, resource: &str, action: &str| {
        let acl = json!({"principal": principal, "resource": resource, "action": action});
        change(&root, "PATCH /v1/acls", json!({"add": [acl]})).await;
    };
    let get =
        async |login: &str, path: &str| ask_with(&running, &format!("GET {TABLES}{path}"), login, "").await;
    allow("root", "*", "admin").await;
    for login in [String::new(), bearer("wrong")] {
        assert_eq!(error(get(&login, "").await), "401 NotAuthorizedException");
    }

    allow("ann@shop", "orders", "consume").await;
    assert_eq!(error(get(&older, "/orders").await), "403 ForbiddenException");
    assert!(names(&get(&older, "").await.1).is_empty());
    allow("ann@shop", "namespace:tables", "consume").await;
    assert_eq!(names(&get(&older, "").await.1), ["orders"]);
    let (hidden, missing) = (get(&older, "/wages").await, get(&older, "/nones").await);
    assert_eq!(hidden.1.to_string().replace("wages", "nones"), missing.1.to_string());
    assert_eq!(error(hidden), "403 ForbiddenException");
    assert_eq!(ask_with(&running, &format!("HEAD {TABLES}/wages"), &older, "").await.0, 403);

    let signers = proglog::doors::Signers::new(running.node.clone());
    let keys = async |login: &str| {
        let (status, table) = get(login, "/orders").await;
        assert_eq!(status, 200, "{table}");
        let key = |name: &str| table["config"][name].as_str().map(str::to_string);
        key("s3.access-key-id").zip(key("s3.secret-access-key"))
    };
    let works = |(id, secret): &(String, String)| signers.secret(id) == *secret;
    let (of_older, of_newer) = (keys(&older).await.unwrap(), keys(&newer).await.unwrap());
    assert!(works(&of_older) && works(&of_newer) && of_older.1 != of_newer.1);
    assert_eq!(keys(&cookie).await, None);
    change(&root, "DELETE /v1/users/ann@shop/older", json!({})).await;
    assert!(!works(&of_older) && works(&of_newer));

    allow("anonymous", "*", "consume").await;
    allow("anonymous", "namespace:tables", "consume").await;
    assert_eq!(keys("").await, None);
    running.stop().await;
}
