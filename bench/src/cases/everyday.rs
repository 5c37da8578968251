//! Key-value stores with their default options, on loads that nobody has tuned them for.

use super::{Case, Entry};
use crate::cli::Options;
use crate::contender::ContenderId::{self, Fjall, Kvs, KvsSlowSync, Lmdb, Redb, RocksDb};
use crate::goal::Goal;
use crate::kv_data::KEY_BYTES;
use crate::kv_order::{Everyday, KvContent, KvJob, Tuning, Written};
use crate::metric::Metric::{self, *};
use crate::order::Job;

/// The B-trees take minutes where each set is a transaction.
const LOGS: [ContenderId; 3] = [Kvs, Fjall, RocksDb];
const ALL: [ContenderId; 5] = [Kvs, Fjall, RocksDb, Lmdb, Redb];
const COSTS: [Metric; 5] = [DeviceReadMib, DeviceWrittenMib, AllocatedMib, OwnMemoryMib, OthersCpuPercent];
const ORDER: [Metric; 4] = [RangeMs, RangeMib, FirstScan, RecordsPerSecond];

/// A case whose first column is compared.
fn case(
    (name, what): (&'static str, &str),
    (keys, value_bytes): (u64, usize),
    ids: &[ContenderId],
    job: Everyday,
    columns: &[&[Metric]],
    goals: Vec<Goal>,
) -> Case {
    let content = KvContent { keys, value_bytes, tuning: Tuning::None };
    let job = Job::KeyValue(KvJob::Everyday { content, job });
    Case {
        name,
        title: format!("{what}: {keys} keys of {KEY_BYTES} B, values of {value_bytes} B, default options"),
        notes: Vec::new(),
        entries: ids.iter().map(|&id| Entry::fresh(id, job.clone())).collect(),
        columns: columns.concat(),
        ratio_metric: columns[0][0],
        ratio_against: vec!["fjall", "rocksdb"],
        goals,
        is_large: false,
        is_steady: false,
    }
}

/// All of them.
pub fn all(options: &Options) -> Vec<Case> {
    let (small, large) = ((options.keys, 100), (options.keys * 2 / 5, 1024));
    let rate = |factor, peer| Goal::at_least("kvs", RecordsPerSecond, factor).against(peer);
    let sets: &[&[Metric]] = &[&[RecordsPerSecond, P99Us, SetP999Us], &COSTS];
    let mixed = |name, content| {
        let job = Everyday::Mixed { seconds: 2.0 * options.seconds_per_run };
        let goals = vec![
            Goal::at_most("kvs", GetP999Us, 1.0).against("fjall"),
            Goal::at_most("kvs", SetP999Us, 1.0).against("rocksdb"),
        ];
        let what = "gets and sets, half and half, by Zipf's law, two threads";
        case((name, what), content, &LOGS, job, &[&[RecordsPerSecond, GetP999Us, SetP999Us], &COSTS], goals)
    };
    let compact = |name, content| {
        let goals = vec![Goal::at_most("kvs", FinalSpace, 1.1)];
        let what = "space after overwrites and a compaction that was asked for";
        Case {
            is_steady: true,
            ..case((name, what), content, &LOGS, Everyday::Compact, &[&[FinalSpace]], goals)
        }
    };
    let scan = |name, what, written| {
        let columns: &[&[Metric]] = &[&[RecordsPerSecond, CpuUsPerRecord], &COSTS];
        case((name, what), large, &LOGS, Everyday::ColdScan { written }, columns, vec![rate(0.8, "rocksdb")])
    };
    let delete = KvJob::Delete {
        content: KvContent { keys: small.0, value_bytes: small.1, tuning: Tuning::None },
        cap_seconds: options.cap_seconds,
    };
    vec![
        case(
            ("kv-everyday-load", "sets without sync"),
            small,
            &LOGS,
            Everyday::Load,
            sets,
            vec![rate(4.0, "fjall")],
        ),
        case(
            ("kv-everyday-load-1k", "sets without sync; for kvs-slow-sync each sync takes 2 ms longer"),
            large,
            &[Kvs, KvsSlowSync, Fjall, RocksDb],
            Everyday::Load,
            sets,
            vec![Goal::at_least("kvs-slow-sync", RecordsPerSecond, 0.95).against("kvs")],
        ),
        case(
            ("kv-everyday-cold", "overwrites of keys that are not in the page cache"),
            large,
            &LOGS,
            Everyday::ColdSets,
            sets,
            vec![rate(1.5, "fjall")],
        ),
        scan("kv-everyday-scan", "a cold scan after a load in no order", Written::AtRandom),
        scan("kv-everyday-scan-ordered", "a cold scan after a load in order", Written::InOrder),
        scan(
            "kv-everyday-scan-compacted",
            "a cold scan after overwrites and a compaction",
            Written::Compacted,
        ),
        mixed("kv-everyday-mixed", small),
        mixed("kv-everyday-mixed-1k", large),
        Case {
            entries: LOGS.map(|id| Entry::fresh(id, Job::KeyValue(delete.clone()))).into(),
            ..case(
                ("kv-everyday-delete", "removes of all keys"),
                small,
                &[],
                Everyday::Load,
                &[&[RecordsPerSecond, CpuUsPerRecord, AllocatedMib, OthersCpuPercent]],
                vec![rate(1.5, "fjall")],
            )
        },
        case(
            ("kv-everyday-order", "load, close, open; ten entries, two scans, and `kvs list`"),
            small,
            &[Kvs, Fjall, RocksDb, Lmdb],
            Everyday::Order { program: options.kvs.clone() },
            &[&ORDER, &[CloseMs, CommandMs]],
            vec![
                Goal::at_most("kvs", RangeMs, 5.0),
                Goal::at_most("kvs", RangeMib, 20.0),
                Goal::at_least("kvs", FirstScan, 1.0).against("rocksdb"),
                rate(1.0, "rocksdb"),
                Goal::at_most("kvs", CommandMs, 20.0),
            ],
        ),
        case(
            ("kv-everyday-order-now", "load; at once ten entries, and two scans"),
            small,
            &LOGS,
            Everyday::RangeAfterLoad,
            &[&ORDER],
            vec![Goal::at_most("kvs", RangeMs, 20.0), Goal::at_most("kvs", RangeMib, 20.0)],
        ),
        case(
            ("kv-everyday-one-key", "a new store"),
            (1, 100),
            &ALL,
            Everyday::OneKey,
            &[&[AllocatedKib, OpenMs, CloseMs]],
            [(AllocatedKib, 64.0), (OpenMs, 2.0), (CloseMs, 1.0)]
                .map(|(metric, most)| Goal::at_most("kvs", metric, most))
                .into(),
        ),
        compact("kv-everyday-compact", (small.0 / 10, 100)),
        compact("kv-everyday-compact-1k", (small.0 / 10, 1024)),
        Case {
            is_large: true,
            is_steady: true,
            ..case(
                ("kv-many-keys", "a load in batches, a range, and then gets at random on two threads"),
                (50 * small.0, small.1),
                &LOGS,
                Everyday::LoadAndGet { seconds: 10.0 * options.seconds_per_run },
                &[&[RecordsPerSecond, Loaded, RangeMs], &COSTS],
                vec![rate(1.0, "rocksdb"), Goal::at_least("kvs", Loaded, 1.0).against("rocksdb")],
            )
        },
        Case {
            is_large: true,
            is_steady: true,
            ..case(
                (
                    "kv-churn",
                    "sets, gets and removes at random; the last tenth of the time against the first",
                ),
                small,
                &LOGS,
                Everyday::Churn { seconds: options.churn_seconds },
                &[&[RecordsPerSecond, RateKept, MemoryKept], &COSTS],
                vec![Goal::at_least("kvs", RateKept, 0.9), Goal::at_most("kvs", MemoryKept, 1.1)],
            )
        },
    ]
}
