//! Rules of this repository that the compiler does not check: links work, file names are meaningful, and dependencies
//! point down.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// Files below `dir` whose names end with `suffix`. Hidden directories and build outputs are skipped.
fn files_below(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            if !name.starts_with('.') && name != "target" {
                found.extend(files_below(&path, suffix));
            }
        } else if name.ends_with(suffix) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Fails if anything was found, and lists all of it.
fn expect_none(what: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
}

// ---- documents ----

/// The text outside fenced blocks and inline code.
fn prose(markdown: &str) -> String {
    let mut in_fence = false;
    let lines = markdown.lines().filter(|line| {
        let is_fence = line.trim_start().starts_with("```");
        in_fence ^= is_fence;
        !in_fence && !is_fence
    });
    lines.map(|line| line.split('`').step_by(2).collect::<String>() + "\n").collect()
}

/// The targets of `[text](target)`.
fn links(markdown: &str) -> Vec<String> {
    let prose = prose(markdown);
    prose.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(to, _)| to.to_string()).collect()
}

/// The anchors of the headings, as repository hosts generate them.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut in_fence = false;
    let headings = markdown.lines().filter(|line| {
        in_fence ^= line.trim_start().starts_with("```");
        !in_fence && line.starts_with('#')
    });
    headings
        .map(|line| {
            let text = line.trim_start_matches('#').trim().to_lowercase();
            let kept = text.chars().filter(|char| char.is_alphanumeric() || " -_".contains(*char));
            kept.map(|char| if char == ' ' { '-' } else { char }).collect()
        })
        .collect()
}

fn is_elsewhere(link: &str) -> bool {
    link.starts_with("http://") || link.starts_with("https://")
}

#[test]
fn links_point_to_files_and_headings() {
    let root = root();
    let mut broken = Vec::new();
    for document in files_below(&root, ".md") {
        let text = read(&document);
        for link in links(&text).into_iter().filter(|link| !is_elsewhere(link)) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = match file {
                "" => document.clone(),
                _ => document.parent().unwrap().join(file),
            };
            let is_there = target.exists() && (anchor.is_empty() || anchors(&read(&target)).contains(anchor));
            if !is_there {
                broken.push(format!("{}: {link}", document.strip_prefix(&root).unwrap().display()));
            }
        }
    }
    expect_none("broken links", broken);
}

#[test]
fn every_document_is_linked_from_the_front() {
    let root = root();
    let linked: BTreeSet<PathBuf> = ["README.md", "ARCHITECTURE.md"]
        .iter()
        .flat_map(|front| links(&read(&root.join(front))))
        .filter_map(|link| root.join(link.split('#').next().unwrap()).canonicalize().ok())
        .collect();
    let unlinked = files_below(&root.join("docs"), ".md")
        .into_iter()
        .filter(|document| !linked.contains(document))
        .map(|document| document.strip_prefix(&root).unwrap().display().to_string())
        .collect();
    expect_none("documents that neither README.md nor ARCHITECTURE.md names", unlinked);
}

#[test]
fn design_documents_are_numbered_once() {
    let mut by_number = BTreeMap::<String, Vec<String>>::new();
    let mut wrong = Vec::new();
    for document in files_below(&root().join("docs/design"), ".md") {
        let name = document.file_name().unwrap().to_string_lossy().into_owned();
        match name.split_once('-') {
            Some((number, _)) if number.len() == 4 && number.bytes().all(|byte| byte.is_ascii_digit()) => {
                if !read(&document).starts_with(&format!("# {number}: ")) {
                    wrong.push(format!("{name} does not begin with `# {number}: `"));
                }
                by_number.entry(number.to_string()).or_default().push(name);
            }
            _ => wrong.push(format!("{name} is not named NNNN-title.md")),
        }
    }
    wrong.extend(
        by_number.values().filter(|names| names.len() > 1).map(|names| format!("one number: {names:?}")),
    );
    expect_none("design documents", wrong);
}

#[test]
fn the_program_on_the_rust_page_is_the_example() {
    let page = read(&root().join("docs/rust.md"));
    let (_, rest) = page.split_once("```rust\n").expect("docs/rust.md shows a program");
    let (program, _) = rest.split_once("```").unwrap();
    let example = read(&root().join("crates/lsfs/examples/event_log.rs"));
    assert!(example.ends_with(program), "docs/rust.md and crates/lsfs/examples/event_log.rs differ");
}

