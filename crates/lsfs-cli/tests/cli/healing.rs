//! What an operator sees and does when records are lost.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use crate::backup::{at, numbers, start};
use crate::lsfs;
use crate::support::{Running, Scratch, copy_files, files_with, wait_until};
use crate::up::{get, stop};

/// Writes each number as a record of 1,000 bytes.
fn produce(address: &str, numbers: std::ops::Range<u64>) {
    let lines: String = numbers.map(|number| format!("{number:<1000}\n")).collect();
    at(address, "produce orders").input(lines.as_bytes()).expect(0);
}

fn kill(mut running: Running) {
    running.signal(Signal::KILL);
    running.wait();
}

fn until_ready(address: &str) {
    wait_until("every partition works", || get(address, "/readyz?scope=cluster").ends_with("ok\n"));
}

/// Returns the directory of the partition.
fn zero_the_end_of_60(data: &Path) -> PathBuf {
    let partition = leave_the_end_of_60_to_the_journal(data);
    fs::remove_dir_all(data.join("journal")).unwrap();
    partition
}

/// So a power failure can leave a node.
fn leave_the_end_of_60_to_the_journal(data: &Path) -> PathBuf {
    let (running, address) = start(data);
    (0..3).for_each(|round| produce(&address, 20 * round..20 * round + 20));
    kill(running);
    let partition = data.join("topics/orders-1/0");
    zero_the_end(&partition);
    partition
}

fn zero_the_end(partition: &Path) {
    let segment = &files_with(&partition.join("entries"), "seg")[0];
    let mut bytes = fs::read(segment).unwrap();
    bytes[32 << 10..].fill(0);
    fs::write(segment, bytes).unwrap();
}

/// Makes a node with 60 records and without the pages of its promises, and returns the directory of the partition.
fn with_only_saved_promises(data: &Path) -> PathBuf {
    let (running, address) = start(data);
    (0..3).for_each(|round| produce(&address, 20 * round..20 * round + 20));
    stop(running);
    files_with(&data.join("promises"), "page").iter().for_each(|page| fs::remove_file(page).unwrap());
    data.join("topics/orders-1/0")
}

#[test]
fn every_way_into_a_node_replays_its_journal() {
    for way in ["start", "repair", "repair of the partition", "rescue"] {
        let (_scratch, data) = Scratch::with_path("data");
        let partition = leave_the_end_of_60_to_the_journal(&data);
        lsfs!("verify", &data).run().expect(4).prints(&["lacks writes that the node's journal has"]);
        lsfs!("backup", &data, &data.with_file_name("copy")).run().expect(3).says(&["lsfs repair"]);
        match way {
            "start" => {}
            "rescue" => drop(lsfs!("cluster", "rescue", &data, "--yes").run().expect(0)),
            _ => {
                lsfs!("repair", if way == "repair" { &data } else { &partition }, "--yes").run().expect(0);
                lsfs!("verify", &data).run().expect(0);
            }
        }
        let (running, address) = start(&data);
        until_ready(&address);
        assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..60), "{way}");
        at(&address, "cluster losses").run().expect(0);
        stop(running);
    }
}

#[test]
fn a_repair_that_only_replays_the_journal_reports_the_damage_that_remains() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    produce(&address, 0..20);
    stop(running);
    let (running, address) = start(&data);
    (1..3).for_each(|round| produce(&address, 20 * round..20 * round + 20));
    kill(running);
    let partition = data.join("topics/orders-1/0");
    zero_the_end(&partition);
    let segment = &files_with(&partition.join("entries"), "seg")[0];
    let mut bytes = fs::read(segment).unwrap();
    bytes[10 << 10] ^= 1;
    fs::write(segment, bytes).unwrap();
    lsfs!("repair", &partition, "--yes")
        .run()
        .expect(4)
        .says(&["the journal is replayed", "run the repair again"]);
    lsfs!("verify", &data).run().expect(4);
    lsfs!("repair", &partition, "--yes").run().expect(0).prints(&["repaired"]);
}

