//! Metadata, rules, GUIDs, contexts, and how records name their schemas.

use proglog_schema::{Contract, Framed, Guid, RecordPart, Reference, SchemaId, qualify};

use crate::assert_fails;

fn contract(json: &str) -> Contract {
    serde_json::from_str(json).unwrap()
}

#[test]
fn a_guid_is_the_md5_of_text_references_metadata_and_rules() {
    let parts = contract(
        r#"{"metadata":{"tags":{"f":["PII"]},"properties":{"k":7},"sensitive":["k"]},
        "ruleSet":{"domainRules":[{"name":"r","type":"CEL","expr":"e","disabled":true}]}}"#,
    );
    let reference = Reference { name: "N".to_string(), subject: "s".to_string(), version: 2 };
    assert_eq!(
        Guid::of(r#""int""#, &[reference], &parts).to_string(),
        "8ae9da88-1af7-eeec-f25c-81acbe8c4631"
    );
}

#[test]
fn only_rules_that_run_on_a_write_stop_one() {
    let with = |rule: &str| {
        contract(&format!(r#"{{"ruleSet":{{"encodingRules":[{{"name":"mask","type":"T",{rule}}}]}}}}"#))
    };
    for idle in [r#""mode":"READ""#, r#""disabled":true"#] {
        assert_eq!(with(idle).check_no_write_rules(), Ok(()));
    }
    for running in [r#""mode":"WRITE""#, r#""mode":null"#] {
        assert_fails(with(running).check_no_write_rules(), "(mask)");
    }
    assert!(serde_json::to_string(&with(r#""later":[1]"#)).unwrap().contains(r#""later":[1]"#));
}

#[test]
fn a_subject_is_in_the_context_of_its_parent_unless_it_names_one() {
    for (parent, subject, full) in [
        (":.a:s", "t", ":.a:t"),
        (":.a:s", ":.b:t", ":.b:t"),
        (":.a:s", ":.:t", "t"),
        ("s", ":.b", ":.b:"),
        ("s", ":.", ""),
        ("a:b", "c:d", "c:d"),
    ] {
        assert_eq!(qualify(parent, subject), full);
    }
}

#[test]
fn a_header_comes_before_the_first_bytes() {
    let guid = [[1].as_slice(), &[0; 15], &[9]].concat();
    let schema_of = |part, header: &[u8]| {
        Framed::of(part, b"\0\0\0\0\x07", [(&b"__value_schema_id"[..], Some(header))]).unwrap().schema
    };
    assert_eq!(schema_of(RecordPart::Value, &guid), SchemaId::Guid(Guid(9)));
    assert_eq!(schema_of(RecordPart::Value, b"\0\0\0\0\x08"), SchemaId::Id(8));
    assert_eq!(schema_of(RecordPart::Value, &guid[..16]), SchemaId::Id(7));
    assert_eq!(schema_of(RecordPart::Key, &guid), SchemaId::Id(7));
}
