//! Verifying a store: reads everything, and compares log and index.

use crate::command::Action;
use crate::error::{Error, Result};
use crate::inner::{CallGuard, Inner};
use crate::log::{LogPlace, bad_command, command_of, missing};

/// What [`KvStore::verify`](crate::KvStore::verify) found.
#[derive(Clone, Debug, Default)]
pub struct VerifyReport {
    /// Commands in the log.
    pub commands: u64,
    /// Bytes that they take there.
    pub frame_bytes: u64,
    /// Commands to which the index points: the last one of each key.
    pub live: u64,
    /// The damage that was found.
    pub damage: Vec<Error>,
}

impl Inner {
    /// See [`KvStore::verify`](crate::KvStore::verify).
    pub(crate) fn verify(&self) -> Result<VerifyReport> {
        let _call = CallGuard::enter();
        // Held so that compaction moves no frame, which would then be read twice.
        let _maintenance = self.maintenance();
        let appended_entries = || self.log.stats().appended_entries;
        let before = appended_entries();
        // Commands appended after this are in the index, but not read here.
        self.log.sync()?;
        let mut report = self.verify_log()?;
        let damage = &mut report.damage;
        let slots = self.table.write().index.count_slots(|error| damage.push(error))?;
        if damage.is_empty() && slots != report.live && appended_entries() == before {
            let reason = format!("it has {slots} addresses, the log has frames for {}", report.live);
            damage.push(self.table.read().index.damaged(reason));
        }
        self.verify_runs(|error| damage.push(error))?;
        Ok(report)
    }

    /// Reads every frame in the order of the log, and the value of those to which the index points. Damaged pages of
    /// the index count as empty.
    fn verify_log(&self) -> Result<VerifyReport> {
        let mut report = VerifyReport::default();
        match self.complete_index() {
            // The walk below names unreadable frames.
            Err(error) if error.index_damage().is_some() || error.is_unreadable() => {}
            other => other?,
        }
        let mut entries = self.log.iter();
        loop {
            let entry = match entries.next_entry() {
                Ok(Some(entry)) => entry,
                Ok(None) => return Ok(report),
                // The segment was reclaimed meanwhile. Its live frames were written again later in the log.
                Err(lsfs::Error::Gone { .. }) => {
                    let LogPlace { segment, .. } = LogPlace::next_of(&entries);
                    if self.is_listed(segment) {
                        report.damage.push(missing(segment));
                    }
                    entries.skip_gone();
                    continue;
                }
                Err(error) => {
                    let is_corruption = error.is_corruption();
                    report.damage.push(error.clone().into());
                    if !is_corruption || entries.skip_damage()?.is_none() {
                        return Err(error.into());
                    }
                    continue;
                }
            };
            match command_of(&entry) {
                Ok(command) => {
                    let address = match self.live_address(&entry, self.hasher.hash(command.key)) {
                        Err(error) if error.index_damage().is_some() => None,
                        other => other?,
                    };
                    report.commands += 1;
                    report.frame_bytes += entry.pointer.frame_bytes();
                    report.live += u64::from(address.is_some());
                    if let (Some(_), Action::Set(value)) = (address, command.action) {
                        value.to_vec().map_err(|fault| bad_command(entry.pointer, fault))?;
                    }
                }
                Err(error) => report.damage.push(error),
            }
        }
    }
}