#[test]
fn a_log_that_is_only_in_the_journal_is_reported_and_restored() {
    for parts in [&["state"][..], &["entries"], &["state", "entries"]] {
        let (_scratch, data) = Scratch::with_path("data");
        let partition = leave_the_end_of_60_to_the_journal(&data);
        for part in parts.iter().map(|part| partition.join(part)) {
            ["a", "b"]
                .iter()
                .flat_map(|end| files_with(&part, end))
                .for_each(|file| fs::write(file, "").unwrap());
        }
        for dir in [&data, &partition] {
            lsfs!("verify", dir).run().expect(4).prints(&["lacks writes that the node's journal has"]);
        }
        lsfs!("inspect", &partition).run().says(&["lacks writes that the node's journal has"]);
        lsfs!("backup", &data, &data.with_file_name("copy")).run().expect(3).says(&["lsfs repair"]);
        lsfs!("repair", &partition, "--yes").run().expect(0);
        lsfs!("verify", &data).run().expect(0);
        let (running, address) = start(&data);
        until_ready(&address);
        assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..60), "{parts:?}");
        stop(running);
    }
}

#[test]
fn a_journal_without_its_manifest_is_reported_and_repaired() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    produce(&address, 0..20);
    kill(running);
    for name in ["manifest.a", "manifest.b"] {
        fs::remove_file(data.join("journal").join(name)).unwrap();
    }
    lsfs!("verify", &data).run().expect(4).prints(&["journal", "the manifest that named it is gone"]);
    lsfs!("repair", &data, "--yes").run().expect(2).says(&["journal is damaged; repair it alone"]);
    lsfs!("repair", &data.join("journal"), "--yes").run().expect(0);
    let (running, address) = start(&data);
    until_ready(&address);
    assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..20));
    stop(running);
    lsfs!("verify", &data).run().expect(0);
}

#[test]
fn a_stopped_node_whose_journal_is_damaged_gives_no_sound_backup() {
    for damage in ["lost manifests", "foreign manifests", "file header"] {
        let (_scratch, data) = Scratch::with_path("data");
        leave_the_end_of_60_to_the_journal(&data);
        // As within a second of the last acknowledgement, nothing else knows where the partition ends.
        fs::remove_dir_all(data.join("promises")).unwrap();
        let (journal, copy) = (data.join("journal"), data.with_file_name("copy"));
        let manifests = ["manifest.a", "manifest.b"].map(|name| journal.join(name));
        let flip = |path: &PathBuf, byte: usize| {
            let mut bytes = fs::read(path).unwrap();
            bytes[byte] ^= 4;
            fs::write(path, bytes).unwrap();
        };
        match damage {
            "lost manifests" => manifests.iter().for_each(|path| fs::remove_file(path).unwrap()),
            "foreign manifests" => manifests.iter().for_each(|path| flip(path, 0)),
            _ => flip(&files_with(&journal, "seg")[0], 20),
        }
        lsfs!("backup", &data, &copy).run().expect(4).says(&["only the journal has", "lsfs repair"]);
        assert!(!copy.join("node").exists(), "{damage}");
        lsfs!("backup", &data, &copy, "--keep-damaged").run().expect(4).says(&["was made", "journal"]);
    }
}

/// Imitates a power failure right after record 20 was acknowledged: only the journal knows of it. Returns the journal's segment,
/// and the position of that record in it.
fn lose_power_after_21(data: &Path) -> (PathBuf, usize) {
    let (saved, old) = (data.join("promises/saved"), data.with_file_name("saved"));
    let (running, address) = start(data);
    produce(&address, 0..20);
    stop(running);
    let (running, address) = start(data);
    running.signal(Signal::STOP);
    copy_files(&saved, &old);
    running.signal(Signal::CONT);
    produce(&address, 20..21);
    // Later records of the journal tell its damage from a torn write.
    (0..3).for_each(|_| drop(at(&address, "produce other").input(&[b'x'; 5000]).expect(0)));
    kill(running);
    fs::remove_dir_all(data.join("promises")).unwrap();
    fs::create_dir(data.join("promises")).unwrap();
    fs::rename(old, saved).unwrap();
    let find_20 = |segment: &Path| {
        let bytes = fs::read(segment).unwrap();
        (bytes.windows(8).position(|window| window == b"20      ").unwrap(), bytes)
    };
    let segment = &files_with(&data.join("topics/orders-1/0/entries"), "seg")[0];
    let (position, mut bytes) = find_20(segment);
    bytes[position / 4096 * 4096..].fill(0);
    fs::write(segment, bytes).unwrap();
    let segment = files_with(&data.join("journal"), "seg").pop().unwrap();
    let position = find_20(&segment).0;
    (segment, position)
}

