//! Sums over a log, by which copies are compared. A copy that has applied compacted batches has other sums from there on, but
//! later entries still add the same to both.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a copy says of its sums.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Digests {
    /// Sums, each with the index of the entry after it. That of the end comes first.
    #[serde(rename = "digests")]
    pub sums: Vec<(u64, u64)>,
    /// Entries before this index were not all applied as they were written.
    #[serde(default)]
    pub(super) compacted_before: u64,
}

impl Digests {
    /// Whether two logs that should be equal are not, as far as their sums go to the same entries.
    pub fn differ(&self, other: &Digests) -> bool {
        let from = self.compacted_before.max(other.compacted_before);
        let of_other: BTreeMap<u64, u64> = other.sums.iter().copied().collect();
        let comparable = self.sums.iter().filter(|(index, _)| *index >= from);
        let mut differences =
            comparable.filter_map(|(index, sum)| Some(sum.wrapping_sub(*of_other.get(index)?)));
        let expected = if from == 0 { Some(0) } else { differences.next() };
        differences.any(|difference| Some(difference) != expected)
    }
}

/// Sums before some round indexes, near and far. Copies have these in common also if their places differ.
///
/// They are no part of a state: they are not saved, and all are equal.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundSums([(u64, u64); 8]);

impl PartialEq for RoundSums {
    fn eq(&self, _: &RoundSums) -> bool {
        true
    }
}

impl Eq for RoundSums {}

impl RoundSums {
    pub(super) fn note(&mut self, index: u64, sum_before: u64) {
        self.0[(index.trailing_zeros() as usize / 2).min(7)] = (index, sum_before);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_compared_above_what_either_has_compacted() {
        let said = |compacted_before, sums: &[(u64, u64)]| Digests { sums: sums.to_vec(), compacted_before };
        let whole = said(0, &[(30, 300), (20, 200), (10, 100)]);
        for (other, differs) in [
            (said(0, &[(31, 1), (20, 200)]), false),
            (said(0, &[(31, 1), (20, 201)]), true),
            (said(15, &[(30, 107), (20, 7), (10, 5)]), false),
            (said(15, &[(30, 108), (20, 7), (10, 5)]), true),
            (said(25, &[(30, 108), (20, 7)]), false),
        ] {
            assert_eq!((whole.differ(&other), other.differ(&whole)), (differs, differs), "{other:?}");
        }
    }
}
