//! Deprecated names. Those of traits, `Background::kick` and `FileMap::load`, are in their traits.

#[cfg(feature = "testing")]
impl crate::SimRuntime {
    /// Another name of [`run_outstanding`](Self::run_outstanding).
    #[deprecated(note = "use `run_outstanding`")]
    pub fn settle(&self) -> bool {
        self.run_outstanding()
    }
}

#[cfg(feature = "testing")]
impl crate::mutant::Mutant {
    /// Another name of [`SyncMarkerTooEarly`](Self::SyncMarkerTooEarly).
    #[deprecated(note = "use `SyncMarkerTooEarly`")]
    #[expect(non_upper_case_globals, reason = "it stands for a variant")]
    pub const WitnessTooEarly: Self = Self::SyncMarkerTooEarly;
}

#[cfg(test)]
#[expect(deprecated, reason = "these names are what is tested")]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use crate::{ANY_UNIT_BYTES, Background, Disk, OpenMode, OsDisk};

    #[derive(Debug, Default)]
    struct Kicked(AtomicU32);

    impl Background for Kicked {
        fn kick(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[derive(Debug, Default)]
    struct Woken(AtomicU32);

    impl Background for Woken {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn kick_and_wake_both_reach_the_one_that_is_implemented() {
        let (kicked, woken) = (Kicked::default(), Woken::default());
        for task in [&kicked as &dyn Background, &woken] {
            task.kick();
            task.wake();
        }
        assert_eq!((kicked.0.into_inner(), woken.0.into_inner()), (2, 2));
    }

    #[cfg(feature = "testing")]
    #[test]
    fn settle_runs_the_step_that_kick_asked_for() {
        use crate::{Runtime, SimRuntime, Step};

        let runtime = SimRuntime::with_inline_percent(1, 0);
        let (sender, steps) = std::sync::mpsc::channel();
        let step = move || {
            sender.send(()).unwrap();
            Step::Idle
        };
        let task = runtime.spawn("counted", Box::new(step)).unwrap();
        task.kick();
        assert_eq!(steps.try_iter().count(), 0);
        assert!(runtime.settle());
        assert_eq!(steps.try_iter().count(), 1);
        assert!(!runtime.settle());
    }

    #[cfg(feature = "testing")]
    #[test]
    fn the_witness_mutant_is_that_of_the_sync_marker() {
        use crate::mutant::{self, Mutant};

        assert!(Mutant::WitnessTooEarly.during(|| mutant::is(Mutant::SyncMarkerTooEarly)));
    }

    #[test]
    fn load_reads_a_range_into_the_page_cache_and_ignores_what_is_not_mapped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, [7; 8192]).unwrap();
        std::fs::File::open(&path).unwrap().sync_all().unwrap();
        // An open for writing drops the file's cached pages.
        let map = OsDisk::new().open(&path, OpenMode::Write, ANY_UNIT_BYTES).unwrap().map(8192).unwrap();
        map.load(1 << 20..u64::MAX);
        map.load(0..8192);
        assert!(map.is_cached(0) && map.is_cached(8191));
    }
}