#[test]
fn no_tool_gives_up_the_records_of_a_journal_that_can_be_put_back() {
    let (_scratch, data) = Scratch::with_path("data");
    lose_power_after_21(&data);
    let (journal, moved, missing) =
        (data.join("journal"), data.with_file_name("moved"), ["journal is missing"]);
    fs::rename(&journal, &moved).unwrap();
    let (partition, other) = (data.join("topics/orders-1/0"), data.join("topics/other-2/0"));
    fs::remove_file(other.join("entries/manifest.a")).unwrap();
    lsfs!("verify", &data).run().expect(4).prints(&missing);
    lsfs!("inspect", &data).run().expect(4).prints(&missing);
    lsfs!("repair", &data, "--yes").run().expect(4).prints(&missing);
    lsfs!("repair", &other, "--yes").run().expect(4).says(&missing);
    lsfs!("proglog", "fsck", &data).run().expect(4).says(&missing);
    lsfs!("cluster", "rescue", &data).run().expect(4).says(&missing);
    fs::rename(&moved, &journal).unwrap();
    fs::remove_dir_all(other).unwrap();
    lsfs!("verify", &partition).run().expect(4).prints(&["lacks writes that the node's journal has"]);
    let (running, address) = start(&data);
    assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..21));
    stop(running);
}

#[test]
fn the_recovery_of_a_log_that_does_not_open_calls_no_intact_record_lost() {
    for is_removed in [true, false] {
        let (_scratch, data) = Scratch::with_path("data");
        let entries = with_only_saved_promises(&data).join("entries");
        for path in ["manifest.a", "manifest.b"].map(|name| entries.join(name)) {
            if is_removed { fs::remove_file(path) } else { fs::write(path, [7; 4096]) }.unwrap();
        }
        let (running, address) = start(&data);
        let has_plan = || at(&address, "cluster recover orders/0").run().text().contains("resume");
        wait_until("the partition is down", has_plan);
        for line in ["cluster recover orders/0", "cluster recover orders/0 --yes"] {
            let plan = at(&address, line).run().expect(0).prints(&["all that a repair finds", "MAY BE LOST"]);
            assert!(!plan.text().contains("LOST: the records"), "{}", plan.text());
        }
        until_ready(&address);
        assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..60));
        stop(running);
    }
}

#[test]
fn the_tools_name_a_lost_identity() {
    let (_scratch, data) = Scratch::with_path("data");
    leave_the_end_of_60_to_the_journal(&data);
    ["state.a", "state.b"]
        .into_iter()
        .for_each(|name| fs::remove_file(data.join("node").join(name)).unwrap());
    for tool in ["verify", "inspect"] {
        lsfs!(tool, &data).run().expect(4).says(&["no saved identity verifies"]);
    }
}

#[test]
fn a_node_that_has_stopped_cleanly_needs_no_journal() {
    let (_scratch, data) = Scratch::with_path("data");
    with_only_saved_promises(&data);
    fs::remove_dir_all(data.join("journal")).unwrap();
    let (running, address) = start(&data);
    until_ready(&address);
    assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..60));
    at(&address, "cluster losses").run().expect(0);
    stop(running);
}

#[test]
fn a_power_failure_with_an_intact_journal_loses_nothing() {
    let (_scratch, data) = Scratch::with_path("data");
    lose_power_after_21(&data);
    let (running, address) = start(&data);
    until_ready(&address);
    assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..21));
    at(&address, "cluster losses").run().expect(0);
    stop(running);
}

