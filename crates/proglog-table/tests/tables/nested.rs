//! Structs, lists and maps, the envelopes of Kafka Connect and Debezium, and decoded keys.

use proglog_schema::Format;
use proglog_table::{TableSpec, ValueFormat};
use proglog_wire::batch::NewRecord;

use super::{ALL, Table, in_words};

fn typed() -> Table {
    Table::new(ValueFormat::Typed, "")
}

#[test]
fn plain_json_keeps_its_nesting_with_each_null_and_each_empty_list() {
    let mut table = typed();
    table.expect(
        r#"{"s": {"a": 1, "l": [[1, null], [], null]}, "o": [{"x": true}, {}, null]} -> s={a: 1, l: [[1, null], [], null]} o=[{x: true}, {x: null}, null]
        {"s": {}, "o": []} -> s={a: null, l: null} o=[]
        {"mixed": {"a": 1}, "empty": {}, "a.b": 1} -> mixed={"a": 1} empty={} a_b=1
        {"mixed": 1} -> mixed=1"#,
    );
    assert_eq!(
        table.types(),
        "s:struct<a: long, l: list<list<long>>> o:list<struct<x: boolean>> mixed:json empty:json a_b:long"
    );
    table.expect(
        r#"{"s": {"new": "n"}} -> s={a: null, l: null, new: "n"}
        {"s": {"a": "x"}} -> s={a: null, l: null, new: null} error=s.a: expected long, found "x""#,
    );
}