/// The words that begin with a digit, such as `2,700` and `2.5x`, but not `p99` or `x86-64`.
fn figures(text: &str) -> BTreeSet<&str> {
    text.split(|letter: char| !letter.is_alphanumeric() && !",.-".contains(letter))
        .map(|word| word.trim_end_matches([',', '.']))
        .filter(|word| word.starts_with(|letter: char| letter.is_ascii_digit()))
        .collect()
}

/// The section whose second-level heading has this anchor.
fn section<'a>(markdown: &'a str, anchor: &str) -> &'a str {
    markdown
        .split("\n## ")
        .find(|text| anchors(&format!("## {text}")).contains(anchor))
        .unwrap_or_else(|| panic!("there is no section #{anchor}"))
}

#[test]
fn readme_figures_match_the_performance_page() {
    let readme = read(&root().join("README.md"));
    let performance = read(&root().join("docs/performance.md"));
    let speed = section(&readme, "speed");
    assert!(!figures(speed).is_empty(), "README.md has no headline figures");
    let mut unsupported = Vec::new();
    for line in section(&readme, "limits").lines().chain(speed.lines()) {
        let measured: BTreeSet<&str> = links(line)
            .iter()
            .filter_map(|link| link.strip_prefix("docs/performance.md#"))
            .flat_map(|anchor| figures(section(&performance, anchor)))
            .collect();
        unsupported.extend(figures(line).difference(&measured).map(|figure| format!("{figure} in {line}")));
    }
    expect_none("figures missing from the section of docs/performance.md that their line links", unsupported);
}

#[test]
fn every_alert_links_to_a_runbook() {
    let rules = read(&root().join("deploy/prometheus/alerts.yml"));
    let runbooks = anchors(&read(&root().join("docs/runbooks.md")));
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(!alerts.is_empty(), "deploy/prometheus/alerts.yml has no alerts");
    let has_runbook = |alert: &str| {
        alert
            .lines()
            .filter_map(|line| line.trim().strip_prefix("runbook: docs/runbooks.md#"))
            .any(|anchor| runbooks.contains(anchor))
    };
    let unlinked = alerts.into_iter().filter(|alert| !has_runbook(alert)).map(str::to_string).collect();
    expect_none("alerts without a runbook", unlinked);
}

// ---- sources ----

#[test]
fn no_file_has_a_meaningless_name() {
    let found = files_below(&root(), ".rs")
        .into_iter()
        .filter(|path| {
            ["utils", "util", "common", "helpers", "helper", "misc", "types"].iter().any(|name| {
                path.components()
                    .any(|part| part.as_os_str().to_string_lossy().trim_end_matches(".rs") == *name)
            })
        })
        .map(|path| path.display().to_string())
        .collect();
    expect_none("files or folders with meaningless names", found);
}

/// The crates of the workspace that each crate may depend on. Add new crates here.
const EDGES: [(&str, &[&str]); 26] = [
    ("console", &[]),
    ("console-tests", &[]),
    ("kvs", &["lsfs", "lsfs-terminal"]),
    ("kvs-alias", &["kvs"]),
    ("lsfs", &["lsfs-io"]),
    (
        "lsfs-cli",
        &[
            "console",
            "kvs",
            "lsfs",
            "lsfs-log",
            "lsfs-raft",
            "lsfs-terminal",
            "lsfs-tools",
            "proglog",
            "seekfs",
            "seekfs-server",
        ],
    ),
    ("lsfs-io", &[]),
    ("lsfs-log", &["lsfs"]),
    ("lsfs-openraft", &["lsfs-raft"]),
    ("lsfs-proof", &["lsfs"]),
    ("lsfs-python", &["kvs", "lsfs", "lsfs-raft", "lsfs-tools"]),
    ("lsfs-raft", &["lsfs"]),
    ("lsfs-terminal", &["lsfs-io"]),
    (
        "lsfs-tools",
        &[
            "kvs",
            "lsfs",
            "lsfs-log",
            "lsfs-raft",
            "lsfs-terminal",
            "proglog-node",
            "proglog-partition",
            "proglog-replication",
        ],
    ),
    (
        "proglog",
        &[
            "lsfs",
            "lsfs-log",
            "lsfs-raft",
            "lsfs-terminal",
            "proglog-kafka",
            "proglog-node",
            "proglog-partition",
            "proglog-replication",
            "proglog-schema",
            "proglog-server",
            "proglog-wire",
            "seekfs",
        ],
    ),
    ("proglog-kafka", &["proglog-wire"]),
    (
        "proglog-node",
        &[
            "lsfs",
            "lsfs-raft",
            "proglog-partition",
            "proglog-replication",
            "proglog-schema",
            "proglog-table",
            "proglog-wire",
            "seekfs",
        ],
    ),
    ("proglog-partition", &["lsfs", "lsfs-raft", "proglog-replication", "proglog-wire", "seekfs"]),
    ("proglog-replication", &["lsfs", "lsfs-raft", "proglog-wire", "seekfs"]),
    ("proglog-schema", &[]),
    (
        "proglog-server",
        &[
            "console",
            "lsfs",
            "lsfs-terminal",
            "proglog-kafka",
            "proglog-node",
            "proglog-partition",
            "proglog-replication",
            "proglog-schema",
            "proglog-wire",
            "seekfs",
        ],
    ),
    ("proglog-table", &["proglog-schema", "proglog-wire"]),
    ("proglog-wire", &[]),
    ("seekfs", &["lsfs"]),
    ("seekfs-server", &["console", "lsfs", "lsfs-terminal", "seekfs"]),
    ("xtask", &[]),
];

