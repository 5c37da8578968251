//! Files shown byte for byte.

use std::fs;

use crate::damage::flip_bit;
use crate::lsfs;
use crate::support::{Scratch, record};

#[test]
fn a_segment_is_shown_field_by_field() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"hello", b"world"]);
    let segment = dir.join("00000000000000000000.seg");
    let all = lsfs!("dump", &segment).run().expect(0).quietly();
    for part in [
        "file header, 80 bytes",
        "checksum ok",
        "magic: \"LSFSfile\"",
        "\"hello\"",
        "record 1, the record ends here",
        "free",
    ] {
        assert!(all.text().contains(part), "{part:?} is not in\n{}", all.text());
    }
    let block = lsfs!("dump", "--block", "1", &segment).run().expect(0);
    assert!(block.text().contains("block 1: header") && !block.text().contains("LSFSfile"));
    for line in lsfs!("dump", "--json", &segment).run().expect(0).text().lines() {
        let part: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(part["position"].is_u64() && part["fields"].is_array(), "{part}");
    }
    flip_bit(&segment, 4096 + 70);
    lsfs!("dump", "--block", "1", &segment).run().expect(0).prints(&["damaged: slice checksum: stored"]);
    for name in ["manifest.a", "live", "lock"] {
        lsfs!("dump", &dir.join(name)).run().expect(0);
    }
}

#[test]
fn anything_else_is_shown_or_refused() {
    let (scratch, file) = Scratch::with_path("notes.txt");
    fs::write(&file, "notes").unwrap();
    lsfs!("dump", &file).run().expect(0).prints(&["\"notes\""]);
    lsfs!("dump").run().expect(2);
    lsfs!("dump", &scratch.path("")).run().expect(3).says(&["is a directory"]);
    lsfs!("dump", &scratch.path("missing")).run().expect(3).says(&["missing"]);
    let dir = scratch.path("stream");
    record(&dir, &[b"one"]);
    lsfs!("dump", "--block", "9999", &dir.join("00000000000000000000.seg")).run().expect(2).says(&["below"]);
}

/// Offset, bytes and name of each row of the first table after a heading; rows without a fixed place are left out.
fn rows(document: &str, heading: &str) -> Vec<(usize, usize, String)> {
    let (_, rest) = document.split_once(&format!("\n{heading}")).unwrap_or_else(|| panic!("no {heading:?}"));
    let lines = rest.lines().skip_while(|line| !line.starts_with("| offset")).skip(2);
    let rows = lines.take_while(|line| line.starts_with('|')).filter_map(|line| {
        let mut cells = line.split('|').map(str::trim).skip(1);
        let (offset, bytes, name) = (cells.next()?, cells.next()?, cells.next()?);
        Some((offset.parse().ok()?, bytes.parse().ok()?, name.to_string()))
    });
    rows.collect()
}

#[test]
fn the_tables_of_stores_and_raft_logs_are_those_of_the_document() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/format.md");
    let document = fs::read_to_string(path).unwrap();
    for layout in kvs::LAYOUTS.iter().chain(&lsfs_raft::LAYOUTS) {
        let fields: Vec<_> =
            layout.fields.iter().map(|field| (field.offset, field.bytes, field.name.to_string())).collect();
        assert_eq!(fields, rows(&document, layout.heading), "{}", layout.heading);
    }
}
