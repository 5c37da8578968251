//! The commands of a stretch of the log, sorted by the first bits of the hash of their keys, in the form of the file.
//!
//! An open may find millions of commands, and most of them are applied before any look-up needs them. So nothing is
//! decoded in advance: a look-up searches the bytes.

use std::ops::Range;
use std::sync::Arc;

use lsfs::io::AlignedBuf;

use super::{HashedPlace, PAGE_BYTES, PREFIX_BITS, prefix_of};
use crate::bytes::u32_at;
use crate::log::LogPlace;
use crate::segments::POSITION_MAX;

/// Bytes of a span.
const SPAN_BYTES: usize = 12;
/// Bytes of the number that says where a bucket ends.
const END_BYTES: usize = 4;
/// A bucket has this many commands on average, or up to twice as many.
const BUCKET_COMMANDS: usize = 128;
/// With more buckets, too few bits of the hash would be left to sort by.
const BUCKET_BITS_MAX: u32 = 16;
/// A command is read as a word of this many bytes. So as many bytes must follow the last command.
const WORD_BYTES: usize = 8;

/// A part of a buffer in memory, which other hints may share.
#[derive(Clone, Debug)]
pub(super) struct Image {
    pub(super) bytes: Arc<AlignedBuf>,
    /// Offset of the spans.
    pub(super) start: usize,
    /// Offset after the last command. The buffer has at least [`WORD_BYTES`] more.
    pub(super) end: usize,
}

/// A part of a segment with commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    segment: u32,
    /// Position of the first command.
    from: u32,
    /// Bytes from the first command to the last one.
    len: u32,
    /// The offset after this span. Offsets count through all spans.
    end: u64,
    /// Whether the segment was reclaimed. Then its commands are skipped.
    is_gone: bool,
}

/// How commands are laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shape {
    bucket_bits: u32,
    offset_bytes: usize,
}

/// The commands of a stretch of the log.
#[derive(Debug)]
pub(crate) struct HintTable {
    image: Image,
    spans: Vec<Span>,
    shape: Shape,
    count: usize,
    /// All commands from this number on are applied.
    left: usize,
    /// A bit for each command that is applied.
    applied: Vec<u64>,
}

impl Shape {
    fn new(bucket_bits: u32, spans: &[Span]) -> Shape {
        let total = spans.last().map_or(0, |span| span.end);
        Shape { bucket_bits, offset_bytes: (u64::BITS - total.leading_zeros()).div_ceil(u8::BITS) as usize }
    }

    /// The shape for `count` commands in these spans.
    fn of(count: usize, spans: &[Span]) -> Shape {
        let bits = (count / BUCKET_COMMANDS).checked_ilog2().unwrap_or(0).min(BUCKET_BITS_MAX);
        let shape = Shape::new(bits, spans);
        // The longer the offsets, the fewer bits of the prefix fit into a word.
        let room_bits = 8 * WORD_BYTES.saturating_sub(shape.offset_bytes) as u32;
        Shape { bucket_bits: bits.max(PREFIX_BITS.saturating_sub(room_bits)), ..shape }
    }

    fn buckets(&self) -> usize {
        1 << self.bucket_bits
    }

    fn rest_bits(&self) -> u32 {
        PREFIX_BITS - self.bucket_bits
    }

    fn command_bytes(&self) -> usize {
        self.rest_bits().div_ceil(u8::BITS) as usize + self.offset_bytes
    }

    fn bucket(&self, prefix: u32) -> usize {
        (prefix >> self.rest_bits()) as usize
    }

    /// The smallest word that a command with this prefix can have in its bucket.
    fn first_word(&self, prefix: u32) -> u64 {
        let rest = prefix & ((1 << self.rest_bits()) - 1);
        u64::from(rest) << (8 * self.offset_bytes as u32)
    }
}

fn spans_of(places: &[HashedPlace]) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for &HashedPlace { place: LogPlace { segment, position }, .. } in places {
        match spans.last_mut() {
            Some(span) if span.segment == segment => {
                let len = position - span.from;
                span.end += u64::from(len - span.len);
                span.len = len;
            }
            last => {
                let end = last.map_or(0, |span| span.end) + 1;
                spans.push(Span { segment, from: position, len: 0, end, is_gone: false });
            }
        }
    }
    spans
}

