//! Each fault of storage by itself, with what an operator may expect of it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use lsfs::io::{CrashStyle, DiskFault, FaultKind, SimDisk};
use lsfs_proof::sim_env;
use proglog_wire::batch::Producer;
use tokio::time::{sleep, timeout};

use super::clients::batch_of;
use super::damage::{Damage, JOURNAL, META, partition_dir};
use super::machine::{ask, start, stop_by};
use super::storage::Trial;
use super::{NODES, PATIENCE, TOPIC, run_with};
use crate::api::RecoverPartition;
use crate::meta::{MetaAnswer, MetaCommand};
use crate::node::replay_journal;

const SECOND: Duration = Duration::from_secs(1);
const POWER: Option<&CrashStyle> = Some(&CrashStyle::NothingUnsynced);
const KILL: Option<&CrashStyle> = None;

/// Three nodes with some records, whose replicas wait for so long after a power failure.
fn with_records(wait: Duration, test: impl AsyncFnOnce(Trial) + 'static) {
    run_with(1, NODES, async move |world| {
        world.borrow_mut().replica_wait = wait;
        let trial = Trial::begin(world).await;
        trial.write_for(SECOND).await;
        sleep(SECOND / 5).await;
        test(trial).await;
    });
}

/// Changes the entries of the first partition on a machine that is off.
fn change_segment(trial: &Trial, machine: u64, change: impl FnOnce(&mut [u8])) {
    trial.harm(machine, &[0], |disk, _| {
        replay_journal(&sim_env(disk, 0), "/node".as_ref()).unwrap();
        let segment = format!("{}/entries/{:020}.seg", partition_dir(0), 0);
        let mut bytes = disk.contents(segment.as_ref()).unwrap();
        change(&mut bytes);
        disk.put(segment.as_ref(), &bytes).unwrap();
    });
}

#[test]
fn a_zeroed_end_does_not_outvote_the_sound_copy() {
    for style in [KILL, POWER] {
        with_records(Duration::ZERO, async move |trial| {
            stop_by(&trial.world, 3, KILL);
            trial.write_for(2 * SECOND).await;
            sleep(SECOND).await;
            [1, 2].into_iter().for_each(|machine| stop_by(&trial.world, machine, style));
            [0, 1].into_iter().for_each(|partition| trial.damage(2, partition, Damage::ZeroedEnd));
            [2, 3].into_iter().for_each(|machine| trial.start(machine));
            assert_eq!(trial.write_for(2 * SECOND).await, 0);
            trial.start(1);
            assert_eq!(trial.check(false, false).await, 0);
        });
    }
}

#[test]
fn a_replica_whose_journal_is_lost_does_not_outvote_the_sound_copy() {
    for damage in [Damage::MissingAll, Damage::CutSegment] {
        with_records(Duration::ZERO, async move |trial| {
            stop_by(&trial.world, 3, KILL);
            sleep(2 * SECOND).await;
            // Too short for a save of the promises.
            assert!(trial.write_for(SECOND / 20).await > 0);
            [1, 2].into_iter().for_each(|machine| stop_by(&trial.world, machine, POWER));
            trial.harm(2, &[0, 1], |disk, choices| damage.strike(disk, JOURNAL, choices));
            [2, 3].into_iter().for_each(|machine| trial.start(machine));
            assert_eq!(trial.write_for(5 * SECOND).await, 0, "{damage:?}");
            trial.start(1);
            assert_eq!(trial.check(false, false).await, 0, "{damage:?}");
        });
    }
}

#[test]
fn two_damaged_replicas_heal_from_the_third() {
    with_records(Duration::MAX, async |trial| {
        for (damage, is_meta) in
            [(Damage::CutSegment, false), (Damage::MissingAll, false), (Damage::CutSegment, true)]
        {
            for machine in [1, 2] {
                stop_by(&trial.world, machine, KILL);
                match is_meta {
                    true => trial.harm(machine, &[], |disk, choices| damage.strike(disk, META, choices)),
                    false => trial.damage(machine, 0, damage),
                }
                trial.start(machine);
            }
            assert_eq!(trial.check(false, false).await, 0, "{damage:?}");
            assert_eq!(trial.health(3).await.unwrap().losses, []);
        }
    });
}