#[test]
#[ignore = "slow"]
fn records_that_only_a_damaged_journal_had_are_reported_whoever_replays_it() {
    let by_way = ["start", "repair of the journal", "repair of the partition", "fsck", "rescue"];
    let by_damage = [
        ("segment", "start"),
        ("segment", "repair of the journal"),
        ("all", "start"),
        ("all", "rescue"),
        ("all", "backup"),
        ("all and promises", "start"),
        ("all and promises", "backup"),
        ("all and promises", "rescue"),
        ("all, and damaged promises", "start"),
        ("all, in a copy", "start"),
    ];
    for (damage, way) in by_way.map(|way| ("record", way)).into_iter().chain(by_damage) {
        eprintln!("{damage}, {way}");
        let (_scratch, data) = Scratch::with_path("data");
        let (segment, position) = lose_power_after_21(&data);
        match damage {
            "segment" => fs::remove_file(segment).unwrap(),
            "record" => {
                let mut bytes = fs::read(&segment).unwrap();
                bytes[position] ^= 1;
                fs::write(segment, bytes).unwrap();
            }
            _ => fs::remove_dir_all(data.join("journal")).unwrap(),
        }
        if damage == "all and promises" {
            fs::remove_dir_all(data.join("promises")).unwrap();
        } else if damage == "all, in a copy" {
            fs::write(data.join("copied"), "").unwrap();
        } else if damage == "all, and damaged promises" {
            for name in ["state.a", "state.b"] {
                fs::write(data.join("promises/saved").join(name), [7; 4096]).unwrap();
            }
        }
        if damage.starts_with("all") {
            lsfs!("verify", &data).run().expect(4).prints(&["journal is missing"]);
        }
        match way {
            "start" => {}
            "backup" => {
                let copy = data.with_file_name("copy");
                lsfs!("backup", &data, &copy).run().expect(4).says(&["only the journal has"]);
                lsfs!("backup", &data, &copy, "--keep-damaged").run().expect(4).says(&["was made"]);
                fs::remove_dir_all(&data).unwrap();
                fs::rename(copy, &data).unwrap();
            }
            "fsck" => drop(lsfs!("proglog", "fsck", &data).run()),
            "rescue" => drop(lsfs!("cluster", "rescue", &data, "--yes").run().expect(0)),
            _ => {
                let part = data.join(if way.ends_with("journal") { "journal" } else { "topics/orders-1/0" });
                lsfs!("repair", &part, "--yes").run().expect(0);
            }
        }
        let (running, address) = start(&data);
        until_ready(&address);
        assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(0..20));
        let report = "orders/0 may have lost records from offset 20 on";
        at(&address, "cluster losses").run().expect(1).prints(&[report]);
        at(&address, "status").run().expect(1).prints(&[report]);
        stop(running);
    }
}

#[test]
fn a_log_that_is_sound_but_shorter_than_its_promise_is_found_before_a_start() {
    let (_scratch, data) = Scratch::with_path("data");
    let (partition, old) = (with_only_saved_promises(&data), data.with_file_name("old"));
    lsfs!("backup", &data, &old).run().expect(0);
    with_only_saved_promises(&data);
    lsfs!("verify", &data).run().expect(0);
    fs::remove_dir_all(&partition).unwrap();
    fs::rename(old.join("topics/orders-1/0"), &partition).unwrap();
    lsfs!("verify", &data).run().expect(4).prints(&["orders-1/0", "acknowledged entries", "`journal`"]);
    lsfs!("backup", &data, &data.with_file_name("copy")).run().expect(4).says(&["acknowledged entries"]);
}

#[test]
fn a_rescue_names_what_the_node_has_lost() {
    let (_scratch, data) = Scratch::with_path("data");
    zero_the_end_of_60(&data);
    lsfs!("cluster", "rescue", &data, "--yes").run().expect(0);
    let (running, address) = start(&data);
    until_ready(&address);
    let kept = numbers(&address, "consume orders").len();
    at(&address, "cluster losses")
        .run()
        .expect(1)
        .prints(&[&format!("orders/0 has lost the records {kept} to 59")]);
    stop(running);
}

#[test]
fn a_rescue_names_the_records_of_a_log_that_is_gone() {
    for (gone, is_file) in [("", false), ("", true), ("state", false)] {
        let (_scratch, data) = Scratch::with_path("data");
        let partition = zero_the_end_of_60(&data);
        fs::remove_dir_all(partition.join(gone)).unwrap();
        if is_file {
            fs::write(partition, "").unwrap();
        }
        lsfs!("cluster", "rescue", &data).run().expect(0).prints(&["/0: CANNOT BE USED"]);
        lsfs!("cluster", "rescue", &data, "--yes").run().expect(0);
        let (running, address) = start(&data);
        at(&address, "cluster losses").run().expect(1).prints(&["orders/0 has lost the records 0 to 59"]);
        stop(running);
    }
}

