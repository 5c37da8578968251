//! The commands for schemas, with ACLs, and after the loss of a cluster.

use serde_json::{Value, json};

use super::{Site, wait};
use crate::command::text;

const ORDER: &str = r#"{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}, {"name": "value", "type": "string"}]}"#;
const SECOND: &str = "{\"id\":2,\"value\":\"b\"}\n";

fn site() -> Site {
    let site = Site(tempfile::tempdir().unwrap());
    site.write("order.json", ORDER);
    site.write("input", SECOND);
    site
}

#[test]
fn records_are_encoded_decoded_and_exported_as_they_are() {
    let site = site();
    let serving = site.serve("one", "");
    let at = format!("--server {}", serving.server);
    site.fails(&format!("produce orders --schema s {at}"), "Subject 's' not found");
    assert_eq!(site.ok(&format!("schema register s order.json {at}")), "s: version 1, id 1, AVRO\n");
    site.write("other.avsc", &ORDER.replace("long", "int"));
    for command in ["check", "register"] {
        let output = site.run(&format!("schema {command} s other.avsc {at}"));
        let said = text(&[output.stdout, output.stderr].concat());
        assert!(output.status.code() == Some(1) && said.contains("id: long cannot be read as int"), "{said}");
    }
    site.write("orders.csv", "id,value\n1,a\nx,b\n");
    site.fails(&format!("produce orders orders.csv --input-format csv --schema s {at}"), "line 3");
    site.ok(&format!("produce orders --schema s {at}"));
    site.ok(&format!("schema delete s {at}"));
    assert_eq!(site.ok(&format!("consume orders --where id>1 {at}")), SECOND);

    let (raw, broken) =
        ("\0\0\0\0\x01\x02\x02a\n\0\0\0\0\x01\x04\x02b\n", "\0\0\0\0\x01\x02\n\0\0\0\0\x07\n");
    site.write("input", broken);
    site.ok(&format!("produce orders {at}"));
    let output = site.run(&format!("consume orders --from 1 {at}"));
    assert_eq!(text(&output.stdout), [SECOND, broken].concat());
    assert!(["cut short", "no schema 7"].iter().all(|reason| text(&output.stderr).contains(reason)));
    let export = site.ok(&format!("consume orders --json {at}"));
    assert_eq!(
        export.lines().next().unwrap().parse::<Value>().unwrap()["value_json"],
        json!({"id": 1, "value": "a"})
    );
    site.write("input", &export);
    site.ok(&format!("produce again --input-format json {at}"));
    assert_eq!(site.ok(&format!("consume again --raw {at}")), [raw, broken].concat());
}