#[test]
fn a_partition_without_a_whole_copy_is_down_until_it_is_recovered() {
    with_records(Duration::MAX, async |trial| {
        stop_by(&trial.world, 3, KILL);
        trial.write_for(2 * SECOND).await;
        for machine in [1, 2] {
            stop_by(&trial.world, machine, KILL);
            trial.damage(machine, 0, Damage::MissingAll);
        }
        (1..=NODES).for_each(|machine| trial.start(machine));
        sleep(4 * SECOND).await;
        for machine in (1..=NODES).cycle().take(9) {
            assert_eq!(trial.health(machine).await.unwrap().down, ["t/0"]);
            assert!(
                ask(&trial.world, Some(machine), async |node| node.admin().cluster_readiness().await)
                    .await
                    .unwrap()
                    .is_err()
            );
            sleep(SECOND / 5).await;
        }
        let recover = async |partition, apply| {
            let asked = RecoverPartition { topic: TOPIC.to_string(), partition, apply };
            ask(&trial.world, Some(1), async |node| node.admin().recover_partition(asked).await)
                .await
                .unwrap()
        };
        assert!(recover(1, true).await.unwrap_err().to_string().contains("nothing to recover"));
        let plan = recover(0, false).await.unwrap();
        assert_eq!((&*plan.node, &plan.lost), ("3", &recover(0, true).await.unwrap().lost));
        assert!(!plan.deleted_keys_may_return, "the topic is not compacted");
        let (first, next) = plan.lost[0];
        assert_eq!(trial.check(false, false).await as u64, next - first);
        assert_eq!(
            trial.until_well(false).await[0].range(first as i64..next as i64).count(),
            0,
            "no offset is used again"
        );
        let losses = trial.health(2).await.unwrap().losses;
        // If the survivor's last record was not committed, the plan names that doubt, too.
        assert_eq!(losses.len(), 1 + usize::from(plan.may_lose_from.is_some()), "{losses:?}");
        ask(&trial.world, Some(2), async |node| node.admin().clear_losses().await).await.unwrap().unwrap();
        assert_eq!(trial.health(2).await.unwrap().losses, []);
    });
}

#[test]
fn the_recovery_of_a_compacted_partition_warns_of_deleted_keys() {
    with_records(Duration::MAX, async |trial| {
        stop_by(&trial.world, 3, KILL);
        trial.write_for(2 * SECOND).await;
        let compacting = ask(&trial.world, Some(1), async |node| {
            let policy = ("cleanup.policy".to_string(), Some("compact".to_string()));
            node.set_topic(TOPIC, std::iter::once(policy).collect(), false).await.unwrap();
        });
        compacting.await.unwrap();
        for machine in [1, 2] {
            stop_by(&trial.world, machine, KILL);
            trial.damage(machine, 0, Damage::MissingAll);
        }
        (1..=NODES).for_each(|machine| trial.start(machine));
        let warned = async {
            loop {
                sleep(SECOND).await;
                let asked = RecoverPartition { topic: TOPIC.to_string(), partition: 0, apply: false };
                let plan =
                    ask(&trial.world, Some(1), async |node| node.admin().recover_partition(asked).await);
                if plan.await.and_then(Result::ok).is_some_and(|plan| plan.deleted_keys_may_return) {
                    break;
                }
            }
        };
        timeout(PATIENCE, warned).await.expect("the plan has the warning");
    });
}

#[test]
#[ignore = "slow"]
fn an_old_directory_waits_is_noticed_or_leads_to_a_finding_that_stays() {
    for (wait, is_noticed, loses) in
        [(Duration::MAX, false, false), (Duration::ZERO, true, false), (Duration::ZERO, false, true)]
    {
        with_records(wait, async move |trial| {
            trial.go_back_in_time(1, is_noticed).await;
            assert_eq!(trial.check(false, loses).await > 0, loses);
            stop_by(&trial.world, 3, POWER);
            trial.start(3);
            assert_eq!(trial.check(false, loses).await > 0, loses);
        });
    }
}

#[test]
fn two_of_three_go_on_at_once_after_a_kill_and_after_their_wait_if_the_power_has_failed() {
    with_records(3 * SECOND, async |trial| {
        for style in [KILL, POWER] {
            (1..=NODES).for_each(|machine| stop_by(&trial.world, machine, style));
            [1, 2].into_iter().for_each(|machine| trial.start(machine));
            assert_eq!(trial.write_for(2 * SECOND).await > 0, style == KILL);
        }
        assert!(trial.write_for(3 * SECOND).await > 0);
        let taken =
            ask(&trial.world, Some(1), async |node| node.meta().write(&MetaCommand::TakeProducerIds).await)
                .await;
        assert!(
            matches!(taken, Some(Ok(MetaAnswer::ProducerIds(1_000_000..)))),
            "the third may have given out others"
        );
        trial.start(3);
        assert_eq!(trial.check(false, false).await, 0);
    });
}

#[test]
fn replicas_that_wait_after_a_power_failure_do_not_read_their_logs() {
    with_records(60 * SECOND, async |trial| {
        (1..=NODES).for_each(|machine| stop_by(&trial.world, machine, POWER));
        [1, 2].into_iter().for_each(|machine| trial.start(machine));
        sleep(2 * SECOND).await;
        let (disk, segment) = (trial.disk(1), format!("{}/entries/{:020}.seg", partition_dir(0), 0));
        disk.inject(DiskFault::nth(0, &segment, FaultKind::ReadEio).forever());
        sleep(2 * SECOND).await;
        assert_eq!(disk.faults_fired(), 0);
        disk.clear_faults();
        trial.start(3);
        assert_eq!(trial.check(false, false).await, 0);
    });
}