#[test]
fn a_rescue_reports_a_log_that_has_lost_its_state_with_its_promise_and_the_journal() {
    let (_scratch, data) = Scratch::with_path("data");
    let partition = zero_the_end_of_60(&data);
    [partition.join("state"), data.join("promises")].iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    lsfs!("cluster", "rescue", &data, "--yes").run().expect(0);
    let (running, address) = start(&data);
    at(&address, "cluster losses")
        .run()
        .expect(1)
        .prints(&["orders/0 may have lost records from offset 0 on"]);
    stop(running);
}

#[test]
fn a_rescue_of_a_copy_cannot_know_where_its_loss_ends() {
    let (_scratch, data) = Scratch::with_path("data");
    zero_the_end(&with_only_saved_promises(&data));
    lsfs!("cluster", "rescue", &data, "--yes").run().expect(0);
    let (running, address) = start(&data);
    at(&address, "cluster losses").run().expect(1).prints(&["orders/0 may have lost records from offset"]);
    stop(running);
}

#[test]
fn a_rescue_misses_no_log_of_a_deleted_topic() {
    let (_scratch, data) = Scratch::with_path("data");
    let partition = with_only_saved_promises(&data);
    fs::remove_dir_all(&partition).unwrap();
    lsfs!("cluster", "rescue", &data).run().expect(0).prints(&["topics/orders-1/0: CANNOT BE USED"]);
    fs::write(partition.with_file_name("deleted"), "").unwrap();
    lsfs!("cluster", "rescue", &data, "--yes").run().expect(0);
    assert!(!data.join("losses").exists());
}

#[test]
fn one_node_names_a_zeroed_end_and_is_told_to_go_on_without_a_folder() {
    let (_scratch, data) = Scratch::with_path("data");
    let partition = zero_the_end_of_60(&data);
    let (running, address) = start(&data);
    produce(&address, 60..61);
    let offsets = numbers(&address, r"consume orders --format {offset}\n");
    let kept = offsets.len() as u64 - 1;
    assert_eq!(offsets, Vec::from_iter((0..kept).chain([60])), "no offset is used again");
    let lost = format!("orders/0 has lost the records {kept} to 59");
    at(&address, "status").run().expect(1).prints(&[&lost, "lsfs cluster losses"]);
    assert!(get(&address, "/metrics").contains(&format!("first_offset=\"{kept}\",last_offset=\"59\"")));
    wait_until("the log names it", || running.said().contains(&lost));
    kill(running);

    fs::remove_dir_all(partition.join("state")).unwrap();
    let (running, address) = start(&data);
    at(&address, "status").run().expect(1).prints(&[&lost, "lsfs cluster recover orders/0"]);
    assert!(get(&address, "/readyz?scope=cluster").starts_with("HTTP/1.1 503"));
    wait_until("the node serves its other topics", || at(&address, "status --ready").run().code == Some(0));
    at(&address, "cluster recover orders/0").run().expect(0).prints(&["LOST: the records 0 to 60", "--yes"]);
    at(&address, "cluster recover --all --yes").run().expect(0);
    produce(&address, 61..62);
    assert_eq!(numbers(&address, r"consume orders --format {offset}\n"), [61]);
    at(&address, "cluster losses").run().expect(1).prints(&["0 to 60"]);
    at(&address, "cluster losses --clear").run().expect(0);
    at(&address, "cluster losses").run().expect(0);
    stop(running);
}

#[test]
fn golden_losses_are_listed_and_their_records_come_back() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    at(&address, "topics create orders").run().expect(0);
    stop(running);
    fs::remove_dir_all(data.join("promises")).unwrap();
    copy_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/level-5"), &data);
    let (running, address) = start(&data);
    until_ready(&address);
    // The first is on the list, and the second follows from the promises.
    at(&address, "cluster losses")
        .run()
        .expect(1)
        .prints(&["the records 10 to 19: the other", "the records 0 to 14: its only"]);
    let aside = fs::read_dir(data.join("aside")).unwrap().next().unwrap().unwrap().path();
    lsfs!("proglog", "import", &aside, "orders", "--server", &address).run().expect(0);
    assert_eq!(numbers(&address, "consume orders"), Vec::from_iter(10..20));
    stop(running);
}
