//! JSON and rows become records, and records JSON.

use proglog_schema::Format::{self, Avro, Json, Protobuf};
use proglog_schema::{Reference, Schema, Source, Warnings};

use crate::{assert_fails, schema};

const DECIMAL: &str = r#"{"type":"bytes","logicalType":"decimal","precision":30,"scale":2}"#;
const TIME: &str = r#"{"type":"long","logicalType":"timestamp-millis"}"#;

/// A schema with most of what its format has, and a record as it is decoded.
pub(crate) const SAMPLES: [(Format, &str, &str); 3] = [
    (
        Avro,
        r#"{"type":"record","name":"R","namespace":"a","fields":[{"name":"id","type":"long"},{"name":"ok","type":"boolean"},
        {"name":"tags","type":{"type":"map","values":{"type":"array","items":["null","string","float"]}},"default":{}},
        {"name":"e","type":{"type":"enum","name":"E","symbols":["A","B"]}},{"name":"next","type":["null","R"]},
        {"name":"sum","type":{"type":"fixed","name":"F","size":4,"logicalType":"decimal","precision":9,"scale":2}}]}"#,
        r#"{"id":-9007199254740993,"ok":true,"tags":{"a":[null,"é,",0.1],"b":[]},"e":"B","next":null,"sum":-0.05}"#,
    ),
    (
        Protobuf,
        r#"syntax = "proto3"; package a; option java_package = "b\"é";
        message M { sint64 order_id = 1; message N {} map<string, double> tags = 2; oneof o { M next = 3; bytes raw = 4; }
        enum E { A = 0; B = 1 [deprecated = true]; } repeated E e = 5 [packed = false]; optional N n = 6 [json_name = "x"]; reserved 7 to 9; }
        service S { rpc Get(M) returns (stream M); }"#,
        r#"{"order_id":-9007199254740993,"tags":{"a":0.9999999999999999},"raw":"/w==","e":["B"],"n":{}}"#,
    ),
    (
        Json,
        r##"{"$id":"a/b","type":"object","required":["id"],"additionalProperties":false,"$defs":{"n":{"minimum":1,"multipleOf":2}},
        "properties":{"id":{"$ref":"#/$defs/n"},"all":{"items":{"oneOf":[{"$ref":"#"},{"enum":["a \" b"]}]},"uniqueItems":true}}}"##,
        r#"{"id":2,"all":["a \" b",{"id":4.0}]}"#,
    ),
];

pub(crate) fn encode(format: Format, text: &str, json: &str, is_row: bool) -> Result<Vec<u8>, String> {
    let record = schema(format, text).into_encoder(258, None)?.encode(json.as_bytes(), is_row)?;
    Ok(record.strip_prefix(&[0, 0, 0, 1, 2]).unwrap().to_vec())
}

pub(crate) fn there_and_back(format: Format, text: &str, json: &str, is_row: bool) -> Result<String, String> {
    schema(format, text).decode(&encode(format, text, json, is_row)?)
}