#[test]
fn a_replica_with_a_slow_disk_does_not_count_as_silent() {
    with_records(Duration::ZERO, async |trial| {
        trial.world.borrow_mut().machine(3).hold_disk(2 * SECOND);
        trial.write_for(SECOND / 5).await;
        let asking = ask(&trial.world, Some(1), async |node| {
            let topic = node.meta().read(|state| state.topic(TOPIC).unwrap().id);
            node.admin().standings((topic, 0)).await.unwrap().silent()
        });
        assert_eq!(asking.await.unwrap(), [].into());
    });
}

#[test]
fn a_wiped_node_comes_back_when_the_others_can_do_without_it() {
    with_records(Duration::MAX, async |trial| {
        [2, 3].into_iter().for_each(|machine| stop_by(&trial.world, machine, KILL));
        trial.put_back(2, &SimDisk::new(0));
        trial.start(2);
        sleep(2 * SECOND).await;
        assert!(trial.health(2).await.is_none());
        trial.start(3);
        assert_eq!(trial.check(false, false).await, 0);
        assert_eq!(ask(&trial.world, Some(2), async |node| node.identity().id).await, Some(4));
    });
}

#[test]
fn nodes_with_one_list_of_addresses_begin_one_cluster_even_if_the_first_is_wiped() {
    run_with(1, NODES, async |world| {
        world.borrow_mut().has_one_list = true;
        futures_util::future::join_all((1..=NODES).map(|machine| start(&world, machine))).await;
        let trial = Trial::begin(world).await;
        trial.write_for(SECOND).await;
        (1..=NODES).for_each(|machine| stop_by(&trial.world, machine, KILL));
        trial.put_back(1, &SimDisk::new(0));
        trial.start(1);
        sleep(3 * SECOND).await;
        assert!(trial.health(1).await.is_none());
        [2, 3].into_iter().for_each(|machine| trial.start(machine));
        assert_eq!(trial.check(false, false).await, 0);
    });
}

#[test]
fn a_slow_disk_is_named_and_leads_nothing() {
    with_records(Duration::MAX, async |trial| {
        let leads = async || {
            let leading = ask(&trial.world, Some(1), async |node| {
                let partitions = [0, 1].map(|number| {
                    node.replicas().partition_now(TOPIC, number).unwrap().group().leading_term().is_ok()
                });
                partitions.contains(&true) || node.meta().group().leading_term().is_ok()
            });
            leading.await.unwrap()
        };
        assert!(leads().await);
        trial.world.borrow_mut().machine(1).slow_disk(100, 2 * SECOND);
        trial.write_for(3 * SECOND).await;
        // It takes two or three late writes, depending on when they begin.
        for seconds in 1.. {
            assert!(!leads().await && trial.write_for(SECOND).await > 0);
            let health = trial.health(2).await.unwrap();
            if seconds >= 4 && health.works() && health.slow_disks == ["1"] {
                break;
            }
            assert!(seconds < 8, "{health:?}");
        }
    });
}

#[test]
fn a_lost_record_is_named_though_only_the_start_of_a_term_follows_it() {
    with_records(60 * SECOND, async |trial| {
        (1..=NODES).for_each(|machine| stop_by(&trial.world, machine, KILL));
        (1..=NODES).for_each(|machine| trial.start(machine));
        trial.until_well(false).await;
        (1..=NODES).for_each(|machine| stop_by(&trial.world, machine, KILL));
        for machine in 1..=NODES {
            trial.harm(machine, &[0], |disk, _| {
                let segment = format!("{}/entries/{:020}.seg", partition_dir(0), 0);
                let mut bytes = disk.contents(segment.as_ref()).unwrap();
                let in_last_value = bytes.windows(100).rposition(|part| part == [b' '; 100]).unwrap();
                bytes[in_last_value] ^= 1;
                disk.put(segment.as_ref(), &bytes).unwrap();
            });
        }
        (1..=NODES).for_each(|machine| trial.start(machine));
        assert!(trial.check(true, false).await > 0);
    });
}

