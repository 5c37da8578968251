//! Mutants of the engine, each with one known defect. The tests that are meant to catch it must do so.

use std::panic::{AssertUnwindSafe, catch_unwind};

use lsfs::Mutant;
use lsfs_proof::{Workload, crash_everywhere};

use crate::crash_data_stream::DataStreamWorkload;
use crate::crash_final_data::{FinalDataWorkload, damage_state};
use crate::crash_segment_set::SegmentSetWorkload;
use crate::crash_stream::StreamWorkload;
use crate::damage::damage_sectors;
use crate::faults::strike_streams;

/// A part of the suite that looks for broken promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Driver {
    CrashStream,
    CrashFinalData,
    CrashDataStream,
    CrashSegmentSet,
    Faults,
    DamageSegment,
    DamageState,
}

use Driver::{
    CrashDataStream, CrashFinalData, CrashSegmentSet, CrashStream, DamageSegment, DamageState, Faults,
};

/// The drivers that must catch each mutant.
const CAUGHT_BY: [(Mutant, &[Driver]); 25] = [
    (Mutant::AcknowledgeBeforeSync, &[CrashStream, CrashFinalData, CrashDataStream, CrashSegmentSet]),
    (Mutant::SwallowedError, &[Faults]),
    (Mutant::RetryAfterFailedSync, &[Faults]),
    (Mutant::NoDirectorySync, &[CrashStream, CrashFinalData, CrashDataStream, CrashSegmentSet]),
    (Mutant::TornSliceAccepted, &[CrashStream, CrashFinalData, DamageSegment]),
    (Mutant::StaleBlockAccepted, &[CrashStream]),
    (Mutant::EpochsMayFall, &[CrashStream]),
    (Mutant::NoEpochAtOpen, &[CrashStream]),
    (Mutant::NoEpochAtTruncation, &[CrashStream]),
    (Mutant::DamageTruncated, &[DamageSegment]),
    (Mutant::NoLookAhead, &[DamageSegment]),
    (Mutant::WatermarkTooHigh, &[CrashStream]),
    (Mutant::NoManifestAtRotation, &[CrashStream, CrashDataStream]),
    (Mutant::PurgeBeforeManifest, &[CrashStream]),
    (Mutant::CleanBeforeManifest, &[CrashStream]),
    (Mutant::NoSegmentSyncAtOpen, &[CrashStream, CrashSegmentSet]),
    (Mutant::NoStateSyncAtOpen, &[CrashFinalData]),
    (Mutant::StateOverwritten, &[CrashFinalData]),
    (Mutant::OlderStateAccepted, &[DamageState]),
    (Mutant::MarkBeforeData, &[CrashDataStream]),
    (Mutant::HalfBatchAccepted, &[CrashSegmentSet]),
    (Mutant::SyncMarkerTooEarly, &[CrashSegmentSet]),
    (Mutant::OwnFramesSyncedOnly, &[CrashSegmentSet]),
    (Mutant::ReclaimBeforeList, &[CrashSegmentSet]),
    (Mutant::NextBeforeList, &[CrashSegmentSet]),
];

/// A crash driver must find the defect within this number of disks.
const IMAGES_MAX: u64 = 1_000_000;

impl Driver {
    /// The defect that it finds, if any.
    fn finding(self) -> Option<String> {
        let searched = match self {
            CrashStream => crash_until::<StreamWorkload>(IMAGES_MAX),
            CrashFinalData => crash_until::<FinalDataWorkload>(IMAGES_MAX),
            CrashDataStream => crash_until::<DataStreamWorkload>(IMAGES_MAX),
            CrashSegmentSet => crash_until::<SegmentSetWorkload>(IMAGES_MAX),
            Faults => strike_streams(0).map(|_| ()),
            DamageSegment => damage_sectors(),
            DamageState => damage_state(),
        };
        searched.err()
    }
}

fn crash_until<W: Workload>(images_max: u64) -> Result<(), String> {
    let (mut images, mut seed) = (0, 1);
    while images < images_max {
        images += crash_everywhere::<W>(seed)?;
        seed += 1;
    }
    Ok(())
}

/// The defect that the driver finds in this mutant of the engine. A panic of the engine counts, too.
fn finding(mutant: Mutant, driver: Driver) -> Option<String> {
    let search = AssertUnwindSafe(|| mutant.during(|| driver.finding()));
    catch_unwind(search).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(|message| message.to_string()));
        Some(format!("panic: {}", message.unwrap_or_default()))
    })
}

#[test]
#[ignore = "slow"]
fn every_mutant_is_caught_by_its_drivers() {
    let mut survived = Vec::new();
    for (mutant, drivers) in CAUGHT_BY {
        for &driver in drivers {
            match finding(mutant, driver) {
                Some(finding) => {
                    let first = finding.lines().next().unwrap_or_default();
                    eprintln!("{mutant:?} caught by {driver:?}: {first}");
                }
                None => survived.push((mutant, driver)),
            }
        }
    }
    assert!(survived.is_empty(), "mutants that were not caught: {survived:?}");
}

#[test]
fn every_mutant_is_in_the_table() {
    let listed: Vec<Mutant> = CAUGHT_BY.iter().map(|(mutant, _)| *mutant).collect();
    assert_eq!(listed, Mutant::ALL);
    assert!(CAUGHT_BY.iter().all(|(_, drivers)| !drivers.is_empty()));
}