#[test]
fn tests_start_processes_that_end_with_them() {
    let is_test = |path: &PathBuf| path.strip_prefix(root()).unwrap().iter().any(|part| part == "tests");
    let call = ["Command", "new("].join("::");
    let tests = files_below(&root().join("crates"), ".rs").into_iter().filter(is_test);
    let found = tests.filter(|path| read(path).contains(&call)).map(|path| path.display().to_string());
    expect_none("tests that do not start their processes with lsfs_proof::command", found.collect());
}

#[test]
fn crates_depend_downwards() {
    let crates = root().join("crates");
    let names: BTreeSet<String> = fs::read_dir(&crates)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
        .filter(|name| crates.join(name).join("Cargo.toml").exists())
        .collect();
    let mut wrong = Vec::new();
    for name in &names {
        let Some((_, allowed)) = EDGES.iter().find(|(of, _)| of == name) else {
            wrong.push(format!("{name} is not in EDGES"));
            continue;
        };
        for dependency in dependencies(&read(&crates.join(name).join("Cargo.toml"))) {
            if names.contains(&dependency) && !allowed.contains(&dependency.as_str()) {
                wrong.push(format!("{name} depends on {dependency}"));
            }
        }
    }
    expect_none("dependencies", wrong);
}

/// The files that one imports by `use super::` or `use crate::`, but for the modules that it is a part of.
fn imports(source: &Path, file: &Path) -> Vec<PathBuf> {
    let own = if file.ends_with("mod.rs") { file.parent().unwrap().into() } else { file.with_extension("") };
    let file_of = |module: &Path| {
        [module.with_extension("rs"), module.join("mod.rs")].into_iter().find(|file| file.exists())
    };
    let import = |line: &str| {
        let mut module = own.clone();
        for name in line.strip_prefix("use ")?.trim_end_matches(';').split("::") {
            module = match name {
                "crate" => source.to_path_buf(),
                "super" => module.parent()?.to_path_buf(),
                _ if file_of(&module.join(name)).is_some() => module.join(name),
                _ => break,
            };
        }
        file_of(&module).filter(|_| !own.starts_with(&module))
    };
    read(file).lines().filter_map(import).collect()
}

#[test]
fn files_of_the_log_server_import_each_other_in_no_circle() {
    let mut left = BTreeMap::new();
    for (name, _) in EDGES.iter().filter(|(name, _)| name.starts_with("proglog")) {
        let source = root().join("crates").join(name).join("src");
        left.extend(
            files_below(&source, ".rs").into_iter().map(|file| (file.clone(), imports(&source, &file))),
        );
    }
    assert!(left.values().flatten().count() > left.len(), "imports are found");
    // A file in a circle imports one of it, and is imported by one.
    let mut count = 0;
    while std::mem::replace(&mut count, left.len()) != left.len() {
        let (files, imported): (BTreeSet<_>, BTreeSet<_>) =
            (left.keys().cloned().collect(), left.values().flatten().cloned().collect());
        left.retain(|file, imports| imported.contains(file) && imports.iter().any(|one| files.contains(one)));
    }
    expect_none("files in circles", left.keys().map(|file| file.display().to_string()).collect());
}

/// The names in `[dependencies]` and `[build-dependencies]` of a manifest.
fn dependencies(manifest: &str) -> Vec<String> {
    let mut section = "";
    let mut names = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
            if let Some(name) = section.strip_prefix("dependencies.") {
                names.push(name.to_string());
            }
        } else if matches!(section, "dependencies" | "build-dependencies")
            && let Some((key, _)) = line.split_once(['.', ' ', '='])
            && !key.is_empty()
            && !key.starts_with('#')
        {
            names.push(key.to_string());
        }
    }
    names
}
