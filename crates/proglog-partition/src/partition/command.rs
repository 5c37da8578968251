//! What an entry of a partition's log says.

use proglog_wire::batch::{BatchFault, BatchHeader};

/// The first byte of a control command, or a smaller one. A batch begins with its offset, whose first byte is smaller.
const CONTROL: u8 = 0x80;
const REPEATED: u8 = 0x80;
const FENCED: u8 = 0x81;
const GAP: u8 = 0x82;
const OLD: u8 = 0x83;
const TRIM: u8 = 0x85;
const TIERED: u8 = 0x86;

/// Bytes of a control command: its code, and two numbers.
pub const CONTROL_BYTES: usize = 17;

/// What an entry of a partition's log says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// The entry is a record batch, with its offset and the leader's epoch.
    Batch(BatchHeader),
    /// The entry holds no records.
    Control(Control),
}

/// What an entry without records says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// A producer has sent a batch again.
    Repeated {
        /// The offset that the batch got the first time.
        base_offset: i64,
    },
    /// A batch did not fit what was before it, so it is not in the log.
    Refused(Refusal),
    /// Records before this offset are deleted.
    Trim {
        /// The first offset that can still be read.
        start_offset: i64,
    },
    /// Records before an offset are in the store.
    Tiered(Tiered),
}

/// How far the store has a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiered {
    /// The offset after the last record there.
    pub offset: i64,
    /// The first version that is known to have it.
    pub version: u64,
}

/// Why a batch was not taken. The leader decides it in the order of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another producer has taken over the id.
    #[error("the producer has epoch {found}, but one with the same id has epoch {newest}")]
    Fenced {
        /// The producer's epoch.
        found: i16,
        /// The greatest one that was seen.
        newest: i16,
    },
    /// The batch is neither its producer's next one, nor a known duplicate.
    #[error("the batch begins with sequence {found}, but the producer's next one is {expected}")]
    Gap {
        /// Sequence of the batch's first record.
        found: i32,
        /// The sequence after the producer's last record.
        expected: i32,
    },
    /// The batch lies before the remembered ones. Only logs of earlier releases have this: it does not prove that the batch was stored.
    #[error("the batch with sequence {found} is in the log already; the producer's next one is {expected}")]
    Old {
        /// Sequence of the batch's first record.
        found: i32,
        /// The sequence after the producer's last record.
        expected: i32,
    },
}

/// Why bytes are no command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandFault {
    /// The entry begins like a batch, but is none.
    #[error("no record batch: {0}")]
    Batch(#[from] BatchFault),
    /// Nothing that this version writes.
    #[error("unknown control command {code:#04x} of {len} bytes")]
    Unknown {
        /// The first byte.
        code: u8,
        /// Bytes of the entry.
        len: usize,
    },
}

impl Command {
    /// Reads a command. Of a batch only the header is looked at: its body was checked when it was taken.
    pub fn decode(bytes: &[u8]) -> Result<Command, CommandFault> {
        match bytes.first() {
            Some(&code) if code >= CONTROL => Ok(Command::Control(Control::decode(code, bytes)?)),
            _ => Ok(Command::Batch(BatchHeader::decode(bytes)?)),
        }
    }
}

impl Control {
    /// The command's bytes.
    pub fn encode(&self) -> [u8; CONTROL_BYTES] {
        let (code, first, second): (u8, i64, i64) = match *self {
            Control::Repeated { base_offset } => (REPEATED, base_offset, 0),
            Control::Refused(Refusal::Fenced { found, newest }) => (FENCED, found.into(), newest.into()),
            Control::Refused(Refusal::Gap { found, expected }) => (GAP, found.into(), expected.into()),
            Control::Refused(Refusal::Old { found, expected }) => (OLD, found.into(), expected.into()),
            Control::Trim { start_offset } => (TRIM, start_offset, 0),
            Control::Tiered(Tiered { offset, version }) => (TIERED, offset, version as i64),
        };
        let mut bytes = [code; CONTROL_BYTES];
        bytes[1..9].copy_from_slice(&first.to_le_bytes());
        bytes[9..].copy_from_slice(&second.to_le_bytes());
        bytes
    }

    fn decode(code: u8, bytes: &[u8]) -> Result<Control, CommandFault> {
        let unknown = CommandFault::Unknown { code, len: bytes.len() };
        let Ok(bytes) = <[u8; CONTROL_BYTES]>::try_from(bytes) else { return Err(unknown) };
        let number =
            |at: usize| bytes[at..at + 8].iter().rev().fold(0, |number, &byte| number << 8 | i64::from(byte));
        let (first, second) = (number(1), number(9));
        let control = match code {
            REPEATED => Control::Repeated { base_offset: first },
            FENCED => Control::Refused(Refusal::Fenced { found: first as i16, newest: second as i16 }),
            GAP => Control::Refused(Refusal::Gap { found: first as i32, expected: second as i32 }),
            OLD => Control::Refused(Refusal::Old { found: first as i32, expected: second as i32 }),
            TRIM => Control::Trim { start_offset: first },
            TIERED => Control::Tiered(Tiered { offset: first, version: second as u64 }),
            _ => return Err(unknown),
        };
        // A number that does not fit its field is damage.
        if control.encode() == bytes { Ok(control) } else { Err(unknown) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::state::tests::batch;
    use super::*;
    use proglog_wire::batch::Producer;

    #[test]
    fn every_command_is_read_back() {
        for control in [
            Control::Repeated { base_offset: i64::MAX },
            Control::Refused(Refusal::Fenced { found: 0, newest: i16::MAX }),
            Control::Refused(Refusal::Gap { found: 7, expected: 0 }),
            Control::Refused(Refusal::Old { found: 0, expected: i32::MAX }),
            Control::Trim { start_offset: 5 },
            Control::Tiered(Tiered { offset: 5, version: u64::MAX }),
        ] {
            assert_eq!(Command::decode(&control.encode()), Ok(Command::Control(control)));
        }
        let mut batch = batch(Producer::NONE, 1, 0, b"hello");
        BatchHeader::set_base_offset(&mut batch, i64::MAX);
        assert!(
            matches!(Command::decode(&batch), Ok(Command::Batch(header)) if header.base_offset == i64::MAX)
        );
    }

    #[test]
    fn the_example_of_the_document_is_what_is_written() {
        let refused = Control::Refused(Refusal::Gap { found: 7, expected: 5 });
        assert_eq!(refused.encode()[..], lsfs_proof::format_examples("partition example")["refused"][..]);
    }

    #[test]
    fn anything_else_is_refused() {
        let trim = Control::Trim { start_offset: 5 }.encode();
        assert!(matches!(Command::decode(&[]), Err(CommandFault::Batch(_))));
        assert!(matches!(Command::decode(&[0; 80]), Err(CommandFault::Batch(_))));
        assert!(matches!(Command::decode(&trim[..16]), Err(CommandFault::Unknown { code: TRIM, len: 16 })));
        assert!(matches!(Command::decode(&[0xFF; 17]), Err(CommandFault::Unknown { code: 0xFF, len: 17 })));
        let mut fenced = Control::Refused(Refusal::Fenced { found: 1, newest: 2 }).encode();
        fenced[8] = 1;
        assert!(matches!(Command::decode(&fenced), Err(CommandFault::Unknown { code: FENCED, .. })));
    }
}
