//! The schema registry by its REST API.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use proglog::meta::{MetaCommand, MetaState};
use serde_json::{Value, json};

use super::cluster;
use super::running::{Running, stop_all};

/// The answer to `METHOD PATH BODY`, or the code of its error.
pub(crate) async fn ask(running: &Running, request: &str) -> Value {
    let mut parts = request.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let headers =
        format!("Content-Type: application/vnd.schemaregistry.v1+json\r\nContent-Length: {}", body.len());
    let answer =
        running.http(&format!("{method} /v1/registry{path} HTTP/1.0\r\n{headers}\r\n\r\n{body}")).await;
    let said: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).expect(&answer);
    match said.get("error_code") {
        Some(code) => {
            assert!(code.to_string().starts_with(&answer[9..12]) && said["message"].is_string(), "{answer}")
        }
        None => assert_eq!(&answer[9..12], "200", "{answer}"),
    }
    said.get("error_code").unwrap_or(&said).clone()
}

/// Each line is a request, `->` and its answer. Single quotes stand for escaped ones. An answer with a schema may have more fields.
pub(crate) async fn converse(running: &Running, lines: &str) {
    for line in lines.replace('\'', "\\\"").lines() {
        let (request, expected) = line.trim().split_once(" -> ").unwrap();
        let (mut answer, expected) =
            (ask(running, request).await, serde_json::from_str::<Value>(expected).unwrap());
        if let (Some(fields), Some(_)) = (expected.as_object(), answer.get("schema")) {
            answer = fields.keys().map(|name| (name.clone(), answer[name].clone())).collect();
        }
        assert_eq!(answer, expected, "{request:.300}");
    }
}

