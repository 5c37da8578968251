//! What the schema registry has from level 12 on: metadata, rules, GUIDs, contexts and all settings.

use proglog::meta::MetaState;
use serde_json::json;

use super::registry::{ask, converse, with_new_node};
use super::running::{Running, until};

const MASK: &str = r#"{"domainRules":[{"name":"mask","kind":"TRANSFORM","mode":"WRITE","type":"CEL"}]}"#;

/// It leaves each kind of entry of level 12 in the registry.
pub(crate) const CONTEXTS: &str = r#"PUT /mode/:.dev: {"mode":"IMPORT"} -> {"mode":"IMPORT"}
    PUT /contexts/.prod/mode {"mode":"IMPORT"} -> {"mode":"IMPORT"}
    POST /subjects/:.dev:s/versions {"schema":"{'type':'fixed','name':'F','size':1}","id":500,"ts":5} -> {"id":500,"ts":5}
    POST /contexts/prod/subjects/s/versions {"schema":"{'type':'fixed','name':'F','size':2}","id":500,"guid":"00000000-0000-0000-0000-000000000009","metadata":{"properties":{"a":"b"}}} -> {"subject":":.prod:s"}
    DELETE /mode/:.prod: -> {"mode":"IMPORT"}
    POST /subjects/:.prod:t/versions {"schema":"['F']","references":[{"name":"F","subject":"s","version":1}]} -> {"id":501}
    PUT /config/:.prod:u {"alias":"t"} -> {"alias":"t"}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_context_has_its_own_ids_references_and_settings() {
    let lines = r#"
        GET /contexts -> [".",".dev",".prod"]
        GET /subjects -> [":.dev:s",":.prod:s",":.prod:t"]
        GET /subjects?subjectPrefix= -> []
        GET /subjects?subjectPrefix=:*:s -> [":.dev:s",":.prod:s"]
        GET /contexts/.dev/subjects -> [":.dev:s"]
        GET /schemas/ids/500 -> 40403
        GET /schemas/ids/500?subject=s -> 40403
        GET /schemas/ids/500?subject=:.dev:s -> {"subject":":.dev:s","version":1,"metadata":null}
        GET /contexts/.prod/schemas/ids/500 -> {"guid":"00000000-0000-0000-0000-000000000009","subject":null}
        GET /schemas/guids/00000000-0000-0000-0000-000000000009 -> {"id":500,"metadata":{"properties":{"a":"b"}}}
        GET /schemas/guids/00000000-0000-0000-0000-000000000009/ids -> [{"context":".prod","id":500}]
        GET /schemas/guids/00000000-0000-0000-0000-000000000008 -> 40403
        GET /schemas/ids/501?subject=t&referenceFormat=qualified -> {"references":[{"name":"F","subject":":.prod:s","version":1}]}
        GET /subjects/:.prod:u/versions/1/schema?format=resolved -> [{"name":"F","size":2,"type":"fixed"}]
        POST /subjects/t {"schema":"[{'type':'fixed','name':'F','size':2}]"} -> {"subject":":.prod:t","id":501}
        GET /subjects/:.prod:s/versions/1/referencedby -> [501]
        DELETE /subjects/:.prod:s -> 42206
        DELETE /contexts/.dev -> 42211
        DELETE /subjects/:.dev:s -> [1]
        DELETE /subjects/:.dev:s?permanent=true -> [1]
        GET /schemas/ids/500?subject=s -> {"subject":":.prod:s"}
        GET /contexts -> [".",".prod"]
        PUT /config {"compatibility":"NONE"} -> {"compatibility":"NONE"}
        GET /config/:.prod:s?defaultToGlobal=true -> {"compatibilityLevel":"BACKWARD"}
        PUT /config/:.__GLOBAL: {"compatibility":"FULL"} -> {"compatibility":"FULL"}
        GET /config/:.prod:s?defaultToGlobal=true -> {"compatibilityLevel":"FULL"}
        PUT /mode {"mode":"READONLY_OVERRIDE"} -> {"mode":"READONLY_OVERRIDE"}
        DELETE /subjects/:.prod:t -> 42205"#;
    with_new_node(&[CONTEXTS, lines].concat()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_and_rules_are_kept_inherited_and_found() {
    let lines = r#"POST /subjects/a/versions {"schema":"'int'","metadata":{"properties":{"major":1}},"ruleSet":MASK} -> {"id":1,"ruleSet":MASK}
        POST /subjects/a/versions {"schema":"'int'"} -> {"id":1}
        POST /subjects/b/versions {"schema":"'int'"} -> {"id":2,"ruleSet":null}
        POST /subjects/a/versions {"schema":"'long'"} -> {"id":3,"ruleSet":MASK,"metadata":{"properties":{"major":"1"}}}
        POST /subjects/a {"schema":"'long'"} -> {"version":2,"schemaType":"AVRO","deleted":false}
        POST /subjects/a/versions {"ruleSet":{}} -> {"id":4,"version":3,"schema":"'long'","ruleSet":{}}
        POST /subjects/a/versions {"schema":"'null'","metadata":{"properties":{"major":"2"}}} -> 409
        PUT /config/a {"compatibilityGroup":"major"} -> {"compatibilityGroup":"major"}
        POST /subjects/a/versions {"schema":"'null'","metadata":{"properties":{"major":"2"}}} -> {"version":4}
        GET /subjects/a/metadata?key=major&value=1 -> {"version":3}
        GET /subjects/a/metadata?key=major&value=1&key=minor&value=1 -> 40403
        POST /subjects/b/versions {"schema":"'long'","version":-1,"metadata":{}} -> {"metadata":{"properties":{"confluent:version":"2"}}}
        POST /subjects/b/versions {"schema":"'long'"} -> {"version":2}
        POST /subjects/b/versions {"schema":"'double'"} -> {"metadata":{"properties":{"confluent:version":"3"}}}
        POST /subjects/b {"schema":"'long'"} -> {"version":2}"#;
    with_new_node(&lines.replace("MASK", MASK)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_setting_comes_alone_and_takes_effect() {
    let lines = r#"PUT /config {"normalize":true} -> {"normalize":true}
        PUT /config {"compatibility":"NONE"} -> {"compatibility":"NONE","normalize":true}
        PUT /config {"normalize":null,"validateFields":true} -> {"compatibility":"NONE","validateFields":true}
        GET /config -> {"compatibilityLevel":"NONE","validateFields":true}
        POST /subjects/r/versions {"schema":"{'properties':{'a':{}}}","schemaType":"JSON","metadata":{"properties":{"confluent:reserved":"a"}}} -> 409
        POST /subjects/a/versions {"schema":"'int'"} -> {"id":1}
        PUT /config/a {"overrideRuleSet":MASK,"defaultMetadata":{"sensitive":["x"]}} -> {"overrideRuleSet":MASK,"defaultMetadata":{"sensitive":["x"]}}
        POST /subjects/a/versions {"schema":"'int'"} -> {"id":2,"ruleSet":MASK,"metadata":{"sensitive":["x"]}}
        POST /subjects/a/versions {"schema":"'int'","ruleSet":{}} -> {"id":2}
        POST /subjects/a/versions {"schema":"'int'","metadata":{"x":{"a":1,"$serde_json::private::RawValue":1}}} -> 42205
        POST /subjects/:.::.a/versions {"schema":"'int'"} -> 42208
        PUT /config/b {"alias":"a"} -> {"alias":"a"}
        GET /subjects/b/versions -> [1,2]
        DELETE /config/b -> {"alias":"a","compatibilityLevel":"NONE"}
        GET /subjects/b/versions -> 40401
        POST /subjects/old/versions {"schema":"{'type':'fixed','name':'a-b','size':1}"} -> 42201
        PUT /config/old {"validateNewSchemas":false} -> {"validateNewSchemas":false}
        POST /subjects/old/versions {"schema":"{'type':'fixed','name':'a-b','size':1}"} -> {"id":3}"#;
    with_new_node(&lines.replace("MASK", MASK)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_schema_that_does_not_parse_is_served_and_found() {
    with_new_node(
        r#"POST /subjects/a/versions?allowUnparsed=true {"schema":"{'required':true}","schemaType":"JSON"} -> 42201
        PUT /mode {"mode":"IMPORT"} -> {"mode":"IMPORT"}
        POST /subjects/a/versions {"schema":"{'required':true}","schemaType":"JSON","id":7} -> 42201
        POST /subjects/a/versions?allowUnparsed=true {"schema":"{'required':true}","schemaType":"JSON","id":7} -> {"id":7}
        DELETE /mode -> {"mode":"IMPORT"}
        POST /subjects/a/versions {"schema":"{ 'required': true }","schemaType":"JSON"} -> {"id":7}
        POST /subjects/a {"schema":"{'required':true}","schemaType":"JSON"} -> {"id":7,"schema":"{'required':true}"}
        POST /subjects/a {"schema":"{'required':false}","schemaType":"JSON"} -> 42201
        POST /subjects/a/versions {"schema":"{}","schemaType":"JSON"} -> 42201"#,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemas_of_older_nodes_keep_their_ids_and_get_what_their_import_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let old = Running::join_with_level(11, "127.0.0.1:0", dir.path(), "n1", &[]).await.unwrap();
    converse(
        &old,
        r#"POST /subjects/a/versions {"schema":"{'type':'array','items':'int','name':'x'}","metadata":{}} -> {"id":1}
        POST /subjects/b/versions {"schema":"'int'","metadata":{"sensitive":["x"]}} -> 42205
        POST /subjects/:.c:b/versions {"schema":"'int'"} -> 42205
        PUT /config/:.c: {"compatibility":"NONE"} -> 42205
        PUT /config {"compatibility":"NONE","normalize":true} -> {"compatibility":"NONE"}
        PUT /config {"compatibilityGroup":"major"} -> 42205"#,
    )
    .await;
    let guid = ask(&old, "GET /schemas/ids/1").await["guid"].clone();
    assert!(old.node.meta().read(MetaState::encode)[0] < 11, "older nodes read the state");
    old.stop().await;

    let new = Running::join(dir.path(), "n1", &[]).await;
    until("it has the level", async || new.node.meta().read(MetaState::level) >= 12).await;
    let lines = r#"GET /schemas/ids/1 -> {"guid":GUID}
        POST /subjects/a {"schema":"{'type':'array','items':'int'}"} -> {"id":1}
        POST /subjects/b/versions {"schema":"{'name':'x','type':'array','items':'int'}"} -> {"id":1}
        PUT /mode?force=true {"mode":"IMPORT"} -> {"mode":"IMPORT"}
        POST /subjects/a/versions {"schema":"{'type':'array','items':'int','name':'x'}","id":1,"version":1,"ruleSet":MASK} -> {"id":1}
        GET /schemas/ids/1 -> {"ruleSet":MASK}
        POST /subjects/a/versions {"schema":"{'type':'array','items':'int','name':'x'}","id":1,"version":1} -> 42205"#;
    converse(&new, &lines.replace("MASK", MASK).replace("GUID", &guid.to_string())).await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_thousand_schemas_of_eighty_columns_stay_below_the_warning() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut choices = lsfs_proof::Choices::new(1);
    for table in 0..100 {
        let field = |_| json!({"name": format!("column_{:x}", choices.next() >> 16), "type": ["null", "string"], "default": null});
        let schema = json!({"type": "record", "name": format!("Table{table}"), "fields": Vec::from_iter((0..80).map(field))});
        let body = json!({"schema": schema.to_string()});
        assert_eq!(
            ask(&running, &format!("POST /subjects/table{table}-value/versions {body}")).await["id"],
            table + 1
        );
    }
    let metrics = running.http("GET /metrics HTTP/1.0\r\n\r\n").await;
    let [count, bytes, limit] =
        ["proglog_schemas ", "proglog_registry_bytes ", "proglog_registry_limit_bytes "].map(|name| {
            metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse::<usize>().unwrap()
        });
    assert!(count == 100 && bytes * 500 < limit * 8 / 10, "{count} schemas take {bytes} of {limit} bytes");
    let state_bytes = running.node.meta().read(MetaState::encode).len();
    assert!(bytes.abs_diff(state_bytes) < bytes / 10, "{bytes} are counted, and the state has {state_bytes}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_without_users_ignores_a_login() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    for (path, status) in [("registry/subjects", "200"), ("topics", "401")] {
        let answer =
            running.http(&format!("GET /v1/{path} HTTP/1.0\r\nAuthorization: Basic YTpi\r\n\r\n")).await;
        assert_eq!(&answer[9..12], status, "{answer}");
    }
    running.stop().await;
}
