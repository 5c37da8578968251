//! Compares docs/reference.md, and the tables that it leads to, with the code.
//!
//! Commands and flags come from their definitions. Routes, other variables and files have no list that a program could ask for, so
//! they are looked for in the text of the sources: a name that is put together at run time is not seen.

mod commands;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use crate::command_line;
use crate::products::PRODUCTS;

type Names = BTreeSet<String>;

/// All after this line of the page is generated.
const MARK: &str = "<!-- The rest is generated: LSFS_WRITE_REFERENCE=1 cargo test --bin lsfs reference -->\n";
/// Folders and files with code that no user runs.
const NOT_SHIPPED: [&str; 9] =
    ["lsfs-proof", "xtask", "reference", "sim", "replica/model", "tests", "tests.rs", "fuzz.rs", "examples"];

/// The code of all crates, without tests and lines of comment.
static CODE: LazyLock<String> = LazyLock::new(|| code_in(&root().join("crates")));

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn code_in(path: &Path) -> String {
    if NOT_SHIPPED.iter().any(|name| path.ends_with(name)) {
        String::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().map(|entry| code_in(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        lines.filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect()
    } else {
        String::new()
    }
}

fn page(name: &str) -> String {
    fs::read_to_string(root().join("docs").join(name)).unwrap()
}

fn section(name: &str, heading: &str) -> String {
    let text = page(name);
    let found = text.split("\n## ").find(|section| section.lines().next() == Some(heading));
    found.unwrap_or_else(|| panic!("docs/{name} lacks the heading {heading:?}")).to_string()
}

/// What the group of a pattern matches. A pattern that finds nothing is out of date.
#[track_caller]
fn find(pattern: &str, text: &str) -> Names {
    let names: Names =
        Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_string()).collect();
    assert!(!names.is_empty(), "nothing matches {pattern}");
    names
}

/// The first column of all tables.
fn first_cells(text: &str) -> String {
    Vec::from_iter(find(r"(?m)^\|([^|]*)\|", text)).join("\n")
}

#[track_caller]
fn expect_same(documented: &Names, in_code: &Names) {
    let (lacking, stale) = (in_code - documented, documented - in_code);
    assert!(
        lacking.is_empty() && stale.is_empty(),
        "not documented: {lacking:?}; not in the code: {stale:?}"
    );
}

fn generated() -> String {
    let products: Vec<_> = PRODUCTS.iter().map(|product| (product.command)()).collect();
    commands::tables(&command_line::command(), &products)
}

#[test]
fn commands_and_flags_are_those_of_the_definitions() {
    let (text, tables) = (page("reference.md"), generated());
    let (written, listed) = text.split_once(MARK).expect("the page says where its generated part begins");
    if std::env::var_os("LSFS_WRITE_REFERENCE").is_some() {
        // The other tests are reading the page.
        let new = root().join("docs/reference.md.new");
        fs::write(&new, [written, MARK, &tables].concat()).unwrap();
        fs::rename(new, root().join("docs/reference.md")).unwrap();
    } else {
        let first = listed.lines().zip(tables.lines()).find(|(listed, defined)| listed != defined);
        assert!(listed == tables, "docs/reference.md is out of date: {first:#?}\n{MARK}");
    }
}

#[test]
fn variables_without_a_flag_are_listed() {
    // These attributes name words in JSON. The same word counts in any other place.
    let code = CODE
        .replace(r#"#[serde(rename_all = "SCREAMING_SNAKE_CASE")]"#, "")
        .replace(r#"#[serde(rename = "READONLY_OVERRIDE")]"#, "");
    let in_code = &find(r#""([A-Z]+_[A-Z0-9_]+)""#, &code) | &find(r#"env::var(?:_os)?\("(\w+)""#, &code);
    let of_build = find(r#"env!\("(\w+)""#, &CODE);
    let of_flags = find(r"` \(`([A-Z0-9_]+)`\)", &generated());
    let documented = find(r"`(\w+)`", &first_cells(&section("reference.md", "Variables without a flag")));
    expect_same(&documented, &(&(&in_code - &of_build) - &of_flags));
}

#[test]
fn routes_are_listed() {
    let parameter = Regex::new(r"\{[^}]*\}|[A-Z]+").unwrap();
    let plain =
        |paths: Names| paths.iter().map(|path| parameter.replace_all(path, "*").into_owned()).collect();
    let tables = first_cells(&page("http.md"));
    let documented = find(r"`(?:[A-Z]+ )?(/[^`?]*)[^`]*`", &tables);
    expect_same(&plain(documented), &plain(find(r#"\.route\(\s*"([^"]+)""#, &CODE)));
}

#[test]
fn ports_are_listed() {
    let mut in_code = find(r#""127\.0\.0\.1:([1-9]\d*)""#, &CODE);
    in_code.insert(lsfs_terminal::node::PORT.to_string());
    expect_same(&find(r"(\d+)", &first_cells(&section("reference.md", "Ports"))), &in_code);
}

#[test]
fn metrics_of_seekfs_are_listed() {
    let documented = find(r"`seekfs_(\w+)`", &first_cells(&section("reference.md", "Metrics of seekfs")));
    let code = code_in(&root().join("crates/seekfs/src/stats.rs"));
    expect_same(&documented, &find(r#"\(\s*"(\w+)",\s*"[^"]+",\s*\w"#, &code));
}

#[test]
fn exit_codes_are_listed() {
    let mut in_code = find(r": u8 = (\d+);", &code_in(&root().join("crates/lsfs-terminal/src/exit.rs")));
    in_code.insert("0".to_string());
    expect_same(&find(r"(\d+)", &first_cells(&section("operations.md", "Exit codes"))), &in_code);
}

#[test]
fn files_that_constants_name_are_documented() {
    let text = page("format.md") + &section("reference.md", "Files");
    let documented = Vec::from_iter(find(r"`([^`\n]+)`", &text)).join(" ");
    let constant = r#"const (?:\w*_)?(?:NAME|NAME_PREFIX|DIR|FILE|EXTENSION|LOCK): &str = "([^"]+)""#;
    let words = |text: &str| find(r"([a-z]+(?:-[a-z]+)*)", text);
    let lacking = &words(&Vec::from_iter(find(constant, &CODE)).join(" ")) - &words(&documented);
    assert!(lacking.is_empty(), "not documented: {lacking:?}");
}