impl HintTable {
    /// Makes a table of commands in the order of the log.
    pub(crate) fn new(places: &[HashedPlace]) -> HintTable {
        let spans = spans_of(places);
        let shape = Shape::of(places.len(), &spans);
        let mut commands: Vec<(u32, u64)> = Vec::with_capacity(places.len());
        let mut at = 0;
        for &HashedPlace { prefix, place: LogPlace { segment, position } } in places {
            if spans[at].segment != segment {
                at += 1;
            }
            let Span { from, len, end, .. } = spans[at];
            commands.push((prefix, end - u64::from(len) - 1 + u64::from(position - from)));
        }
        commands.sort_unstable();
        let commands_at = spans.len() * SPAN_BYTES + shape.buckets() * END_BYTES;
        let end = commands_at + commands.len() * shape.command_bytes();
        let mut bytes = AlignedBuf::zeroed((end + WORD_BYTES).next_multiple_of(PAGE_BYTES));
        for (n, span) in spans.iter().enumerate() {
            for (m, number) in [span.segment, span.from, span.len].into_iter().enumerate() {
                bytes[n * SPAN_BYTES + 4 * m..][..4].copy_from_slice(&number.to_le_bytes());
            }
        }
        let mut next = 0;
        for bucket in 0..shape.buckets() {
            next += commands[next..].partition_point(|(prefix, _)| shape.bucket(*prefix) <= bucket);
            bytes[spans.len() * SPAN_BYTES + bucket * END_BYTES..][..END_BYTES]
                .copy_from_slice(&(next as u32).to_le_bytes());
        }
        for (n, (prefix, offset)) in commands.iter().enumerate() {
            let word = shape.first_word(*prefix) | offset;
            let len = shape.command_bytes();
            bytes[commands_at + n * len..][..len].copy_from_slice(&word.to_le_bytes()[..len]);
        }
        let count = commands.len();
        let image = Image { bytes: Arc::new(bytes), start: 0, end };
        HintTable { image, spans, shape, count, left: count, applied: Vec::new() }
    }

    /// The table in these bytes; `None` if they contradict themselves.
    pub(super) fn from_image(
        image: Image,
        spans: usize,
        bucket_bits: u32,
        count: usize,
    ) -> Option<HintTable> {
        let bytes = image.bytes.get(image.start..image.end)?;
        let span_bytes = bytes.get(..spans.checked_mul(SPAN_BYTES)?)?;
        let mut end = 0;
        let spans: Vec<Span> = span_bytes
            .as_chunks::<SPAN_BYTES>()
            .0
            .iter()
            .map(|span| {
                let (segment, from, len) = (u32_at(span, 0), u32_at(span, 4), u32_at(span, 8));
                end += u64::from(len) + 1;
                Span { segment, from, len, end, is_gone: false }
            })
            .collect();
        let is_in_order = spans.is_sorted_by(|one, other| one.segment < other.segment);
        let is_outside = |span: &Span| u64::from(span.from) + u64::from(span.len) > POSITION_MAX.into();
        let has_no_place = spans.is_empty() && count > 0;
        if !is_in_order || has_no_place || spans.iter().any(is_outside) || bucket_bits > BUCKET_BITS_MAX {
            return None;
        }
        let shape = Shape::new(bucket_bits, &spans);
        if shape.command_bytes() > WORD_BYTES
            || image.end + WORD_BYTES > image.bytes.len()
            || span_bytes.len() + shape.buckets() * END_BYTES + count.checked_mul(shape.command_bytes())?
                != bytes.len()
        {
            return None;
        }
        let table = HintTable { image, spans, shape, count, left: count, applied: Vec::new() };
        let are_in_order =
            (1..shape.buckets()).all(|bucket| table.end_of(bucket - 1) <= table.end_of(bucket));
        (are_in_order && table.end_of(shape.buckets() - 1) == count).then_some(table)
    }

    /// Its bytes, the number of spans at their beginning, and the number of bits that choose a bucket.
    pub(super) fn encoded(&self) -> (&[u8], usize, u32) {
        let bytes = &self.image.bytes[self.image.start..self.image.end];
        (bytes, self.spans.len(), self.shape.bucket_bits)
    }

