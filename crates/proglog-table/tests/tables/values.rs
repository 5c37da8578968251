//! Which columns and cells come of a record.

use lsfs_proof::fuzz;
use proglog_schema::{Format, Source};
use proglog_table::{COLUMNS_MAX, Evolution, Stretch, TableSpec, ValueFormat, format_types, parse_types};
use proglog_wire::batch::{NewRecord, RecordHeader};

use super::{ALL, Table, in_words, parse, records_of};

#[test]
fn the_first_values_decide_a_type_which_later_files_keep() {
    let mut table = Table::default();
    table.expect(
        r#"{"n": "n/a", "x": 1, "s": "007", "none": null} -> x=1.0 s=007 error=n: expected long, found "n/a"
        {"n": 0} -> n=0
        {"x": 0.1, "n": 9007199254740993, "\u0073": "é\"\u00e9"} -> n=9007199254740993 x=0.1 s=é"é
        {"big": 18446744073709551615, "b": true, "j": {"a": [1.50]}} -> big=18446744073709551615 b=true j={"a": [1.50]}"#,
    );
    table.expect(
        r#"{"n": 2.0, "j": "text", "none": 1} -> n=2 j="text" none=1
        {"n": 1.2e3, "big": -1, "s": ""} -> n=1200 s= big=-1
        {"n": 2.5, "x": 2.5} -> x=2.5 error=n: expected long, found 2.5
        {"n": "2"} -> error=n: expected long, found "2"
        {"n": ""} -> error=n: expected long, found ""
        {"n": 9223372036854775808} -> error=n: expected long, found 9223372036854775808
        {"x": 9007199254740993} -> error=x: expected double, found 9007199254740993
        {"x": 1e999} -> error=x: expected double, found 1e999
        {"s": 7} -> s=7
        {"s": "\ud800"} -> error=s: expected string, found "\ud800"
        {"n": 1, "n": 2} -> n=1 error=n: the value has this field twice
        {"n": 1} {} -> error=the value is invalid JSON: trailing characters at line 1 column 10
        {"new": 1, -> error=the value is invalid JSON: EOF while parsing a value at line 1 column 10
        [1] -> error=the value is not a JSON object
        -> error=the value is not a JSON object
        {} ->"#,
    );
    assert_eq!(
        table.add(&[&b"\xff"[..], b"\xef\xbb\xbf{\"n\":1}\r\n"]),
        ["error=the value is not UTF-8", "n=1"]
    );
    assert_eq!(table.types(), "n:long x:double s:string big:decimal(38, 0) b:boolean j:json none:long");
}

#[test]
fn names_differ_from_each_other_and_from_those_of_the_record() {
    Table::default().expect(
        r#"{"id": 1, "ID": 2, "Key": 3, "value_key": 4, "": 5, "a\nb": 6, "value": 7, "__filename": 8, "_Pos": 9} -> id=1 ID_2=2 value_Key=3 value_key_2=4 value_=5 a_b=6 value=7 value___filename=8 value__Pos=9"#,
    );
}

pub(crate) fn with_chosen_types() -> Table {
    let types = "n=long,x=double,m=decimal(5,2),l=decimal(18,0),b=boolean,s=string,d=date,t=time,ts=timestamp,tz=timestamptz,y=binary";
    Table::new(ValueFormat::Auto, types)
}

#[test]
fn chosen_types_take_strings_and_never_round() {
    with_chosen_types().expect(
        r#"{"n": " 007", "x": "1e3", "m": "-12.5", "l": 5, "b": "TRUE", "s": 1.50} -> n=7 x=1000.0 m=-12.50 l=5 b=true s=1.50
        {"d": "1969-12-31", "t": "00:00:01", "ts": "1970-01-01 00:01", "tz": "1970-01-01T01:00:00.5+01:00"} -> d=-1 t=1000000 ts=60000000 tz=500000
        {"n": "", "d": " ", "s": "", "y": "a"} -> s= y=[97]
        {"m": 0.001} -> error=m: expected decimal(5, 2), found 0.001
        {"m": 1000} -> error=m: expected decimal(5, 2), found 1000
        {"x": "1,5"} -> error=x: expected double, found "1,5"
        {"n": "-"} -> error=n: expected long, found "-"
        {"d": "1970-01-01T01:00"} -> error=d: expected date, found "1970-01-01T01:00"
        {"ts": "1970-01-01T01:00+01"} -> error=ts: expected timestamp without a zone, found "1970-01-01T01:00+01"
        {"tz": "1970-01-01T01:00"} -> error=tz: expected timestamptz with a zone, found "1970-01-01T01:00"
        {"tz": 1798430000000, "ts": "1798430000000"} -> ts=1798430000000000 tz=1798430000000000
        {"tz": "1798430000"} -> error=tz: expected timestamptz with a zone, found "1798430000"
        {"tz": 1798430000000000} -> error=tz: expected timestamptz with a zone, found 1798430000000000
        {"d": 19700102, "t": 123000, "ts": 19700102} -> d=1 t=45000000000 ts=86400000000
        {"d": 0} -> error=d: expected date, found 0"#,
    );
}

#[test]
fn text_and_bytes_stay_as_they_are() {
    let add = |format| Table::new(format, "").add(&[&b"\"a\""[..], b"", b"\xff"]);
    assert_eq!(add(ValueFormat::Text), ["value=\"a\"", "value=", "error=the value is not UTF-8"]);
    assert_eq!(add(ValueFormat::Bytes), ["value=[34, 97, 34]", "value=[]", "value=[255]"]);
}

#[test]
fn a_row_has_all_of_its_record_and_only_wanted_offsets_get_one() {
    let headers = [RecordHeader { key: b"h", value: Some(b"\xff") }, RecordHeader { key: b"h", value: None }];
    let full = NewRecord { timestamp: 7, key: Some(b"\0"), value: None, headers: &headers };
    let rows = Table::default().file(
        Stretch { from: 1, until: 3, ..ALL },
        &[full, full, NewRecord { timestamp: -1, ..NewRecord::default() }, full],
    );
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| in_words(row))),
        [
            r#"partition=3 offset=1 timestamp=7000 key=[0] headers=[{key: "h", value: [255]}, {key: "h", value: null}]"#,
            "partition=3 offset=2 headers=[]"
        ]
    );
}