#[test]
fn values_come_back_exactly() {
    for (format, text, json) in SAMPLES {
        assert_eq!(there_and_back(format, text, json, false).as_deref(), Ok(json));
    }
    for (text, given, expected) in [
        (DECIMAL, "1234567890123456789012345678.9", "1234567890123456789012345678.90"),
        (TIME, r#""1970-01-01T01:00:01+01:00""#, "1000"),
        (r#"["null","int"]"#, r#"{"int":7}"#, "7"),
        (r#"["float","double","long"]"#, "9007199254740993", "9007199254740993"),
        (r#""double""#, r#""-Infinity""#, r#""-Infinity""#),
    ] {
        assert_eq!(there_and_back(Avro, text, given, false).as_deref(), Ok(expected));
    }
}

#[test]
fn the_bytes_are_those_of_the_specifications_and_of_confluents_framing() {
    let array = r#"{"type":"array","items":"long"}"#;
    assert_eq!(encode(Avro, array, "[3,27]", false).unwrap(), [4, 6, 0x36, 0]);
    assert_eq!(schema(Avro, array).decode(&[1, 2, 6, 2, 0x36, 0]).unwrap(), "[3,27]");
    assert_eq!(encode(Avro, r#""bytes""#, r#""ÿ""#, false).unwrap(), [255]);
    let text = "syntax = 'proto3'; message A { int32 a = 1; } message B { message C { int32 c = 1; } }";
    let nested =
        schema(Protobuf, text).into_encoder(1, Some("B.C")).unwrap().encode(br#"{"c":150}"#, false).unwrap();
    assert_eq!(nested[5..], [4, 2, 0, 8, 0x96, 1]);
    for (payload, json) in [(&nested[5..], r#"{"c":150}"#), (&[0], r#"{"a":0}"#), (&[8, 2], r#"{"a":2}"#)] {
        assert_eq!(schema(Protobuf, text).decode(payload).unwrap(), json);
    }
}

#[test]
fn cells_get_the_types_of_their_fields() {
    let avro = r#"fields {"name":"a","type":"int"},{"name":"b","type":["long","string"]},{"name":"c","type":"boolean"},{"name":"d","type":["null","int"]}"#;
    let json = r#"closed {"a":{"type":"integer"},"b":{"type":"string"},"c":{"type":"boolean"},"d":{"type":"integer"}}"#;
    for (format, text, empty) in [
        (Avro, avro, r#","d":null"#),
        (Protobuf, "proto3 int32 a = 1; string b = 2; bool c = 3; optional int32 d = 4;", ""),
        (Json, json, ""),
    ] {
        let decoded = there_and_back(format, text, r#"{"a":" 007","b":"007","c":"TRUE","d":""}"#, true);
        assert_eq!(decoded, Ok(format!(r#"{{"a":7,"b":"007","c":true{empty}}}"#)));
        for (row, field) in
            [(r#"{"a":"1,5"}"#, "a: "), (r#"{"a":"1.5"}"#, "a: "), (r#"{"other":"1"}"#, "other: ")]
        {
            assert_fails(encode(format, text, row, true), field);
        }
    }
}

#[test]
fn a_value_that_does_not_fit_is_refused_and_never_rounded() {
    for (format, text, json, expected) in [
        (Avro, r#""int""#, "2147483648", "out of the range"),
        (Avro, r#""float""#, "1e39", "expected float"),
        (Avro, DECIMAL, "0.125", "2 of them after the point"),
        (Avro, TIME, r#""2026-01-31T11:40:00""#, "like 2026-01-31T11:40:00Z"),
        (Avro, TIME, r#""2026-01-31T11:40:00.0001Z""#, "more precise"),
        (Avro, SAMPLES[0].1, "{}", "id: this field is missing"),
        (Protobuf, "proto3 int64 a = 1;", r#"{"a":9007199254740993.0}"#, "a: "),
        (Protobuf, "proto2 required int32 a = 1;", "{}", "required field a"),
        (Json, SAMPLES[2].1, r#"{"id":2,"all":[{"id":3}]}"#, "all: 0: id: 3 is not a multiple of 2"),
        (Json, r#"{"pattern":"^\\d+$"}"#, r#""٣""#, "does not match"),
        (Json, r#"{"not":{"pattern":"(?a"}}"#, r#""a""#, "unsupported syntax"),
    ] {
        assert_fails(encode(format, text, json, false), expected);
    }
}

#[test]
fn a_cell_of_eight_digits_is_a_date() {
    let text = r#"fields {"name":"a","type":["null",{"type":"int","logicalType":"date"}]}"#;
    for cell in ["20260131", "20260131.0", "2026-01-31", "20484"] {
        let decoded = there_and_back(Avro, text, &format!(r#"{{"a":"{cell}"}}"#), true);
        assert_eq!(decoded.as_deref(), Ok(r#"{"a":20484}"#), "{cell}");
    }
    assert_fails(encode(Avro, text, r#"{"a":"31012026"}"#, true), "like 2026-01-31");
}

#[test]
fn a_rounded_or_ambiguous_value_gets_one_warning() {
    let avro = |of: &str| (Avro, format!(r#"fields {{"name":"a","type":{of}}}"#));
    let clock = |name: &str, of: &str| avro(&format!(r#"{{"type":"{of}","logicalType":"{name}"}}"#));
    for ((format, text), exact, doubtful, expected) in [
        (clock("date", "int"), "20484", "100", "on 1970-"),
        (clock("date", "int"), "2026-01-31", "2026-01-31T00:00+05:00", "time zone"),
        (clock("time-millis", "int"), "42000000", "114000", "00:01:54"),
        (clock("time-millis", "int"), "11:40:00", "2026-01-31T11:40:00", "date or time zone"),
        (clock("timestamp-millis", "long"), "1769817600000", "176981760000", "on 1975-"),
        (clock("local-timestamp-millis", "long"), "2026-01-31T11:40", "2026-01-31T11:40+01:00", "dropped"),
        (avro(r#""float""#), "0.100000000", "16777217", "rounded to 1.6777216e7"),
        (avro(r#""float""#), "16777216", "1e-60", "rounded to 0"),
        (avro(r#""double""#), "0.10000000000000001", "9007199254740993", "rounded"),
        ((Protobuf, "proto3 float a = 1;".to_string()), "0.1", "0.123456789", "rounded"),
    ] {
        let (encoder, mut warnings) =
            (schema(format, &text).into_encoder(1, None).unwrap(), Warnings::default());
        let [before, warned, again] = [exact, doubtful, doubtful].map(|cell| {
            encoder.encode_with(format!(r#"{{"a":"{cell}"}}"#).as_bytes(), true, &mut warnings).unwrap();
            warnings.take_new().concat()
        });
        assert_eq!([before, again], ["", ""], "{text}");
        assert!(warned.starts_with("field a: ") && warned.contains(expected), "{text}: {warned}");
    }
}

#[test]
fn a_repeated_field_has_its_last_value_and_gets_a_warning() {
    for (format, text) in [(Avro, r#"fields {"name":"a","type":"int"}"#), (Protobuf, "proto3 int32 a = 1;")] {
        let (encoder, mut warnings) =
            (schema(format, text).into_encoder(1, None).unwrap(), Warnings::default());
        let [once, twice] = [r#"{"a":2}"#, r#"{"a":1,"a":2}"#]
            .map(|json| encoder.encode_with(json.as_bytes(), false, &mut warnings).unwrap());
        assert_eq!(once, twice);
        assert_eq!(warnings.take_new(), ["field a: it repeats, and only its last value is stored"]);
    }
}

#[test]
fn a_descriptor_and_its_text_are_the_same_schema() {
    let old = r#"import "confluent/meta.proto"; import "google/type/money.proto"; option optimize_for = SPEED;
        message M { optional bytes a = 1 [default = "\377\"", (confluent.field_meta) = { tags: "x" params { key: "k" value: "v" } params { key: "l" } }];
        repeated group G = 2 { required .google.type.Money b = 3; } extensions 100 to max; } extend M { optional string c = 100 [default = "é"]; }"#;
    for text in [SAMPLES[1].1, old].repeat(4) {
        let of_text = schema(Protobuf, text);
        let of_descriptor = schema(Protobuf, &of_text.serialized().unwrap());
        assert_eq!(of_descriptor.digest, of_text.digest, "{}", of_descriptor.source.text);
        assert_eq!(of_descriptor.serialized().unwrap().len(), of_text.serialized().unwrap().len());
    }
}

#[test]
fn each_built_in_file_can_be_imported() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text money month \
                  phone_number postal_address quaternion timeofday";
    let imports = [("google/type", google), ("confluent", "meta type/decimal type/variant types/decimal")]
        .map(|(folder, names)| {
            String::from_iter(names.split(' ').map(|name| format!("import '{folder}/{name}.proto';")))
        });
    let text = imports.concat() + "message M { optional google.type.Month a = 1; }";
    assert_eq!(schema(Protobuf, &text).decode(&[0, 8, 5]).unwrap(), r#"{"a":"MAY"}"#);
}

#[test]
fn a_change_in_a_reference_counts() {
    for (format, name, own, other) in [
        (
            Avro,
            "a.R",
            r#"["null","a.R"]"#,
            r#"{"type":"record","name":"a.R","fields":[{"name":"v","type":"string"}]}"#,
        ),
        (
            Protobuf,
            "a/r.proto",
            "import 'a/r.proto'; message M { optional R r = 1; }",
            "message R { optional string v = 1; }",
        ),
        (
            Json,
            "r.json",
            r#"{"$id":"urn:m","items":{"$ref":"r.json#/$defs/r"}}"#,
            r#"{"$defs":{"r":{"properties":{"v":{"type":"string"}}}}}"#,
        ),
    ] {
        let references = vec![Reference { name: name.to_string(), subject: "s".to_string(), version: 1 }];
        let source = Source { format, references, text: own.to_string() };
        let [old, new] = ["string", if format == Protobuf { "bool" } else { "boolean" }].map(|of| {
            Schema::parse(&source, &|_| {
                Ok(Source { format, references: Vec::new(), text: other.replace("string", of) })
            })
            .unwrap()
        });
        assert_fails(new.reads(&old), "v: string cannot be read as bool");
        assert_fails(Schema::parse(&source, &|_| Ok(source.clone())), name);
    }
}