#[test]
fn an_empty_list_becomes_typed_with_its_first_element() {
    let (mut table, values) = (typed(), [r#"{"l": []}"#, r#"{"l": [{"a": 1}]}"#]);
    assert_eq!([table.add(&values[..1]), table.add(&values[1..])], [["l=[]"], [r#"l=[{"a": 1}]"#]]);
    table.retype();
    assert_eq!(
        (table.add(&values[..1]), table.types()),
        (vec!["l=[]".to_string()], "l:list<struct<a: long>>".to_string())
    );
}

#[test]
fn objects_with_ever_new_keys_and_deep_nesting_become_text() {
    let object = |key: usize| format!(r#"{{"o": {{"k{key}": 1}}}}"#);
    let (mut table, mut at_once) = (typed(), typed());
    (0..150).for_each(|key| drop(table.add(&[object(key)])));
    assert_eq!(table.columns.last_id, 111);
    table.retype();
    let rows = at_once.add(&Vec::from_iter((0..150).map(object)));
    assert_eq!([table.types(), at_once.types(), rows[149].clone()], ["o:json", "o:json", r#"o={"k149": 1}"#]);

    let mut table = typed();
    table.add(&[format!(r#"{{"d": {}1{}}}"#, "[".repeat(100_000), "]".repeat(100_000))]);
    assert_eq!(table.types(), format!("d:{}json{}", "list<".repeat(8), ">".repeat(8)));
}

#[test]
fn each_format_declares_nested_types() {
    let avro = r#"{"type": "record", "name": "R", "fields": [
        {"name": "m", "type": {"type": "map", "values": {"type": "int", "logicalType": "date"}}},
        {"name": "at", "type": {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}},
        {"name": "next", "type": ["null", "R"]}]}"#;
    let protobuf = r#"syntax = "proto3"; message M { repeated I l = 1; map<int32, bytes> p = 2; E e = 3; } message I { int32 n = 1; }
        message E {}"#;
    let json = r#"{"properties": {"j": {"type": "array", "items": {"type": "object", "properties":
        {"day": {"type": "string", "format": "date"}}}}}}"#;
    let mut table = typed();
    let values = [
        table.register(Format::Avro, avro)(r#"{"m": {"a": "1970-01-02"}, "at": 5, "next": null}"#),
        table.register(Format::Protobuf, protobuf)(r#"{"l": [{"n": 1}], "p": {"7": "/w=="}}"#),
        table.register(Format::Json, json)(r#"{"j": [{"day": "1970-01-03"}]}"#),
    ];
    assert_eq!(
        table.add(&values),
        [r#"m={"a" -> 1970-01-02} at=5"#, r#"l=[{n: 1}] p={"7" -> [255]}"#, "j=[{day: 1970-01-03}]"]
    );
    assert_eq!(
        table.types(),
        "m:map<string, date> at:timestamp next:json l:list<struct<n: long>> p:map<string, binary> e:json j:list<struct<day: date>>"
    );
}

#[test]
fn a_struct_that_a_schema_declares_as_a_map_becomes_one() {
    let mut table = typed();
    let schema = r#"{"type": "record", "name": "R", "fields": [{"name": "m", "type": {"type": "map", "values": "long"}}]}"#;
    let values = [
        br#"{"m": {"a": 1, "b": 2, "c": 3}}"#.to_vec(),
        table.register(Format::Avro, schema)(r#"{"m": {"d": 4}}"#),
    ];
    values.iter().for_each(|value| drop(table.add(&[value])));
    for _ in 0..2 {
        table.retype();
        table.add(&values);
    }
    assert_eq!((table.types().as_str(), table.columns.is_outgrown()), ("m:map<string, long>", false));
}

#[test]
fn a_name_is_reserved_also_if_a_dot_stands_for_its_underscore() {
    typed().expect(r#"{"key.fields": 1, ".file": 2} -> value_key_fields=1 value__file=2"#);
}

const ROW: &str = r#"{"type": "struct", "field": "after", "fields": [
    {"field": "price", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}},
    {"field": "weight", "type": "struct", "name": "io.debezium.data.VariableScaleDecimal"},
    {"field": "due", "type": "int32", "name": "io.debezium.time.Date"}]}"#;

#[test]
fn a_connect_envelope_declares_its_payload_and_only_a_typed_table_opens_it() {
    let value = format!(
        r#"{{"schema": {ROW}, "payload": {{"price": "+x4=", "weight": {{"scale": 1, "value": "Dw=="}}, "due": 3}}}}"#
    );
    assert_eq!(
        typed().add(&[
            &value,
            r#"{"schema": null, "payload": {"n": 1}}"#,
            r#"{"schema": "mine", "payload": 1}"#
        ]),
        ["price=-12.50 weight=1.50000000000000000000 due=3", "n=1", "schema=mine payload=1"]
    );
    let mut auto = Table::default();
    auto.add(&[value]);
    assert_eq!(auto.types(), "schema:json payload:json");
}

#[test]
fn an_upsert_table_has_the_row_after_a_change_event_and_its_decoded_key() {
    let event = |op: &str, after: &str| {
        let schema = format!(r#"{{"type": "struct", "fields": [{ROW}]}}"#);
        format!(
            r#"{{"schema": {schema}, "payload": {{"before": null, "after": {after}, "source": {{}}, "op": "{op}"}}}}"#
        )
    };
    let key = br#"{"schema": {"type": "struct", "fields": [{"field": "id", "type": "int32"}]}, "payload": {"id": 7}}"#;
    let [plain, of_user] = [r#"{"op": "d", "key_fields": 1}"#, r#"{"op": "d", "before": 1, "user": 2}"#];
    let values = [event("u", r#"{"price": 1.5}"#), event("d", "null"), plain.into(), of_user.into()];
    let records = values.each_ref().map(|it| NewRecord {
        key: Some(key),
        value: Some(it.as_bytes()),
        ..NewRecord::default()
    });
    let mut table =
        Table::of(TableSpec { format: ValueFormat::Typed, is_upsert: true, ..TableSpec::default() });
    assert_eq!(
        Vec::from_iter(table.file(ALL, &records).iter().map(|row| in_words(&row[5..]))),
        [
            "key_fields={id: 7} price=1.50",
            "key_fields={id: 7} op=d value_key_fields=1",
            "key_fields={id: 7} op=d before=1 user=2"
        ]
    );
}