#[test]
fn a_schema_gives_its_columns() {
    let avro = r#"{"type": "record", "name": "R", "fields": [{"name": "n", "type": "int"}, {"name": "y", "type": "bytes"},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}, {"name": "unset", "type": ["null", "float"], "default": null},
        {"name": "m", "type": {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}}]}"#;
    let protobuf = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; message First { bool b = 1; }
        message M { string n = 1; bytes y = 2; google.protobuf.Timestamp at = 3; uint64 u = 4; repeated int32 r = 5; double x = 6; }"#;
    let json = r#"{"properties": {"price": {"oneOf": [{"type": "null"}, {"type": "number"}]}}}"#;
    let schemas = [
        (Format::Avro, avro),
        (Format::Protobuf, protobuf),
        (Format::Json, json),
        (Format::Avro, r#""string""#),
    ];
    let schemas =
        schemas.map(|(format, text)| Source { format, references: Vec::new(), text: text.to_string() });
    let record = |id: i32, message, json: &str| {
        parse(&schemas[id as usize - 1])
            .unwrap()
            .into_encoder(id, message)
            .unwrap()
            .encode(json.as_bytes(), false)
            .unwrap()
    };
    let (values, expected): (Vec<_>, Vec<_>) = [
        (record(1, None, r#"{"n": 1, "y": "ÿ", "at": 2, "m": -1.5}"#), "n=1 y=[255] at=2000 m=-1.50"),
        (
            record(2, Some("M"), r#"{"n": "a", "y": "/w==", "at": "1970-01-01T00:00:01Z", "u": "18446744073709551615", "r": [1], "x": "NaN"}"#),
            "n=a y=[255] at=1000000 u=18446744073709551615 r=[1] x=NaN",
        ),
        (record(2, None, "{}"), "b=false"),
        (record(3, None, r#"{"price": 1, "more": 2}"#), "price=1.0 more=2"),
        (record(4, None, r#""bare""#), "value=bare"),
        (b"\0\0\0\0\x01".to_vec(), "error=it does not fit schema 1: n: the record is cut short"),
        (b"\0\0\0\0\x09".to_vec(), "error=the registry has no schema 9"),
    ]
    .into_iter()
    .unzip();
    let mut table = Table { schemas: schemas.to_vec(), ..Table::default() };
    assert_eq!([table.add(&values), table.add(&values)], [expected.clone(), expected]);
    assert!(
        table
            .types()
            .starts_with("n:string y:binary at:timestamptz unset:double m:decimal(38, 2) u:decimal(20, 0)"),
        "{}",
        table.types()
    );
}

#[test]
fn many_fields_and_deep_nesting_stop_nothing() {
    let with_fields = |numbers: std::ops::Range<usize>| {
        format!("{{{}}}", Vec::from_iter(numbers.map(|it| format!("\"f{it}\":1"))).join(","))
    };
    let (mut table, deep) = (with_chosen_types(), "[".repeat(100_000) + &"]".repeat(100_000));
    assert_eq!(
        table.add(&[with_fields(0..10_000), format!("{{\"deep\":{deep}}}")]),
        ["error=the value has more than 1000 fields".to_string(), format!("deep={deep}")]
    );
    let rows = table.add(&Vec::from_iter((0..100).map(|at| with_fields(100 * at..100 * at + 100))));
    assert_eq!(
        (&*rows[99], table.types().split(' ').count()),
        ("error=f9900: the table has its 1000 columns already", COLUMNS_MAX)
    );
    table.expect(
        r#"{"other": 1, "f0": 2, "n": 3} -> f0=2 n=3 error=other: the table has its 1000 columns already"#,
    );
}

#[test]
fn a_column_that_comes_in_a_later_row_group_begins_another_file() {
    let large = vec![0xff; 33 << 20];
    let values = [&br#"{"a": 1}"#[..], &large, br#"{"b": true, "a": 2}"#];
    let files = Table::default().build(ALL, &records_of(&values));
    let found = Vec::from_iter(files.iter().map(|built| (built.file.columns, built.file.stretches.clone())));
    assert_eq!(
        found,
        [(1, vec![Stretch { until: 2, ..ALL }]), (2, vec![Stretch { from: 2, until: 3, ..ALL }])]
    );
}

#[test]
fn a_number_widens_unless_a_double_would_round_most_of_its_extremes() {
    for (values, expected) in [
        ("1 2.5", "double"),
        ("1 18446744073709551615", "decimal(38, 0)"),
        ("9007199254740993 2.5", "long"),
        ("9007199254740993 2.5 3.5", "double"),
        (r#"1 "n/a""#, "long"),
        (r#""n/a" 1"#, "string"),
        (r#""n/a" 1 2"#, "long"),
    ] {
        let (values, mut table) =
            (Vec::from_iter(values.split(' ').map(|it| format!(r#"{{"n": {it}}}"#))), Table::default());
        (0..values.len() as i64).for_each(|at| {
            drop(table.file(Stretch { from: at, until: at + 1, ..ALL }, &records_of(&values)))
        });
        table.columns = table.columns.retyped(&table.columns);
        assert_eq!(table.types(), format!("n:{expected}"), "{values:?}");
    }
}

fn avro_with(field: &str) -> String {
    format!(r#"{{"type": "record", "name": "R", "fields": [{field}]}}"#)
}

#[test]
fn each_promotion_of_a_schema_keeps_one_column() {
    let decimal =
        |scale| format!(r#"{{"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": {scale}}}"#);
    for (types, values, expected) in [
        ([r#""int""#, r#""double""#], ["1", "2.5"], ["n=1.0", "n=2.5"]),
        ([r#""string""#, r#""bytes""#], [r#""é""#, r#""é""#], ["n=[195, 169]", "n=[233]"]),
        ([&decimal(1), &decimal(2)], ["1.5", "1.25"], ["n=1.50", "n=1.25"]),
        ([r#""long""#, r#"["long", "string"]"#], ["1", r#""a""#], ["n=1", r#"n="a""#]),
    ] {
        let mut table = Table::default();
        let records = [0, 1].map(|at| {
            let encode = table
                .register(Format::Avro, &avro_with(&format!(r#"{{"name": "n", "type": {}}}"#, types[at])));
            encode(&format!(r#"{{"n": {}}}"#, values[at]))
        });
        records.iter().for_each(|record| drop(table.add(&[record])));
        table.retype();
        assert_eq!(table.add(&records), expected);
    }
}

#[test]
fn a_renamed_field_keeps_its_column_and_takes_the_newest_name() {
    let message = |fields: &str| format!(r#"syntax = "proto3"; message M {{ {fields} }}"#);
    let (old, new) =
        (r#"{"name": "amt", "type": "long"}"#, r#"{"name": "amount", "aliases": ["amt"], "type": "long"}"#);
    for (format, schemas) in [
        (Format::Protobuf, [message("int64 amt = 1;"), message("int64 amount = 1;")]),
        (Format::Avro, [avro_with(old), avro_with(new)]),
    ] {
        for order in [[0, 1], [1, 0]] {
            let mut table = Table::default();
            let records = [
                table.register(format, &schemas[0])(r#"{"amt": 1}"#),
                table.register(format, &schemas[1])(r#"{"amount": 2}"#),
            ];
            order.into_iter().for_each(|at| drop(table.add(&[&records[at]])));
            assert_eq!((table.types(), table.columns.last_id), ("amount:long".to_string(), 11));
            assert_eq!(table.add(&records), ["amount=1", "amount=2"]);
        }
    }
    // A new field may take the name that another one has given up.
    let mut table = Table::default();
    let first = table.register(Format::Protobuf, &message("int64 a = 1;"))(r#"{"a": 1}"#);
    let second =
        table.register(Format::Protobuf, &message("string a = 2; int64 b = 1;"))(r#"{"a": "x", "b": 2}"#);
    assert_eq!(table.add(&[first, second]), ["b=1", "b=2 a=x"]);
}

#[test]
fn a_column_that_two_messages_share_keeps_its_name() {
    let mut table = Table::default();
    for fields in ["A { int64 id = 1; }", "B { int64 id = 1; }", "A { int64 a_id = 1; }"] {
        let record =
            table.register(Format::Protobuf, &format!(r#"syntax = "proto3"; message {fields}"#))("{}");
        assert_eq!(table.add(&[record]), ["id=0"]);
    }
}

#[test]
fn a_fraction_without_a_schema_does_not_round_the_ids_of_one() {
    let mut table = Table::default();
    let id = table.register(Format::Avro, &avro_with(r#"{"name": "id", "type": "long"}"#))(
        r#"{"id": 9007199254740993}"#,
    );
    assert_eq!(
        table.add(&[&id[..], br#"{"id": 0.5}"#]),
        ["id=9007199254740993", "error=id: expected long, found 0.5"]
    );
}

#[test]
fn a_table_that_cannot_be_written_again_gives_a_wider_type_a_second_column() {
    let mut table = Table { evolution: Evolution::Split, ..Table::default() };
    table.expect(r#"{"n": 1} -> n=1"#);
    table.expect(
        r#"{"n": 2.5} -> n_2=2.5
        {"n": 3} -> n=3
        {"n": "x"} -> error=n: expected long, found "x""#,
    );
    assert!(table.columns.has_split_since(11) && !table.columns.is_outgrown());
}

#[test]
fn a_subject_decodes_values_without_an_id() {
    let mut table = Table::of(TableSpec { schema_ids: vec![2, 1], ..TableSpec::default() });
    let field = r#"{"name": "n", "type": "long"}"#;
    let old = table.register(Format::Avro, &avro_with(field))(r#"{"n": 1}"#);
    let new =
        table.register(Format::Avro, &avro_with(&format!(r#"{field}, {{"name": "s", "type": "string"}}"#)));
    let new = new(r#"{"n": 2, "s": "a"}"#);
    assert_eq!(
        table.add(&[&old[5..], &new[5..], &old, b""]),
        ["n=1", "n=2 s=a", "n=1", "error=it does not fit schema 2: n: the record is cut short"]
    );
}

#[test]
fn types_are_read_as_they_are_written() {
    let text = r#""a,b"=decimal(9,2),c=long,d.e=date"#;
    assert_eq!(format_types(&parse_types(&text.replace(",c", " , c ")).unwrap()), text);
    for wrong in ["a", "=long", "a=int", "a=long,a=long", "a=decimal(9", "a=long,,b=long"] {
        assert!(parse_types(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn each_fuzzed_value_becomes_a_row() {
    let sample = br#"{"n":-1.20e+3,"x":"12345678901234567","m":"1.5","d":"2026-01-31","t":"11:40","tz":"9999-12-31T23:59:60-23:00","s":"\u00e9","j":[{}]}"#;
    let mut values = Vec::new();
    fuzz(sample, |input| values.push(input.to_vec()));
    for some in values.chunks(100) {
        for (value, row) in some
            .iter()
            .cycle()
            .zip([Table::default(), with_chosen_types()].iter_mut().flat_map(|table| table.add(some)))
        {
            assert!(
                row.contains("error=") || serde_json::from_slice::<serde::de::IgnoredAny>(value).is_ok(),
                "{}",
                value.escape_ascii()
            );
        }
    }
}
