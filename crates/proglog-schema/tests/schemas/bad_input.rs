//! Schemas and records that are wrong, or made to take all time, memory or stack.

use proglog_schema::Format::{Avro, Json, Protobuf};

use crate::records::{SAMPLES, encode};
use crate::{assert_fails, in_full, parse, schema};

fn nested(open: &str, inner: &str, close: &str) -> String {
    [&open.repeat(20_000), inner, &close.repeat(20_000)].concat()
}

#[test]
fn a_bad_schema_is_refused_with_its_reason() {
    for (format, text, expected) in [
        (Avro, "{", "line 1 column 1"),
        (Avro, " ", "empty"),
        (Avro, &" ".repeat((1 << 20) + 1), "at most 1048576 bytes"),
        (Avro, r#"fields {"name":"a","type":"Other"}"#, "R: a: the type Other is neither"),
        (Avro, r#"fields {"name":"a-b","type":"int"}"#, "not a name"),
        (Avro, r#"fields {"name":"a","type":"int"},{"name":"a","type":"int"}"#, "comes twice"),
        (Avro, r#"fields {"name":"a","type":"int","default":null}"#, "the default of a: expected int"),
        (Avro, r#"fields {"name":"a","type":"R","default":{}}"#, "nests more than"),
        (Avro, r#"["int","int"]"#, "int twice"),
        (Avro, &nested(r#"{"type":"array","items":"#, r#""int""#, "}"), "recursion limit"),
        (Protobuf, "message {", "1:9"),
        (Protobuf, "proto3 Other a = 1;", "Other"),
        (Protobuf, "import 'default';", "cycle"),
        (Protobuf, "import 'Cargo.toml';", "among the references"),
        (Protobuf, &nested("message M {", "", "}"), "recursion limit"),
        (Protobuf, &format!("proto2 {}", nested("optional group G = 1 {", "", "}")), "recursion limit"),
        (Protobuf, &format!("option (a) = {};", nested("{a ", "{}", "}")), "an option has more"),
        (Protobuf, &format!("option {} = 1;", nested("a.", "a", "")), "an option has more"),
        (Protobuf, &format!("package {};", nested("a.", "a", "")), "a full name has more"),
        (
            Protobuf,
            "proto3 message E { option map_entry = true; } repeated E e = 1;",
            "not the entry of a map",
        ),
        (Protobuf, "import '/a.proto';", "import path"),
        (Json, "7", "expected an object"),
        (Json, r#"open {"a":{"type":"text"}}"#, r#"a: "text" is not a type"#),
        (Json, r#"{"required":true}"#, "required"),
        (Json, r##"{"anyOf":[{"$ref":"#"}]}"##, "back to itself"),
        (Json, r#"{"$ref":"http://schemas.invalid/a.json"}"#, "no file or URL is opened"),
        (Json, r#"{"$ref":"file:///a.json"}"#, "no file or URL is opened"),
        (Json, &nested(r#"{"items":"#, "{}", "}"), "recursion limit"),
    ] {
        assert_fails(parse(format, &in_full(text)).and_then(|schema| schema.check_defaults()), expected);
    }
}

#[test]
fn a_long_chain_of_types_takes_bounded_stack() {
    let links =
        (0..1000).map(|at| format!(r##""{at}":{{"properties":{{"a":{{"$ref":"#/$defs/{}"}}}}}},"##, at + 1));
    let chain = schema(
        Json,
        &format!(r##"{{"$ref":"#/$defs/0","$defs":{{{}"1000":{{}}}}}}"##, String::from_iter(links)),
    );
    assert_fails(chain.reads(&chain), "nests more than");
}

#[test]
fn a_bad_record_is_refused_with_its_reason() {
    let huge = [0xfe, 0xff, 0xff, 0xff, 0xff, 0x7f];
    let any = (0..200).fold(Vec::new(), |inner, _| {
        let mut outer = b"\x0a\x27type.googleapis.com/google.protobuf.Any".to_vec();
        prost::encoding::bytes::encode(2, &inner, &mut outer);
        outer
    });
    let mut with_any = vec![0];
    prost::encoding::bytes::encode(1, &any, &mut with_any);
    for (format, text, payload, expected) in [
        (Avro, r#"{"type":"array","items":"null"}"#, &huge[..], "steps"),
        (Avro, r#""string""#, &huge, "a length of"),
        (Avro, r#""int""#, &[2, 2], "follow its end"),
        (Avro, r#"["null"]"#, &[1], "no branch or symbol -1"),
        (Avro, r#"fields {"name":"a","type":"R"}"#, &[], "nests more than"),
        (Protobuf, "proto3", &[2, 6], "name no message"),
        (Protobuf, "proto3 string a = 1;", &[0, 10, 5, 65], "underflow"),
        (
            Protobuf,
            "import 'google/protobuf/any.proto'; message M { optional google.protobuf.Any a = 1; }",
            &with_any,
            "nests more than",
        ),
        (Protobuf, "proto3 map<int32, M> m = 1; message A {} message B {}", &[4, 0, 2], "after a map"),
        (Json, "{}", b"{\"a\":", "EOF"),
    ] {
        assert_fails(schema(format, text).decode(payload), expected);
    }
    let (format, text, json) = SAMPLES[0];
    let whole = encode(format, text, json, false).unwrap();
    (0..whole.len()).for_each(|end| assert_fails(schema(format, text).decode(&whole[..end]), "cut short"));
}

#[test]
fn a_truncated_descriptor_is_refused() {
    // Half of a tag; and a file named `default` whose last field lacks nine bytes.
    for base64 in ["+g==", "CgdkZWZhdWx0+gEJ"] {
        let error = parse(Protobuf, base64).map(drop).unwrap_err();
        assert!(error.contains("neither a .proto text nor a descriptor"), "{base64}: {error}");
    }
}