    /// The number of commands, applied or not.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The segments with its commands.
    pub(crate) fn segments(&self) -> impl Iterator<Item = u32> {
        self.spans.iter().map(|span| span.segment)
    }

    /// Excludes the commands in reclaimed segments.
    pub(crate) fn leave_out(&mut self, is_gone: impl Fn(u32) -> bool) {
        for span in &mut self.spans {
            span.is_gone |= is_gone(span.segment);
        }
        self.trim();
    }

    /// Whether all commands are applied.
    pub(crate) fn is_empty(&self) -> bool {
        self.left == 0
    }

    /// The commands that may be for a key with this hash and are not applied, oldest first. A key that is set all the
    /// time may have very many.
    pub(crate) fn places(&self, hash: u64) -> impl DoubleEndedIterator<Item = HashedPlace> {
        self.range_of(prefix_of(hash)).filter_map(|n| self.place(n))
    }

    /// The hash of any command that is not applied.
    pub(crate) fn any_hash(&self) -> Option<u64> {
        let place = self.place(self.left.checked_sub(1)?)?;
        Some(u64::from(place.prefix) << (u64::BITS - PREFIX_BITS))
    }

    /// Marks a command as applied, the oldest one with its hash.
    pub(crate) fn applied(&mut self, oldest: HashedPlace) {
        let range = self.range_of(oldest.prefix);
        let is_there = |n: &usize| self.place(*n).is_some();
        let Some(found) = range.clone().find(is_there).filter(|n| self.place(*n) == Some(oldest)) else {
            return;
        };
        self.applied.resize(self.count.div_ceil(64), 0);
        for n in range.start..=found {
            self.applied[n / 64] |= 1 << (n % 64);
        }
        self.trim();
    }

    /// Drops applied commands from the end.
    fn trim(&mut self) {
        while self.left > 0 && (self.is_applied(self.left - 1) || self.place(self.left - 1).is_none()) {
            self.left -= 1;
        }
    }

    fn is_applied(&self, n: usize) -> bool {
        self.applied.get(n / 64).is_some_and(|word| word >> (n % 64) & 1 == 1)
    }

    /// Number of the first command after a bucket.
    fn end_of(&self, bucket: usize) -> usize {
        let ends_at = self.image.start + self.spans.len() * SPAN_BYTES;
        u32_at(&self.image.bytes, ends_at + bucket * END_BYTES) as usize
    }

    /// The word of a command: the rest of its prefix, and its offset.
    fn word(&self, n: usize) -> u64 {
        let len = self.shape.command_bytes();
        let at = self.image.end - (self.count - n) * len;
        let word = self.image.bytes[at..].first_chunk().expect("a word follows the last command");
        u64::from_le_bytes(*word) & (u64::MAX >> (u64::BITS - 8 * len as u32))
    }

    /// The command with this number; `None` if its segment was reclaimed.
    fn place(&self, n: usize) -> Option<HashedPlace> {
        let word = self.word(n);
        let offset_bits = 8 * self.shape.offset_bytes as u32;
        let (rest, offset) = ((word >> offset_bits) as u32, word & ((1 << offset_bits) - 1));
        let bucket = first_of(0..self.shape.buckets(), |bucket| self.end_of(bucket) <= n) as u32;
        let prefix = bucket << self.shape.rest_bits() | rest;
        match self.spans.get(self.spans.partition_point(|span| span.end <= offset)) {
            Some(span) if span.is_gone => None,
            Some(Span { segment, from, len, end, .. }) => {
                let position = from + (offset + u64::from(*len) + 1 - end) as u32;
                Some(HashedPlace { prefix, place: LogPlace::new(*segment, position) })
            }
            // A valid hint has no such offset. This place has no frame, so reading it is an error.
            None => {
                Some(HashedPlace { prefix, place: LogPlace::new(self.spans.last()?.segment, POSITION_MAX) })
            }
        }
    }

