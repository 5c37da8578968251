//! The worked examples of docs/format.md are what this crate writes and reads, byte for byte.
//!
//! An example is a fenced block after a comment `<!-- kvs example: NAME -->`, written as those of the engine.

use std::collections::BTreeMap;

use lsfs_proof::format_examples;

use crate::command::{Action, Command, encode_moved, encode_remove, encode_set};
use crate::hint::HashedPlace;
use crate::index::IndexRoot;
use crate::index::examples::{directory_image, header_image, page_image};
use crate::log::LogPlace;
use crate::root::{Root, RootSegment};
use crate::runs;

fn root() -> Root {
    Root {
        index: IndexRoot {
            file_id: 0x1122_3344_5566_7788,
            hash_seed: 7,
            depth: 1,
            generation: 4,
            directory: vec![6],
        },
        log_end: LogPlace::new(3, 8192),
        keys: 2,
        segments: vec![RootSegment { slot: 2, number: 3, stale_bytes: 100, remove_bytes: 0, removes: 0 }],
        lost: vec![HashedPlace::from_numbers([0x20_0001, 3, 4096])],
    }
}

/// What the code makes of the values that the document names.
fn written() -> BTreeMap<&'static str, Vec<u8>> {
    let remove = encode_remove(b"key");
    let body = remove.body();
    let command = Command::decode(remove.kind, &body).unwrap();
    BTreeMap::from([
        ("set", encode_set(b"key", b"value", lsfs::codec::Compression::None).body()),
        ("moved_remove", encode_moved(remove.kind, &body, &command, 3).body()),
        ("index_header", header_image()),
        ("index_page", page_image()),
        ("index_directory", directory_image()),
        ("root", root().encode()),
        ("hint", crate::hint::examples::encoded(&crate::hint::examples::hint(), 0x1122_3344_5566_7788)),
        ("run_header", runs::examples::header_image()),
        ("run_block", runs::examples::block_image()),
    ])
}

#[test]
fn every_example_is_what_the_code_writes() {
    let (written, examples) = (written(), format_examples("kvs example"));
    for (name, bytes) in &written {
        assert_eq!(examples.get(*name).map(Vec::as_slice), Some(&bytes[..]), "example {name}: {bytes:02x?}");
    }
    assert_eq!(written.len(), examples.len(), "every example is checked: {:?}", examples.keys());
}

#[test]
fn commands_and_root_are_read_back() {
    let examples = format_examples("kvs example");
    assert_eq!(Root::decode(&examples["root"]), Ok(root()));
    let set = Command::decode(0x81, &examples["set"]).unwrap();
    assert!(set.key == b"key" && matches!(set.action, Action::Set(value) if value.stored == b"value"));
    let remove = Command::decode(0x92, &examples["moved_remove"]).unwrap();
    assert_eq!(remove.action, Action::Remove { born: Some(3) });
}
