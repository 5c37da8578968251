//! Verifies every entry of a set, without a lock.

use std::ops::Range;

use crate::error::{Corruption, Error, Result};
use crate::segment_set::{Entry, SegmentSetReader, SkippedDamage, segment_name};
use crate::verify::{Progress, VerifyReport};

impl SegmentSetReader {
    /// Reads every entry from the device and verifies it, and calls `see` with the valid ones, oldest first.
    ///
    /// Damage does not stop it. The report names each damaged place, and the bytes whose entries are lost. Segments
    /// that a writer reclaims meanwhile are ignored.
    ///
    /// # Errors
    /// If reading itself fails.
    pub fn verify(
        &self,
        mut see: impl FnMut(&Entry),
        mut progress: impl FnMut(Progress),
    ) -> Result<VerifyReport> {
        let total_bytes = self.segments()?.iter().map(|info| info.total_bytes).sum();
        let (mut report, mut done_bytes) = (VerifyReport::default(), 0);
        let mut entries = self.iter_on_device();
        loop {
            match entries.next_entry() {
                Ok(Some(entry)) => {
                    report.records += 1;
                    report.stored_bytes += entry.body.len() as u64;
                    done_bytes += entry.pointer.frame_bytes();
                    progress(Progress { done_bytes, total_bytes });
                    see(&entry);
                }
                Ok(None) => break,
                Err(Error::Gone { .. }) => {
                    let (number, _) = entries.place();
                    if self.segments()?.iter().any(|info| info.number == number) {
                        report.damage.push(Corruption {
                            path: self.dir().join(segment_name(number)),
                            position: 0,
                            records: None,
                            reason: "the file is missing or is another segment; all its entries are lost"
                                .to_string(),
                        });
                    }
                    entries.skip_gone();
                }
                Err(Error::Corrupt(mut damage)) => {
                    let left_out = entries.skip_damage()?;
                    if let Some(SkippedDamage { positions: Range { start, end }, .. }) = &left_out {
                        damage.reason += &format!("; entries in bytes {start} to {end} (exclusive) are lost");
                    }
                    report.damage.push(*damage);
                    if left_out.is_none() {
                        break;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        // Damage that prevents writing may lie after the last entry.
        if let Some(Error::Corrupt(damage)) = self.damage()
            && !report.damage.iter().any(|known| known.path == damage.path)
        {
            report.damage.push(*damage);
        }
        Ok(report)
    }
}