#[test]
fn keys_have_schemas_and_a_filter_sees_their_fields() {
    let site = site();
    let serving = site.serve("one", "");
    for (name, schema, key, filter) in [
        ("record", ORDER, SECOND.trim(), "key.id==2&&[[1]].all(key,key[0]==1)"),
        ("string", r#""string""#, "007", "key=='007'"),
        ("long", r#""long""#, "007", "key=='7'"),
    ] {
        serving.call(&format!("schema register {name} -"), schema);
        serving.call(&format!("produce {name} --key {key} --key-schema {name}"), "v\n");
        assert!(
            serving.call(&format!("consume {name} --json --where {filter}"), "").contains("key_schema_id"),
            "{name}"
        );
    }
}

#[test]
fn a_nearly_full_disk_takes_no_new_schema() {
    let Some(disk) = lsfs_proof::SmallDisk::mount("200m") else { return };
    let (site, serving) = (site(), crate::command::Serving::start(&disk.path("data"), 0));
    let register = |subject| format!("schema register {subject} order.json --server {}", serving.server);
    site.ok(&register("known"));
    disk.fill("other");
    site.fails(&register("new"), "is nearly full");
    site.ok(&register("known"));
    std::fs::remove_file(disk.path("other")).unwrap();
    site.ok(&register("new"));
}

#[test]
fn subjects_have_acls_and_their_changes_events() {
    let site = site();
    let serving = site.serve("one", "");
    let [root, shop] = ["root", "shop"].map(|user| {
        site.write(user, &site.ok(&format!("user add {user} --server {}", serving.server)));
        format!("--server {} --token-file {user}", serving.server)
    });
    for line in [
        "acl add root * admin",
        "acl add shop orders consume",
        "schema register secret order.json",
        "produce orders --schema secret",
    ] {
        site.ok(&format!("{line} {root}"));
    }
    site.fails(&format!("schema list --server {}", serving.server), "needs a client certificate");
    site.ok(&format!("acl add shop subject:shop-* produce {root}"));
    for denied in [
        "get secret",
        "get --id 1",
        "check secret order.json",
        "register secret order.json",
        "register shop-a order.json -r Order=secret",
        "delete shop-a",
        "compatibility shop-a --set none",
        "compatibility --set backward",
    ] {
        site.fails(&format!("schema {denied} {shop}"), "shop is not allowed");
    }
    assert!(!site.ok(&format!("schema list {shop}")).contains("secret"));
    assert!(site.ok(&format!("consume orders {shop}")).starts_with('\0'));
    site.ok(&format!("schema register shop-a order.json {shop}"));
    assert_eq!(site.ok(&format!("consume orders {shop}")), SECOND);
    site.wait_for_event(
        &root,
        &json!({"event": "schema.register", "subject": "shop-a", "id": 1, "principal": "shop"}),
    );
}

#[test]
fn schemas_come_back_from_the_object_store_and_are_copied_with_their_ids() {
    let site = site();
    std::fs::create_dir(site.path("bucket")).unwrap();
    let lost = site.serve("lost", "--store bucket");
    let tiered = "topic create orders -c remote.storage.enable=true -c remote.storage.delay.ms=1";
    for line in [tiered, "schema register s order.json", "produce orders --schema s"] {
        site.ok(&format!("{line} --server {}", lost.server));
    }
    wait("the store has the record and its schema", || {
        text(&site.run("consume --from-store bucket orders").stdout) == SECOND
    });
    drop(lost);
    site.ok("recover --from bucket --data-dir back --node-name back");
    let (back, copy) = (site.serve("back", "--store bucket"), site.serve("copy", ""));
    assert_eq!(back.call("consume orders", ""), SECOND);
    let registered = back.call("schema register a - -r Order=s", r#"["Order"]"#);
    let digits = registered.split_once("id ").unwrap().1.split(|it: char| !it.is_ascii_digit()).next();
    let id: i32 = digits.unwrap().parse().unwrap();
    assert!(id > 1_000_000, "{registered}");
    back.call("schema register gone -", r#""long""#);
    for deleted in ["a", "gone", "gone --permanent"] {
        back.call(&format!("schema delete {deleted}"), "");
    }
    back.call("schema compatibility s --set full-transitive", "");

    let import = format!("schema import http://{}/v1/registry --server {}", back.server, copy.server);
    copy.call("schema register taken -", r#""int""#);
    site.fails(&import, "the id 1 belongs to another schema");
    for line in ["schema delete taken", "schema delete taken --permanent"] {
        copy.call(line, "");
    }
    for line in ["schema list --json", "schema list --json --deleted", "schema compatibility s"] {
        site.ok(&import);
        assert_eq!(copy.call(line, ""), back.call(line, ""));
    }
    assert!(copy.call("schema register new -", r#""int""#).contains(&format!("id {}", id + 2)));
}

/// Sends `METHOD PATH BODY` to a registry, and returns the answer, which must be a success.
fn registry(serving: &crate::command::Serving, request: &str) -> Value {
    use std::io::{Read, Write};

    let mut parts = request.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let (mut stream, mut answer) = (std::net::TcpStream::connect(&serving.server).unwrap(), String::new());
    let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    write!(stream, "{method} /v1/registry{path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
    stream.read_to_string(&mut answer).unwrap();
    assert_eq!(&answer[9..12], "200", "{request}: {answer}");
    answer.split_once("\r\n\r\n").unwrap().1.parse().unwrap()
}

#[test]
fn an_import_copies_rules_contexts_and_settings_or_says_what_differs() {
    let site = site();
    let (source, copy) = (site.serve("source", ""), site.serve("copy", ""));
    let rules = json!({"domainRules": [{"name": "mask", "mode": "WRITE", "type": "CEL"}]});
    for request in [
        &format!("POST /subjects/s/versions {}", json!({"schema": ORDER, "ruleSet": rules})),
        r#"PUT /mode/:.old: {"mode":"IMPORT"}"#,
        r#"POST /subjects/:.old:t-value/versions {"schema":"\"long\"","id":1,"guid":"00000000-0000-0000-0000-000000000009"}"#,
        r#"POST /subjects/:.old:odd/versions?allowUnparsed=true {"schema":"edition = \"2023\";","schemaType":"PROTOBUF","id":2}"#,
        r#"PUT /config/:.old: {"compatibility":"FULL","normalize":true}"#,
        r#"POST /subjects/nickname/versions {"schema":"\"null\""}"#,
        r#"PUT /config/other {"alias":"s"}"#,
        r#"PUT /config/nickname {"alias":"s"}"#,
        r#"PUT /mode/s {"mode":"READONLY"}"#,
    ] {
        registry(&source, request);
    }
    let import = format!("schema import http://{}/v1/registry --server {}", source.server, copy.server);
    for _ in 0..2 {
        assert!(site.ok(&import).contains("has 4 versions"));
    }
    for path in ["/schemas?subjectPrefix=:*:&aliases=true", "/config/:.old:", "/mode/s"] {
        assert_eq!(registry(&copy, &format!("GET {path}")), registry(&source, &format!("GET {path}")));
    }

    let produce = format!("produce orders --schema nickname --server {}", copy.server);
    site.fails(&produce, "has rules that may mask, encrypt or check records (mask)");
    site.ok(&format!("{produce} --skip-rules"));
    // The id 1 is an order in the default context, and a number in the one that has the subject of this topic.
    copy.call("produce t --schema :.old:t-value", "7\n");
    let in_header = json!({"value_base64": "EA==", "headers": [["__value_schema_id", format!("\u{1}{}\t", "\0".repeat(15))]]});
    copy.call("produce t --input-format json", &in_header.to_string());
    assert_eq!([copy.call("consume orders", ""), copy.call("consume t", "")], [SECOND, "7\n8\n"]);

    registry(&source, "DELETE /mode/s");
    site.ok(&import);
    assert_eq!(registry(&copy, "GET /mode/s?defaultToGlobal=true"), json!({"mode": "READWRITE"}));
    registry(&source, "DELETE /config/other");
    site.fails(&import, "the settings of other differ: they exist only here");
    registry(&copy, r#"POST /subjects/:.old:t-value/versions {"schema":"[\"long\"]"}"#);
    site.fails(&import, "version 2 of :.old:t-value exists only here");
    registry(&copy, "DELETE /subjects/:.old:t-value");
    site.fails(&import, "version 1 of :.old:t-value is deleted in only one of the registries");
}

#[test]
fn an_alias_or_a_context_gives_no_right() {
    let site = site();
    let serving = site.serve("one", "");
    for subject in ["secret", "shop-a", ":.other:hidden"] {
        registry(&serving, &format!("POST /subjects/{subject}/versions {}", json!({"schema": ORDER})));
    }
    for (name, subject) in [("shop-b", "secret"), ("private", "shop-a"), ("shop-c", "shop-a")] {
        registry(&serving, &format!("PUT /config/{name} {}", json!({"alias": subject})));
    }
    let [root, shop] = ["root", "shop"].map(|user| {
        site.write(user, &site.ok(&format!("user add {user} --server {}", serving.server)));
        format!("--server {} --token-file {user}", serving.server)
    });
    for rule in ["root * admin", "shop subject:shop-* consume", "shop subject::.other:* consume"] {
        site.ok(&format!("acl add {rule} {root}"));
    }
    ["shop-c", ":.other:hidden"]
        .iter()
        .for_each(|allowed| _ = site.ok(&format!("schema get {allowed} {shop}")));
    for denied in ["shop-b", "private", "hidden"] {
        site.fails(&format!("schema get {denied} {shop}"), "shop is not allowed");
    }
}

#[test]
fn a_piped_array_stays_one_record_if_its_schema_has_arrays() {
    let site = site();
    let serving = site.serve("one", "");
    serving.call("schema register s -", r#"["int",{"type":"array","items":"int"}]"#);
    serving.call("produce t --schema s", "[1,2]\n3\n[]\n");
    assert_eq!(serving.call("consume t", ""), "[1,2]\n3\n[]\n");
}