#[test]
fn restored_entries_stay_when_all_around_them_are_lost() {
    for are_others_lost in [false, true] {
        with_records(60 * SECOND, async move |trial| {
            let restart_with = |change: fn(&mut [u8])| {
                stop_by(&trial.world, 1, KILL);
                change_segment(&trial, 1, change);
                trial.start(1);
            };
            restart_with(|_| ());
            trial.until_well(false).await;
            restart_with(|bytes| bytes[9000] ^= 1);
            let records = trial.until_well(false).await[0].len();
            for machine in [2, 3].into_iter().filter(|_| are_others_lost) {
                stop_by(&trial.world, machine, KILL);
                trial.damage(machine, 0, Damage::MissingAll);
                trial.start(machine);
            }
            restart_with(|bytes| bytes[4096..].fill(0));
            let lost = trial.check(are_others_lost, false).await;
            assert!(lost < records && (lost > 0) == are_others_lost, "{lost} of {records}");
        });
    }
}

#[test]
fn a_replica_heals_that_must_be_cut_after_a_restored_entry() {
    with_records(60 * SECOND, async |trial| {
        let (_, last) = trial.until_well(false).await[0].pop_last().unwrap();
        let (leader, _) =
            ask(&trial.world, None, async |node| node.router().leader_of(1, 0)).await.flatten().unwrap();
        let others = || (1..=NODES).filter(|machine| *machine != leader);
        others().for_each(|machine| trial.world.borrow().net.cut(leader, machine));
        for _ in 0..3 {
            let batch = batch_of(["never committed".repeat(500)].into_iter(), Producer::NONE);
            ask(&trial.world, Some(leader), async |node| drop(node.append(TOPIC, 0, batch).await.unwrap()))
                .await;
            sleep(SECOND / 50).await;
        }
        stop_by(&trial.world, leader, KILL);
        trial.world.borrow().net.heal();
        change_segment(&trial, leader, |bytes| {
            let at = bytes.windows(20).rposition(|part| part == &last.as_bytes()[..20]).unwrap();
            bytes[at] ^= 1;
        });
        trial.write_for(2 * SECOND).await;
        trial.start(leader);
        assert_eq!(trial.check(false, false).await, 0);
    });
}

#[test]
fn a_removed_node_that_still_answers_makes_no_directory_look_old() {
    with_records(60 * SECOND, async |trial| {
        trial.write_for(3 * SECOND).await;
        while ask(&trial.world, Some(2), async |node| node.nodes("").len()).await != Some(2) {
            ask(&trial.world, Some(2), async |node| drop(node.remove_node("1").await)).await;
            sleep(SECOND / 5).await;
        }
        // The others have its address to join by, and go on greeting that.
        for machine in [2, 3].repeat(100) {
            sleep(SECOND / 100).await;
            assert_eq!(
                ask(&trial.world, Some(machine), async |node| node.meta().group().promised().is_kept()).await,
                Some(true)
            );
        }
    });
}

/// Else one that takes itself for the only voter, and may not stand, would refuse all others their votes.
#[test]
fn a_leader_that_restarts_does_not_take_itself_for_one() {
    with_records(SECOND, async |trial| {
        (1..=NODES).for_each(|machine| stop_by(&trial.world, machine, KILL));
        for machine in 1..=NODES {
            start(&trial.world, machine).await;
            sleep(SECOND).await;
            let leads =
                ask(&trial.world, Some(machine), async |node| node.meta().group().leading_term().is_ok());
            assert_eq!(leads.await, Some(false), "machine {machine}");
            stop_by(&trial.world, machine, KILL);
        }
    });
}

#[test]
fn unreadable_sectors_heal_while_a_follower_catches_up() {
    with_records(Duration::MAX, async |trial| {
        stop_by(&trial.world, 3, KILL);
        trial.write_for(3 * SECOND).await;
        let logs = [partition_dir(0), META.to_string()];
        let segment = |log: &str| PathBuf::from(format!("{log}/entries/{:020}.seg", 0));
        // After a restart, no cache hides the disk.
        [1, 2].into_iter().for_each(|machine| stop_by(&trial.world, machine, KILL));
        [1, 2].into_iter().for_each(|machine| trial.start(machine));
        while trial.write_for(SECOND / 5).await == 0 {}
        for machine in [1, 2] {
            let (disk, path) = (trial.disk(machine), segment(&logs[0]));
            let used = disk.contents(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64;
            disk.make_unreadable(&path, used / 512 - 24 * machine).unwrap();
        }
        trial.disk(1).make_unreadable(&segment(META), 8).unwrap();
        trial.start(3);
        assert_eq!(trial.check(false, false).await, 0);
        // The scrub finds what nobody has read.
        let verifies = |machine, log: &String| {
            let report =
                lsfs::verify(&sim_env(&trial.disk(machine), 0), &Path::new(log).join("entries"), |_| {});
            report.unwrap().damage.is_empty()
        };
        let mut seconds = 0..60;
        while !logs.iter().all(|log| verifies(1, log) && verifies(2, log)) {
            assert!(seconds.next().is_some(), "a damaged segment was not replaced");
            sleep(SECOND).await;
        }
        assert_eq!(trial.check(false, false).await, 0);
    });
}
