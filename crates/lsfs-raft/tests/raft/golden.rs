//! A log with overrides, as 0.1 left it after a kill, is read and written to by today's code, for ever.
//!
//! `tests/golden/0.1/` is never written again (docs/format.md, "Golden directories"). Its entries 1 to 9 were appended in
//! term 1. Then 3 was replaced twice, 6 and 8 were replaced in term 2, all from 7 on were deleted, and 7 and 8 were appended in
//! term 3. So it has an override of an override, one with another term, and one that a cut has voided.

use std::path::Path;

use lsfs::io::SimDisk;
use lsfs_proof::{files_below, sim_env};
use lsfs_raft::{NewEntry, RaftLog};

use crate::support::small_options;

const DIR: &str = "/log";

/// Index, term, leader and command of each entry.
fn listing(log: &RaftLog) -> Vec<String> {
    assert_eq!(log.check().unwrap(), []);
    let entries = log.read_range(1..log.next_index().unwrap()).unwrap().into_iter();
    entries
        .map(|it| format!("{} {} {} {}", it.index, it.term, it.leader, it.command.escape_ascii()))
        .collect()
}

#[test]
fn overrides_of_0_1_are_read_and_written() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/0.1/overrides");
    let disk = SimDisk::new(1);
    for (path, bytes) in files_below(&golden) {
        disk.put(&Path::new(DIR).join(path.strip_prefix(&golden).unwrap()), &bytes).unwrap();
    }
    let open = |seed| RaftLog::open_in(sim_env(&disk, seed), DIR, small_options(1)).unwrap();
    let mut expected = vec![
        "1 1 7 first 1",
        "2 1 7 first 2",
        "3 1 7 replaced again",
        "4 1 7 first 4",
        "5 1 7 first 5",
        "6 2 8 replaced",
        "7 3 9 after the cut",
        "8 3 9 after the cut",
    ];
    let log = open(1);
    assert_eq!(listing(&log), expected);
    assert_eq!((log.term().unwrap(), log.voted_for().unwrap()), (3, Some(9)));

    log.replace(4, &NewEntry::command(1, 7, b"replaced later")).unwrap();
    log.append(&NewEntry::command(3, 9, b"appended later")).unwrap();
    expected[3] = "4 1 7 replaced later";
    expected.push("9 3 9 appended later");
    log.stop().unwrap();
    assert_eq!(listing(&open(2)), expected);
}