    /// The numbers of the unapplied commands with this prefix.
    fn range_of(&self, prefix: u32) -> Range<usize> {
        let bucket = self.shape.bucket(prefix);
        let start = if bucket == 0 { 0 } else { self.end_of(bucket - 1) };
        let of_bucket = start.min(self.left)..self.end_of(bucket).min(self.left);
        let word = self.shape.first_word(prefix);
        let next_prefix = word.saturating_add(1 << (8 * self.shape.offset_bytes));
        let first = first_of(of_bucket.clone(), |n| self.word(n) < word);
        let end = first_of(first..of_bucket.end, |n| self.word(n) < next_prefix);
        // The oldest are applied first.
        first_of(first..end, |n| self.is_applied(n))..end
    }
}

/// The first number in a range for which `is_before` is false. It is false for all numbers after that one, too.
fn first_of(mut range: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while !range.is_empty() {
        let middle = range.start + range.len() / 2;
        match is_before(middle) {
            true => range.start = middle + 1,
            false => range.end = middle,
        }
    }
    range.start
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Some commands in the order of a log, many of them for few hashes.
    pub(crate) fn many_places(seed: u64) -> Vec<HashedPlace> {
        let mut state = seed.wrapping_add(1);
        let mut next = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let (mut segment, mut position) = (next(100) as u32, 4096);
        let (count, few) = (next(2_000), next(2) == 0);
        let mut places = Vec::new();
        for _ in 0..count {
            if next(50) == 0 {
                (segment, position) = (segment + 1 + next(3) as u32, 4096);
            }
            let prefix = if few { next(10) * 0x19_9999 } else { next(1 << 24) };
            places.push(HashedPlace::new(prefix << 40, LogPlace::new(segment, position)));
            position += 24 + next(1 << (4 + seed % 12)) as u32;
        }
        places
    }

    /// Compares with the commands it was made of.
    pub(crate) fn check(table: &HintTable, places: &[HashedPlace]) {
        assert_eq!(table.count(), places.len());
        let mut prefixes: Vec<u32> = places.iter().map(|place| place.prefix).collect();
        prefixes.extend([0, 1, (1 << PREFIX_BITS) - 1]);
        for prefix in prefixes {
            let expected = places.iter().filter(|place| place.prefix == prefix);
            assert!(table.places(u64::from(prefix) << 40).eq(expected.copied()), "{prefix:#x}");
        }
    }

    #[test]
    fn commands_are_found_by_their_hash_in_the_order_of_the_log() {
        for seed in 0..lsfs_proof::budget("KVS_HINT_SEEDS", 10, 100) {
            let places = many_places(seed);
            check(&HintTable::new(&places), &places);
        }
        check(&HintTable::new(&[]), &[]);
    }

    #[test]
    #[ignore = "slow"]
    fn long_offsets_leave_room_for_the_prefix() {
        // Each segment but for its first and last command is empty: offsets of 7 bytes.
        let places: Vec<HashedPlace> = (0..1 << 20)
            .flat_map(|segment| [(segment, 0), (segment, POSITION_MAX)])
            .map(|(segment, position)| {
                HashedPlace::new(
                    u64::from(segment).wrapping_mul(0x9E37_79B9_7F4A_7C15),
                    LogPlace::new(segment, position),
                )
            })
            .collect();
        let table = HintTable::new(&places);
        assert_eq!((table.shape.offset_bytes, table.shape.command_bytes()), (6, 8));
        for wanted in places.iter().step_by(9_973) {
            let hash = u64::from(wanted.place.segment).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            assert!(table.places(hash).any(|place| place == *wanted));
        }
    }

    #[test]
    fn what_is_applied_or_gone_is_not_found() {
        for seed in 0..20 {
            let mut places = many_places(seed);
            let mut table = HintTable::new(&places);
            let is_gone = |segment: u32| segment.is_multiple_of(3);
            table.leave_out(is_gone);
            places.retain(|place| !is_gone(place.place.segment));
            while let Some(hash) = table.any_hash() {
                let prefix = prefix_of(hash);
                let at =
                    places.iter().position(|place| place.prefix == prefix).expect("a command of that hash");
                let oldest = table.places(hash).next().unwrap();
                assert_eq!(oldest, places[at]);
                table.applied(oldest);
                places.remove(at);
                let left = places.iter().filter(|place| place.prefix == prefix);
                assert!(table.places(hash).eq(left.copied()), "seed {seed}");
            }
            assert!(places.is_empty() && table.is_empty(), "seed {seed}");
        }
    }
}
