//! Schemas that Confluent's parsers take, and the forms in which its clients send them.

use proglog_schema::Format::{Avro, Json, Protobuf};
use proglog_schema::{Reference, Schema, Source};

use crate::records::there_and_back;
use crate::{assert_fails, in_full, parse, schema};

#[test]
fn an_option_needs_no_import() {
    let with = |option: &str| schema(Protobuf, &format!("proto3 int32 a = 1 [{option}];"));
    let meta = with(
        r#"(confluent.field_meta) = { params: [{ key: "connect.type", value: "int16" }], tags: ["PII"] }"#,
    );
    assert_eq!(meta.decode(&[0, 8, 7]).as_deref(), Ok(r#"{"a":7}"#));
    // Clients outside Java find the tags of their rules in the descriptor.
    let again = schema(Protobuf, &meta.serialized().unwrap());
    assert!(again.source.text.contains("PII") && again.digest == meta.digest, "{}", again.source.text);
    let [one, two] = ["(validate.rules).int32.gt = 1", "(validate.rules).int32.gt = 2"].map(with);
    let [first, second] = [["[(pii) = true]", ""], ["", "[(pii) = true]"]].map(|[a, b]| {
        schema(Protobuf, &format!("proto3 int32 id = 1 {a}; message N {{ int32 id = 1 {b}; }}"))
    });
    assert_ne!(first.digest, second.digest);
    assert!(one.digest != two.digest && one.source.text.contains("validate.rules"));
}

#[test]
fn fields_may_differ_only_in_underscores() {
    let (text, json) = (
        "proto3 int32 userid = 1; optional int32 user_id = 2; int32 userId = 3;",
        r#"{"userid":1,"user_id":2,"userId":3}"#,
    );
    assert_eq!(there_and_back(Protobuf, text, json, false).as_deref(), Ok(json));
    let again = schema(Protobuf, &schema(Protobuf, text).serialized().unwrap());
    assert!(
        again.source.text.contains("int32 user_id = 2;") && again.digest == schema(Protobuf, text).digest
    );
    assert_fails(parse(Protobuf, &in_full("proto3 int32 a = 1; int32 a = 2;")), "'a'");
}

#[test]
fn avro_may_have_comments_and_old_names() {
    let commented = schema(Avro, "/* \" */ {\"type\": \"int\", // a\n\"note\": \"// b\"}");
    assert_eq!(commented.source.text, r#"{"type":"int","note":"// b"}"#);
    assert_eq!(
        schema(Avro, r#"fields {"name":"a-b","type":"int"}"#).decode(&[2]).as_deref(),
        Ok(r#"{"a-b":1}"#)
    );
}

#[test]
fn id_is_a_keyword_only_where_a_schema_needs_it() {
    for rest in [
        r##""definitions":{"x":{}},"properties":{"a":{"id":"urn:a","items":{"$ref":"#/definitions/x"}}}"##,
        r#""definitions":{"x":{"id":"urn:x"}},"items":{"$ref":"urn:x"}"#,
    ] {
        schema(Json, &format!(r#"{{"$schema":"http://json-schema.org/draft-07/schema#",{rest}}}"#));
    }
}

#[test]
fn the_resolved_form_has_the_referred_types_and_no_idle_attributes() {
    let inner = r#"{"type":"fixed","name":"F","size":1,"symbols":[]}"#;
    let outer = r#"{"type":"record","name":"a.R","fields":[{"name":"x","type":{"type":"array","name":"x","items":"F"}},
        {"name":"y","type":["F",{"type":"int","doc":"d"}]}]}"#;
    let references = vec![Reference { name: "F".to_string(), subject: "f".to_string(), version: 1 }];
    let find = |_: &Reference| Ok(Source { text: inner.to_string(), ..Source::default() });
    let referring =
        Schema::parse(&Source { format: Avro, references, text: outer.to_string() }, &find).unwrap();
    let resolved = schema(Avro, &referring.resolved().unwrap());
    assert_eq!(resolved.resolved_digest, referring.resolved_digest);
    assert_eq!(resolved.decode(b"\0\0a").as_deref(), Ok(r#"{"x":[],"y":"a"}"#));
    assert!(!["symbols", "doc"].iter().any(|idle| resolved.source.text.contains(idle)));
}

#[test]
fn an_import_need_not_have_the_name_of_its_reference() {
    let references = vec![Reference { name: "a.proto".to_string(), subject: "a".to_string(), version: 1 }];
    let text = "syntax = 'proto3'; import 'x.proto'; message B { M a = 1; }".to_string();
    let find = |_: &Reference| {
        Ok(Source { format: Protobuf, references: Vec::new(), text: in_full("proto3 int32 n = 1;") })
    };
    let schema = Schema::parse(&Source { format: Protobuf, references, text }, &find).unwrap();
    assert_eq!(schema.decode(&[0, 10, 2, 8, 7]).as_deref(), Ok(r#"{"a":{"n":7}}"#));
}