pub(crate) async fn with_new_node(lines: &str) {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    converse(&running, lines).await;
    running.node.meta().read(|state| assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(state)));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_are_registered_found_and_deleted_in_two_steps() {
    with_new_node(
        r#"POST /subjects/a/versions {"schema":"'int'"} -> {"id":1}
        POST /subjects/a/versions?normalize=False {"schema":"{ 'type': 'int' }"} -> {"id":1}
        POST /subjects/b%2Fc/versions {"schema":"'int'","references":null} -> {"id":1}
        POST /subjects/a/versions {"schema":"'long'"} -> {"id":2}
        POST /subjects/a/versions {"schema":"'string'"} -> 409
        POST /subjects/a/versions {"schema":"{}","schemaType":"JSON"} -> 409
        POST /subjects/a {"schema":"'int'"} -> {"subject":"a","version":1,"id":1,"schema":"'int'"}
        POST /subjects/a {"schema":"'null'"} -> 40403
        POST /subjects/x {"schema":"'null'"} -> 40401
        GET /subjects/ -> ["a","b/c"]
        GET /subjects?offset=1&limit=-1 -> ["b/c"]
        GET /subjects/a/versions/latest/schema -> "long"
        GET /subjects/a/versions/3 -> 40402
        GET /subjects/a/versions/0 -> 42202
        GET /schemas/ids/1/versions -> [{"subject":"a","version":1},{"subject":"b/c","version":1}]
        DELETE /subjects/a/versions/2?permanent=true -> 40407
        DELETE /subjects/a/versions/latest -> 2
        DELETE /subjects/a/versions/2 -> 40406
        GET /subjects/a/versions -> [1]
        GET /subjects/a/versions?deleted=true -> [1,2]
        GET /schemas/ids/2 -> {"schema":"'long'"}
        DELETE /subjects/a?permanent=true -> 40405
        DELETE /subjects/a -> [1]
        DELETE /subjects/a -> 40404
        GET /subjects?deletedOnly=true -> ["a"]
        DELETE /subjects/a?permanent=true -> [1,2]
        GET /schemas/ids/2 -> 40403
        GET /schemas/ids/1/subjects -> ["b/c"]
        POST /subjects/a/versions {"schema":"'long'"} -> {"id":3}"#,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_level_looks_in_its_directions_and_as_far_as_it_says() {
    let mut lines = r#"GET /config -> {"compatibilityLevel":"BACKWARD"}
        GET /config/a -> 40408
        PUT /config {"compatibility":"none"} -> {"compatibility":"NONE"}
        POST /subjects/a/versions {"schema":"'string'"} -> {"id":1}
        POST /subjects/a/versions {"schema":"'long'"} -> {"id":2}"#
        .to_string();
    let schemas = ["'null'", "'double'", "['long','string']", "'int'", "[]", "['long']"];
    for (level, verdicts) in [
        ("NONE", "yyyyyy"),
        ("BACKWARD", "-yy--y"),
        ("BACKWARD_TRANSITIVE", "--y---"),
        ("FORWARD", "---yyy"),
        ("FORWARD_TRANSITIVE", "----y-"),
        ("FULL", "-----y"),
        ("FULL_TRANSITIVE", "------"),
    ] {
        lines += &format!("\nPUT /config/a {0} -> {0}", json!({"compatibility": level}));
        for (schema, verdict) in schemas.iter().zip(verdicts.chars()) {
            let (body, answer) = (json!({"schema": schema}), json!({"is_compatible": verdict == 'y'}));
            lines += &format!("\nPOST /compatibility/subjects/a/versions {body} -> {answer}");
        }
    }
    with_new_node(&lines).await;
}

/// It leaves each kind of entry in the registry.
pub(crate) const IMPORT: &str = r#"POST /subjects/a/versions {"schema":"'int'","id":7} -> 42205
    PUT /mode {"mode":"IMPORT"} -> {"mode":"IMPORT"}
    POST /subjects/a/versions {"schema":"'int'"} -> 42205
    POST /subjects/a/versions {"schema":"{'type':'fixed','name':'F','size':1}","id":70,"version":3} -> {"id":70}
    POST /subjects/a/versions {"schema":"'int'","id":70} -> 42205
    POST /subjects/a/versions {"schema":"'int'","id":8,"version":3} -> 42205
    POST /subjects/a/versions {"schema":"{}","schemaType":"JSON","id":8,"version":1} -> {"id":8}
    POST /subjects/p/versions {"schema":"message M {}","schemaType":"PROTOBUF","id":9} -> {"id":9}
    DELETE /mode -> {"mode":"IMPORT"}
    PUT /mode {"mode":"IMPORT"} -> 42205
    POST /subjects/b/versions {"schema":"['F']","references":[{"name":"F","subject":"a","version":-1}]} -> {"id":71}
    GET /subjects/a/versions/3/referencedby -> [71]
    DELETE /subjects/a -> 42206
    DELETE /subjects/b -> [1]
    DELETE /subjects/a/versions/3 -> 3
    DELETE /subjects/a/versions/3?permanent=true -> 42206
    PUT /config/a {"compatibility":"FULL"} -> {"compatibility":"FULL"}
    PUT /mode/a {"mode":"READONLY"} -> {"mode":"READONLY"}
    POST /subjects/a/versions {"schema":"{}","schemaType":"JSON"} -> {"id":8}
    DELETE /subjects/a -> 42205"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_keeps_ids_and_what_is_referred_to_stays() {
    with_new_node(IMPORT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_get_confluents_codes_and_change_nothing() {
    let lines = r#"POST /subjects/a/versions { -> 400
        POST /subjects/a/versions {"schema":"{"} -> 42201
        POST /subjects/a/versions {"schema":"'int'","schemaType":"XML"} -> 42201
        POST /subjects/a/versions {"schema":"'int'","ruleSet":{"domainRules":[{"name":"r"}]}} -> 42210
        POST /subjects/a/versions {"schema":"'int'","metadata":[]} -> 422
        POST /subjects/a/versions {"schema":"'int'","propagateSchemaTags":true} -> 42205
        POST /subjects/a/versions {"schema":"'A'","references":[{"name":"A","subject":"a","version":1}]} -> 42201
        POST /subjects/a/versions {"schema":"'int'SPACES"} -> 42209
        POST /subjects/:.other:/versions {"schema":"'int'"} -> 42208
        PUT /config {"compatibility":"SOME"} -> 42203
        PUT /config {"compatibility":"NONE","alias":"b"} -> 42205
        PUT /config {"aliasForDeks":"b"} -> 42205
        PUT /config {"compatibilityPolicy":"LENIENT"} -> 42205
        PUT /config {"normalize":"very"} -> 422
        PUT /config {} -> 42203
        PUT /mode {"mode":"SOME"} -> 42204
        PATCH /subjects -> 405
        GET /exporters -> 404
        GET /schemas/ids/x -> 40403
        GET /subjects?deleted=true -> []"#;
    with_new_node(&lines.replace("SPACES", &" ".repeat(1 << 20))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_register_at_once_give_no_id_twice_and_admit_one_of_conflicting_schemas() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster::start(dir.path(), 3).await;
    let register = async |size: usize| {
        let body = json!({"schema": json!({"name": "F", "size": size, "type": "fixed"}).to_string()});
        let id = ask(&nodes[size % 3], &format!("POST /subjects/s{}/versions {body}", size / 3)).await["id"]
            .as_u64()?;
        assert_eq!(
            ask(&nodes[(size + 1) % 3], &format!("GET /schemas/ids/{id}")).await["schema"],
            body["schema"]
        );
        Some(id)
    };
    let ids = Vec::from_iter(join_all((0..30).map(register)).await.into_iter().flatten());
    assert_eq!((ids.len(), BTreeSet::from_iter(ids)), (10, (1..=10).collect()));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemas_wait_for_the_upgrade_of_all_nodes_and_leave_out_ids_that_may_be_lost() {
    let dir = tempfile::tempdir().unwrap();
    let old = Running::join_with_level(7, "127.0.0.1:0", dir.path(), "n1", &[]).await.unwrap();
    converse(&old, r#"POST /subjects/a/versions {"schema":"'int'"} -> 42205"#).await;
    let policy = proglog::access::Policy::parse("p, a, subject:a, consume").unwrap();
    assert!(old.node.set_policy(policy).await.unwrap_err().to_string().contains("level 8"));
    old.node.meta().write(&MetaCommand::SkipNumbers).await.unwrap();
    old.stop().await;
    super::running::rule_out_snapshots_if_portable(dir.path());
    let new = Running::join(dir.path(), "n1", &[]).await;
    super::running::until("it has the level", async || new.node.meta().read(MetaState::level) >= 8).await;
    converse(&new, r#"POST /subjects/a/versions {"schema":"'int'"} -> {"id":10001}"#).await;
    new.stop().await;
}
