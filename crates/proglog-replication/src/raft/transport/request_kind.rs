//! The requests that the Raft layer sends between nodes.

use crate::cluster::Lane;

/// The discriminant is the frame's kind on the wire, and never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RequestKind {
    Append = 16,
    Vote = 17,
    PreVote = 18,
    Transfer = 19,
    Snapshot = 20,
    Write = 21,
    /// As `Append`, for the first entries after a refusal. It voids what was sent before them.
    AppendAnew = 22,
    Heartbeat = 23,
    /// From a node that has lost entries.
    Entries = 24,
    /// From a node that may have forgotten a vote.
    Readmit = 25,
    /// Asks what a replica has, and what it has promised.
    Standing = 26,
    /// Names no log, so an older release ignores it.
    Ping = 27,
    /// Announces a pause. Names no log either.
    Busy = 28,
}

impl RequestKind {
    pub(crate) const fn code(self) -> u8 {
        self as u8
    }

    /// Whether the request is a step of Raft, which a replica takes without waiting.
    pub(crate) const fn is_step(self) -> bool {
        matches!(
            self,
            Self::Append | Self::AppendAnew | Self::Heartbeat | Self::Vote | Self::PreVote | Self::Transfer
        )
    }

    pub(crate) const fn lane(self) -> Lane {
        match self {
            Self::Append | Self::AppendAnew | Self::Snapshot | Self::Write | Self::Entries => Lane::Entries,
            _ => Lane::Votes,
        }
    }

    /// `None` for a kind that this release does not know.
    pub(crate) const fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            16 => Self::Append,
            17 => Self::Vote,
            18 => Self::PreVote,
            19 => Self::Transfer,
            20 => Self::Snapshot,
            21 => Self::Write,
            22 => Self::AppendAnew,
            23 => Self::Heartbeat,
            24 => Self::Entries,
            25 => Self::Readmit,
            26 => Self::Standing,
            27 => Self::Ping,
            28 => Self::Busy,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::RequestKind;

    #[test]
    fn kinds_keep_their_numbers_and_all_others_are_unknown() {
        let pinned: BTreeMap<u8, RequestKind> = BTreeMap::from([
            (16, RequestKind::Append),
            (17, RequestKind::Vote),
            (18, RequestKind::PreVote),
            (19, RequestKind::Transfer),
            (20, RequestKind::Snapshot),
            (21, RequestKind::Write),
            (22, RequestKind::AppendAnew),
            (23, RequestKind::Heartbeat),
            (24, RequestKind::Entries),
            (25, RequestKind::Readmit),
            (26, RequestKind::Standing),
            (27, RequestKind::Ping),
            (28, RequestKind::Busy),
        ]);
        for code in 0..=u8::MAX {
            assert_eq!(RequestKind::from_code(code), pinned.get(&code).copied());
        }
        for (code, kind) in pinned {
            assert_eq!(kind.code(), code);
        }
    }
}
