//! The observer `backup` with rollbacks, replays, new names and compaction.

use super::*;

#[test]
fn a_backup_notices_that_it_is_gone_and_restores_a_topic_that_became_compacted() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("config.toml"),
        "observers.safe = { kind = 'backup', topic = 'default', dir = 'backup' }",
    )
    .unwrap();
    let (serving, backup) = (serve(dir.path()), dir.path().join("backup"));
    wait("a closed directory", || {
        backup.metadata().is_ok_and(|about| std::os::unix::fs::MetadataExt::mode(&about) & 0o077 == 0)
    });
    serving.call("produce -K :", "no key\na:1\na:2\n");
    serving.call("topic alter default -c cleanup.policy=compact -c segment.ms=1", "");
    wait("the compaction", || serving.call("consume", "") == "no key\n2\n");
    wait("the backup", || describe(&serving, "safe").lag == Some(0));
    fs::rename(&backup, dir.path().join("moved")).unwrap();
    wait("another one", || {
        let safe = describe(&serving, "safe");
        safe.restarts > 0 && safe.report["records"] == 2 && safe.skipped > 0
    });
    serving.call(&format!("import {} restored", backup.display()), "");
    assert_eq!(serving.call("consume restored", ""), "no key\n2\n");
    assert!(serving.call("topic describe restored --json", "").contains("compact"));

    // A purge takes the mark.
    let moved = lsfs::RecordStream::open(dir.path().join("moved"), lsfs::StreamOptions::default()).unwrap();
    moved.purge_before(1).unwrap();
    assert_eq!(moved.first_index(), 1);
    moved.close().unwrap();
    serving.call(&format!("import {} purged", dir.path().join("moved").display()), "");
    let purged = serving.call("consume purged", "");
    assert!(purged.starts_with("no key\n") && purged.ends_with("\n2\n"), "{purged:?}");

    drop(serving);
    fs::remove_file(backup.join("00000000000000000000.seg")).unwrap();
    let serving = serve(dir.path());
    wait("advice", || {
        describe(&serving, "safe").reason.is_some_and(|reason| reason.contains("for a new backup"))
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_gets_the_records_that_reuse_offsets_after_a_rescue_or_a_restore() {
    for (is_rescued, is_observer_first) in [(true, false), (false, true), (false, false)] {
        let dir = tempfile::tempdir().unwrap();
        let (lost, old) = (dir.path().join("lost"), dir.path().join("old"));
        let observe = |running: &Running| {
            let publisher = LogEventPublisher::new(running.node.clone());
            let backup = Backup { dir: dir.path().join("backup") };
            publisher.add("backup", ObserverOptions::of(TOPIC), move |_| backup.open()).unwrap();
            publisher
        };
        let running = Running::start(&lost).await;
        produce(&running.address(), 0..10).await;
        // A survivor's metadata log can have commits of records that its replica lacks.
        let topic = running.node.meta().read(|state| state.topic(TOPIC).unwrap().id);
        let at =
            |offset: i64, leader_epoch: i32| CommittedOffset { offset, leader_epoch, metadata: "m".into() };
        for (group, offset) in [("slow", 5), ("fast", 15)] {
            let (offsets, time_ms) = (vec![(topic, 0, at(offset, 1))], running.node.now_ms());
            let commit =
                MetaCommand::CommitOffsets { group: group.into(), generation: None, time_ms, offsets };
            running.node.meta().write(&commit).await.unwrap();
        }
        running.stop().await;
        crate::golden::copy(&lost, &old);
        let running = Running::start(&lost).await;
        produce(&running.address(), 10..20).await;
        let publisher = observe(&running);
        is(&publisher, "backup", |info| info.offsets == [20]).await;
        publisher.stop().await;
        running.stop().await;

        if is_rescued {
            pipe(&["cluster", "rescue", old.to_str().unwrap(), "--yes"], b"");
        }
        let running = Running::start(&old).await;
        if !is_observer_first {
            produce(&running.address(), 20..50).await;
        }
        if is_rescued {
            let committed = |group: &str| {
                running.node.meta().read(|state| state.group(group).map(|it| it.offsets[&(topic, 0)].clone()))
            };
            until("the group is rewound", async || committed("fast") == Some(at(10, -1))).await;
            assert_eq!(committed("slow"), Some(at(5, 1)));
        }
        let publisher = observe(&running);
        if is_observer_first {
            is(&publisher, "backup", |info| info.offsets == [10]).await;
            produce(&running.address(), 20..50).await;
        }
        is(&publisher, "backup", |info| info.offsets == [40] && info.report["records"] == 50).await;
        // Its cursor is rewound only once, even if the node forgets the observer.
        publisher.remove("backup").await.unwrap();
        produce(&running.address(), 50..55).await;
        let publisher = observe(&running);
        is(&publisher, "backup", |info| info.offsets == [45] && info.report["records"] == 55).await;
        publisher.stop().await;
        running.stop().await;
    }
}

/// A copy in which the node finds no sign of a restore.
fn snapshot(from: &Path, to: &Path) {
    crate::golden::copy(from, to);
    fs::remove_file(to.join("stamp")).unwrap();
}

/// The numbers of the records in a backup.
fn backed_up(dir: &Path) -> Vec<u64> {
    let mut reader = BackupReader::open(&dir.join("backup")).unwrap().unwrap();
    let (mut numbers, mut buffer) = (Vec::new(), Vec::new());
    while let Some((_, batch)) = reader.next_batch().unwrap() {
        let records = batch.records(1 << 20, &mut buffer).unwrap();
        numbers.extend(records.map(|record| batch.header().timestamp_of(&record.unwrap()) as u64 / 10));
    }
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_gets_the_records_that_reuse_offsets_after_the_rollback_of_a_snapshot() {
    // The epoch after the rollback is at, below or above that of the lost records.
    let cases = [(0, 0, 5), (0, 0, 10), (0, 0, 30), (2, 0, 5), (2, 0, 30), (0, 2, 5)];
    for (starts_before, starts_after, written) in cases {
        let dir = tempfile::tempdir().unwrap();
        let (lost, old) = (dir.path().join("lost"), dir.path().join("old"));
        let back_up = async |running: Running, offset: i64, records: u64| {
            let publisher = start_backup(&running, dir.path(), Start::Beginning);
            is(&publisher, "backup", |info| {
                info.offsets == [offset]
                    && info.report["records"] == records
                    && info.state == ObserverState::Running
            })
            .await;
            publisher.stop().await;
            running.stop().await;
        };
        run(&lost, 0, 0..10).await.stop().await;
        snapshot(&lost, &old);
        // The last cursor of the backup has only the newest batch of its history.
        let running = run(&lost, starts_before, 10..14).await;
        let publisher = start_backup(&running, dir.path(), Start::Beginning);
        for next in [14, 17] {
            is(&publisher, "backup", |info| info.offsets == [next as i64]).await;
            produce(&running.address(), next..next + 3).await;
        }
        is(&publisher, "backup", |info| info.offsets == [20]).await;
        publisher.stop().await;
        running.stop().await;

        run(&old, starts_after, 20..20 + written).await.stop().await;
        back_up(run(&old, 0, 0..0).await, 10 + written as i64, 20 + written).await;
        assert!(!old.join("former-ends").exists(), "the node has noticed the rollback");
        // A restart alone rewinds nothing.
        back_up(run(&old, 0, 99..100).await, 11 + written as i64, 21 + written).await;
        assert_eq!(backed_up(dir.path()), Vec::from_iter((0..20 + written).chain([99])));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_cannot_tell_which_records_are_new_goes_on_with_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let (lost, old) = (dir.path().join("lost"), dir.path().join("old"));
    run(&lost, 0, 0..10).await.stop().await;
    snapshot(&lost, &old);
    run(&lost, 0, 10..15).await.stop().await;
    let running = run(&lost, 0, 15..16).await;
    let publisher = start_backup(&running, dir.path(), Start::End);
    is(&publisher, "backup", |info| info.offsets == [16]).await;
    produce(&running.address(), 16..17).await;
    is(&publisher, "backup", |info| info.offsets == [17]).await;
    publisher.stop().await;
    running.stop().await;

    // The alarm outlasts a restart.
    for numbers in [20..50, 0..0] {
        let running = run(&old, 0, numbers).await;
        let publisher = start_backup(&running, dir.path(), Start::End);
        is(&publisher, "backup", |info| info.offsets == [40]).await;
        let info = publisher.describe("backup").await.unwrap();
        assert_eq!(info.state, ObserverState::Failing);
        assert!(info.reason.unwrap().contains("at offsets 0..15"));
        publisher.stop().await;
        running.stop().await;
    }
}

/// Leaves a backup of 13 offsets, and returns a snapshot that has another record at offset 11, between two equal batches.
async fn roll_back_unnoticed(dir: &Path) -> std::path::PathBuf {
    let (lost, old) = (dir.join("lost"), dir.join("old"));
    let back_up = async |running: Running, offset: i64| {
        let publisher = start_backup(&running, dir, Start::Beginning);
        is(&publisher, "backup", |info| info.offsets == [offset]).await;
        publisher.stop().await;
        running.stop().await;
    };
    back_up(run(&lost, 0, 0..10).await, 10).await;
    snapshot(&lost, &old);
    for (dir, number) in [(&lost, 10), (&old, 20)] {
        let running = run(dir, 0, 0..0).await;
        for number in [98, number, 99] {
            let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
            builder.push(&NewRecord { timestamp: number * 10, ..NewRecord::default() }).unwrap();
            let batch = bytes::BytesMut::from(builder.finish(Producer::NONE).unwrap());
            running.node.append_at_leader(TOPIC, 0, batch).await.unwrap();
        }
        if dir == &lost { back_up(running, 13).await } else { running.stop().await }
    }
    old
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_not_misled_by_a_batch_that_is_sent_again_and_only_a_new_one_is_healthy() {
    let dir = tempfile::tempdir().unwrap();
    let running = run(&roll_back_unnoticed(dir.path()).await, 0, 30..31).await;
    let publisher = start_backup(&running, dir.path(), Start::Beginning);
    is(&publisher, "backup", |info| info.offsets == [14]).await;
    assert!(publisher.describe("backup").await.unwrap().reason.unwrap().contains("at offsets 10..13"));
    publisher.replay("backup", Start::Beginning).await.unwrap();
    is(&publisher, "backup", |info| info.offsets == [14]).await;
    assert_eq!(publisher.describe("backup").await.unwrap().state, ObserverState::Failing);

    fs::rename(dir.path().join("backup"), dir.path().join("moved")).unwrap();
    is(&publisher, "backup", |info| {
        info.restarts > 0 && info.offsets == [14] && info.state == ObserverState::Running
    })
    .await;
    assert_eq!(backed_up(dir.path()), Vec::from_iter((0..10).chain([98, 20, 99, 30])));
    publisher.stop().await;
    running.stop().await;
}

/// Starts a backup that cannot open its directory until it was replayed from each of these.
async fn start_replayed_backup(running: &Running, dir: &Path, replays: &[Start]) -> Arc<LogEventPublisher> {
    let (publisher, is_mounted) =
        (LogEventPublisher::new(running.node.clone()), Arc::<AtomicBool>::default());
    let (backup, can_open) = (Backup { dir: dir.join("backup") }, Arc::clone(&is_mounted));
    let open =
        move |_: &[u8]| if can_open.load(Ordering::SeqCst) { backup.open() } else { Err("no disk".into()) };
    publisher.add("backup", ObserverOptions::of(TOPIC), open).unwrap();
    for &from in replays {
        until("the replay", async || publisher.replay("backup", from).await.is_ok()).await;
    }
    is_mounted.store(true, Ordering::SeqCst);
    publisher
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_is_replayed_before_it_can_start_still_tells_a_rollback() {
    // With a replay after the snapshot, the copy has counted as many as the node.
    let cases = [(false, &[Start::Beginning; 2][..]), (false, &[Start::End; 2]), (true, &[Start::End])];
    for (was_replayed, replays) in cases {
        let dir = tempfile::tempdir().unwrap();
        let old = roll_back_unnoticed(dir.path()).await;
        if was_replayed {
            let running = run(&dir.path().join("lost"), 0, 0..0).await;
            let publisher = start_replayed_backup(&running, dir.path(), &[Start::Beginning]).await;
            is(&publisher, "backup", |info| info.offsets == [13]).await;
            publisher.stop().await;
            running.stop().await;
        }
        let running = run(&old, 0, 0..0).await;
        let publisher = start_replayed_backup(&running, dir.path(), replays).await;
        is(&publisher, "backup", |info| {
            info.reason.is_some_and(|reason| reason.contains("at offsets 10..13"))
        })
        .await;
        publisher.stop().await;
        running.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_a_new_name_is_not_blamed_for_what_a_replay_has_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let running = run(&dir.path().join("data"), 0, 0..10).await;
    let publisher = start_backup(&running, dir.path(), Start::Beginning);
    is(&publisher, "backup", |info| info.offsets == [10]).await;
    publisher.stop().await;
    produce(&running.address(), 10..20).await;
    let publisher = start_replayed_backup(&running, dir.path(), &[Start::End]).await;
    is(&publisher, "backup", |info| info.offsets == [20] && info.report["records"] == 10).await;
    publisher.remove("backup").await.unwrap();

    let publisher = start_replayed_backup(&running, dir.path(), &[Start::Beginning; 2]).await;
    produce(&running.address(), 20..21).await;
    is(&publisher, "backup", |info| info.offsets == [21] && info.state == ObserverState::Running).await;
    assert_eq!(backed_up(dir.path()), Vec::from_iter((0..10).chain([20])));
    publisher.stop().await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_of_a_backup_catches_up_although_it_has_missed_a_replay() {
    let dir = tempfile::tempdir().unwrap();
    let [backup, older] = ["backup", "older"].map(|name| dir.path().join(name));
    let running = run(&dir.path().join("data"), 0, 0..10).await;
    let back_up = async |replays: &[Start], records: u64| {
        let publisher = start_replayed_backup(&running, dir.path(), replays).await;
        is(&publisher, "backup", |info| {
            info.report["records"] == records && info.state == ObserverState::Running
        })
        .await;
        publisher.stop().await;
    };
    back_up(&[], 10).await;
    crate::golden::copy(&backup, &older);
    produce(&running.address(), 10..20).await;
    back_up(&[Start::Beginning], 20).await;
    fs::remove_dir_all(&backup).unwrap();
    fs::rename(&older, &backup).unwrap();
    back_up(&[], 20).await;
    assert_eq!(backed_up(dir.path()), Vec::from_iter(0..20));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_does_not_hide_that_a_backup_has_missed_a_tombstone() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(&dir.path().join("data")).await;
    let call = |words: String, input: &str| {
        let words = format!("{words} --server {}", running.address());
        tokio::task::block_in_place(|| pipe(&Vec::from_iter(words.split(' ')), input.as_bytes()))
    };
    let compacted = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
    call(format!("topic create {TOPIC} {compacted} -c delete.retention.ms=2000"), "");
    call(format!("produce {TOPIC} -K :"), "a:1\nb:1\n");
    let publisher = start_backup(&running, dir.path(), Start::Beginning);
    is(&publisher, "backup", |info| info.offsets == [2]).await;
    publisher.stop().await;
    call(format!("produce {TOPIC} -K : -Z"), "a:\nc:1\n");
    until("the compaction", async || records_of(&running.address(), TOPIC).await[&0].len() == 2).await;

    let publisher = start_replayed_backup(&running, dir.path(), &[Start::Beginning]).await;
    is(&publisher, "backup", |info| info.reason.is_some_and(|reason| reason.contains("tombstones"))).await;
    publisher.stop().await;
    running.stop().await;
}

#[test]
fn a_backup_that_began_at_the_end_of_a_compacted_topic_stays_healthy_under_a_new_name() {
    let dir = tempfile::tempdir().unwrap();
    let serve_as = |name: &str| {
        let config = format!(
            "observers.{name} = {{ kind = 'backup', topic = 'state', dir = 'backup', from = 'end' }}"
        );
        fs::write(dir.path().join("config.toml"), config).unwrap();
        serve(dir.path())
    };
    let serving = Serving::start(&dir.path().join("data"), 0);
    serving.call("produce state -K :", "a:1\nb:1\n");
    serving.stop();

    // Compaction then removes all that the backup has, and leaves what it has not.
    let serving = serve_as("first");
    wait("the start", || describe(&serving, "first").offsets == [2]);
    serving.call("produce state -K : -Z", "c:1\nc:\n");
    wait("the backup", || describe(&serving, "first").offsets == [4]);
    let compacted = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
    serving.call(&format!("topic alter state {compacted} -c delete.retention.ms=0"), "");
    wait("the compaction", || serving.call("consume state --format {key}\\n", "") == "a\nb\n");
    serving.stop();

    let serving = serve_as("second");
    serving.call("produce state -K :", "d:1\n");
    wait("the next record", || describe(&serving, "second").offsets == [5]);
    let second = describe(&serving, "second");
    assert!(second.state == ObserverState::Running && second.report["records"] == 3, "{second:?}");
}

/// Leaves a backup with a cursor as 189bf7f writes it.
fn remove_histories(backup: &Path) {
    let stream = lsfs::RecordStream::open(backup, lsfs::StreamOptions::default()).unwrap();
    let last = stream.read(stream.next_index() - 1).unwrap();
    let mut end: Value = serde_json::from_slice(&last.payload).unwrap();
    end["cursor"].as_object_mut().unwrap().remove("histories").unwrap();
    end.as_object_mut().unwrap().remove("histories_at");
    stream.append(last.type_code, end.to_string().as_bytes()).unwrap();
}

#[test]
fn a_backup_tells_a_rollback_from_a_crash_when_no_batch_does() {
    let config = "observers.safe = { kind = 'backup', topic = 'state', dir = '../backup' }";
    let compact =
        "topic alter state -c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
    for (is_rolled_back, is_compacted) in [(true, true), (true, false), (false, true), (false, false)] {
        let root = tempfile::tempdir().unwrap();
        let [dir, old] = ["now", "old"].map(|name| root.path().join(name));
        fs::create_dir(&dir).unwrap();
        let serve_with = |config: &str| {
            fs::write(dir.join("config.toml"), config).unwrap();
            serve(&dir)
        };
        let produce = |serving: &Serving, records: &[&str]| {
            records.iter().for_each(|record| drop(serving.call("produce state -K :", record)));
        };
        let back_up = |records: &[&str], next: i64| {
            let serving = serve_with(config);
            produce(&serving, records);
            wait("the backup", || describe(&serving, "safe").offsets == [next]);
            let safe = describe(&serving, "safe");
            serving.stop();
            safe
        };
        back_up(&["a:1"], 1);
        snapshot(&dir.join("data"), &old);
        back_up(&["c:1", "b:1", "c:2"], 4);
        if !is_compacted {
            remove_histories(&root.path().join("backup"));
        }

        // A crash loses only the latest saves of the observer.
        let lost = if is_rolled_back { "" } else { "observers" };
        fs::remove_dir_all(dir.join("data").join(lost)).unwrap();
        crate::golden::copy(&old.join(lost), &dir.join("data").join(lost));
        let serving = serve_with("");
        if is_rolled_back {
            produce(&serving, &["c:3", "b:2", "c:4"]);
        }
        if is_compacted {
            serving.call(compact, "");
        }
        produce(&serving, &["c:5", "d:1"]);
        let offsets = || serving.call("consume state --format {offset},", "").replace('\n', "");
        wait("the compaction", || !is_compacted || offsets() == "0,2,4,5,");
        serving.stop();

        // The alarm outlasts a restart, and the loss of the observer's own file.
        for round in 0..3 {
            if round == 2 {
                fs::remove_dir_all(dir.join("data/observers")).unwrap();
            }
            let safe = back_up(&[], 6);
            assert_eq!(safe.state == ObserverState::Failing, is_rolled_back, "{is_compacted} {safe:?}");
            assert_eq!(safe.reason.is_some_and(|reason| reason.contains("at offsets 1..4")), is_rolled_back);
        }
    }
}

#[test]
fn a_backup_that_may_have_missed_a_tombstone_goes_on_with_an_alarm() {
    let config = "observers.safe = { kind = 'backup', topic = 'state', dir = 'backup' }";
    for (retention, keys, is_missed) in [("0", "b\nc\n", true), ("86400000", "b\na\nc\n", false)] {
        let dir = tempfile::tempdir().unwrap();
        let serve_with = |config: &str| {
            fs::write(dir.path().join("config.toml"), config).unwrap();
            serve(dir.path())
        };
        let serving = serve_with(config);
        let compacted = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
        serving.call(&format!("topic create state {compacted} -c delete.retention.ms={retention}"), "");
        serving.call("produce state -K :", "a:1\nb:1\n");
        wait("the backup", || describe(&serving, "safe").offsets == [2]);
        assert_eq!(describe(&serving, "safe").state, ObserverState::Running);
        serving.stop();

        let serving = serve_with("");
        serving.call("produce state -K : -Z", "a:\nc:1\nc:2\n");
        wait("the compaction", || serving.call("consume state --format {key}\\n", "") == keys);
        serving.stop();

        // The alarm outlasts a restart.
        for _ in 0..2 {
            let serving = serve_with(config);
            wait("the rest", || describe(&serving, "safe").offsets == [5]);
            let safe = describe(&serving, "safe");
            assert!(safe.skipped > 0 && (safe.state == ObserverState::Failing) == is_missed, "{safe:?}");
            assert_eq!(safe.reason.is_some_and(|reason| reason.contains("tombstones")), is_missed);
            serving.stop();
        }

        let serving = serve_with(config);
        serving.call("topic alter state -c delete.retention.ms=86400000", "");
        fs::rename(dir.path().join("backup"), dir.path().join("moved")).unwrap();
        wait("a new backup without an alarm", || {
            let safe = describe(&serving, "safe");
            safe.restarts > 0
                && safe.state == ObserverState::Running
                && safe.report["records"] == keys.lines().count()
        });
    }
}
