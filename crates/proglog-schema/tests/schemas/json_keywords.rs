//! Patterns, `unevaluated*` and `$dynamicRef` of JSON Schema.

use proglog_schema::Format::Json;
use serde_json::json;

use crate::records::encode;
use crate::{assert_fails, schema};

fn match_pattern(pattern: &str, text: &str) -> Result<Vec<u8>, String> {
    encode(Json, &json!({"pattern": pattern}).to_string(), &json!(text).to_string(), false)
}

#[track_caller]
fn assert_verdicts(text: &str, valid: &[&str], invalid: &[&str]) {
    valid.iter().for_each(|json| assert_eq!(encode(Json, text, json, false).err(), None, "{json}"));
    invalid.iter().for_each(|json| assert!(encode(Json, text, json, false).is_err(), "{json}"));
}

#[test]
fn patterns_are_those_of_javascript() {
    let long = "é".repeat(4000);
    for (pattern, matching, other) in [
        ("^.{1,255}$", "Köln", "a\rb"),
        ("^.{1,4000}$", &long, &(long.clone() + "a")),
        (r"^\p{L}{2,300}$", "Köln", "K1"),
        ("^(?!/).+$", "a/b", "/a"),
        (r"(?<=\$)\d+", "$5", "5"),
        (r"^(?<quote>['x]).*\k<quote>\1$", "'a''", "'ax'"),
        (r"^[\w-.]+$", "a-b.c", "é"),
        (r"^\D\W\S$", "٣é.", "1é."),
        (r"^\s$", "\u{feff}", "\u{85}"),
        (r"\bcat\b", "écat", "cats"),
        (r"^[^]$", "\n", ""),
        (r"^a[]?$", "a", "a]"),
        (r"^[[&&~~]+$", "[&~", "a"),
        (r"^\/\<a{,2}}\cJ$", "/<a{,2}}\n", "/<aa}\n"),
        (r"^\ud83d\ude00[\u0000-\ud800]$", "😀a", "😀😀"),
        ("^a$", "a", "a\n"),
        (r"^(x)?\d\1$", "1", "x1"),
        (r"\bEND\b", &("a".repeat(70_000) + " END"), "ENDS"),
        (r"(?!x)\bcat\B", "écats", "cat"),
        ("(?is)^a.b$", "A\nb", "ab"),
        ("(?i)^[[:alpha:]]$", "A", "1"),
    ] {
        assert_eq!(match_pattern(pattern, matching).err(), None, "{pattern}");
        assert_fails(match_pattern(pattern, other), "does not match");
    }
}

#[test]
fn a_pattern_takes_bounded_work() {
    assert_fails(match_pattern(r"^((?=a)a+)+\1b$", &"a".repeat(100)), "steps");
    assert_fails(match_pattern(&r"(?=\p{L})".repeat(5_000), "a"), "steps");
    assert_fails(match_pattern("^((?=a)){99999999999}a", "a"), "too large");
    assert_fails(match_pattern("^(?:(?=.*z)a)*z$", &("a".repeat(200_000) + "z")), "steps");
    assert_fails(match_pattern("^(a+)+b$", &"a".repeat(100)), "does not match");
}

#[test]
fn patterns_count_in_comparisons() {
    let reader = schema(Json, r#"{"pattern":"^(?!/).{1,255}$"}"#);
    assert_eq!(reader.reads(&schema(Json, r#"{"enum":["a/b"]}"#)), Ok(()));
    assert_fails(reader.reads(&schema(Json, r#"{"enum":["/a"]}"#)), "does not match");
}

#[test]
fn unevaluated_members_are_those_that_no_fitting_subschema_has_seen() {
    assert_verdicts(
        r#"{"allOf":[{"properties":{"a":true}}],"anyOf":[true,{"properties":{"b":{"const":1}}}],"not":{"properties":{"n":false},"required":["n"]},
        "if":{"required":["c"],"properties":{"c":true}},"then":{"properties":{"d":true}},"unevaluatedProperties":false}"#,
        &[r#"{"a":1,"b":1}"#, r#"{"c":1,"d":1}"#],
        &[r#"{"b":2}"#, r#"{"d":1}"#, r#"{"n":1}"#],
    );
    assert_verdicts(
        r#"{"allOf":[{"prefixItems":[true]}],"contains":{"const":"x"},"unevaluatedItems":{"type":"integer"}}"#,
        &[r#"[null,"x",1]"#],
        &[r#"[null,"x","y"]"#],
    );
    assert_verdicts(
        r#"{"allOf":[{"properties":{"a":true}},{"allOf":[true],"unevaluatedProperties":false}]}"#,
        &["{}"],
        &[r#"{"a":1}"#],
    );
}

#[test]
fn a_dynamic_reference_leads_to_the_outermost_anchor() {
    let list = |item: &str| {
        format!(
            r##"{{"$schema":"https://json-schema.org/draft/2020-12/schema","$id":"urn:typed","$ref":"urn:list","$defs":{{
            "item":{{"$dynamicAnchor":"item","type":{item}}},
            "list":{{"$id":"urn:list","items":{{"$dynamicRef":"#item"}},"$defs":{{"any":{{"$dynamicAnchor":"item"}}}}}}}}}}"##
        )
    };
    assert_verdicts(&list(r#""string""#), &[r#"["a"]"#], &["[1]"]);
    let [narrow, wide] = [r#""string""#, r#"["string","null"]"#].map(|item| schema(Json, &list(item)));
    assert_eq!(wide.reads(&narrow), Ok(()));
    assert_eq!(schema(Json, &list(r#""string""#).replace("urn:typed", "urn:a")).reads(&narrow), Ok(()));
    assert_fails(narrow.reads(&wide), "null cannot be read as string");
    assert_verdicts(
        r##"{"$schema":"https://json-schema.org/draft/2019-09/schema","$id":"urn:strict","$recursiveAnchor":true,"$ref":"urn:tree",
        "unevaluatedProperties":false,"$defs":{"tree":{"$id":"urn:tree","$recursiveAnchor":true,"properties":{"next":{"$recursiveRef":"#"}}}}}"##,
        &[r#"{"next":{"next":{}}}"#],
        &[r#"{"next":{"other":1}}"#],
    );
}
