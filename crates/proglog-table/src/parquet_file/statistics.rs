//! Counts and bounds of a leaf column, for Parquet's footer and Iceberg's manifests.

use parquet::basic::Type as Physical;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::file::statistics::{Statistics, ValueStatistics};
use proglog_schema::ColumnType;

use super::schema::{physical_type, width_of};

/// Longer strings are cut.
const BOUND_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub(crate) enum Bound {
    /// Also a boolean, a time, or an unscaled decimal.
    Integer(i128),
    Double(f64),
    /// The first bytes. One more than [`BOUND_BYTES`] shows that the value is longer.
    Bytes(Vec<u8>),
}

impl Bound {
    pub(super) fn of_bytes(value: &[u8]) -> Bound {
        Bound::Bytes(value[..value.len().min(BOUND_BYTES + 1)].to_vec())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct LeafStatistics {
    pub(crate) of: ColumnType,
    /// With nulls.
    pub(crate) values: u64,
    pub(crate) nulls: u64,
    pub(crate) nans: u64,
    /// The least and the greatest value. NaN is neither.
    pub(super) extremes: Option<[Bound; 2]>,
}

impl LeafStatistics {
    pub(crate) fn plus(self, other: &LeafStatistics) -> LeafStatistics {
        let extremes = match (self.extremes, other.extremes.clone()) {
            (Some([least, greatest]), Some([low, high])) => {
                Some([if low < least { low } else { least }, if high > greatest { high } else { greatest }])
            }
            (one, other) => one.or(other),
        };
        let (values, nulls, nans) =
            (self.values + other.values, self.nulls + other.nulls, self.nans + other.nans);
        LeafStatistics { of: self.of, values, nulls, nans, extremes }
    }

    /// A lower and an upper bound, and whether both are values of the column.
    pub(crate) fn bounds(&self) -> Option<([Bound; 2], bool)> {
        Some(match self.extremes.clone()? {
            // Readers may order -0.0 before 0.0, or take them for equal.
            [Bound::Double(least), Bound::Double(greatest)] => {
                ([if least == 0.0 { -0.0 } else { least }, greatest + 0.0].map(Bound::Double), true)
            }
            [Bound::Bytes(least), Bound::Bytes(greatest)] => {
                let (is_exact, is_text) =
                    (least.len().max(greatest.len()) <= BOUND_BYTES, self.of != ColumnType::Binary);
                let upper =
                    if greatest.len() <= BOUND_BYTES { greatest } else { round_up(&greatest, is_text)? };
                ([prefix(&least, is_text).to_vec(), upper].map(Bound::Bytes), is_exact)
            }
            integers => (integers, true),
        })
    }

    pub(super) fn for_parquet(&self) -> Statistics {
        let integer = |bound| if let Bound::Integer(number) = bound { number } else { 0 };
        match physical_type(self.of) {
            Physical::BOOLEAN => Statistics::Boolean(self.typed(|bound| integer(bound) != 0)),
            Physical::INT32 => Statistics::Int32(self.typed(|bound| integer(bound) as i32)),
            Physical::INT64 => Statistics::Int64(self.typed(|bound| integer(bound) as i64)),
            Physical::DOUBLE => {
                Statistics::Double(self.typed(|it| if let Bound::Double(it) = it { it } else { 0.0 }))
            }
            Physical::BYTE_ARRAY => Statistics::ByteArray(
                self.typed(|it| if let Bound::Bytes(bytes) = it { bytes.into() } else { ByteArray::new() }),
            ),
            _ => Statistics::FixedLenByteArray(self.typed(|bound| {
                FixedLenByteArray::from(integer(bound).to_be_bytes()[16 - width_of(self.of)..].to_vec())
            })),
        }
    }

    fn typed<T>(&self, convert: impl Fn(Bound) -> T) -> ValueStatistics<T> {
        let (bounds, is_exact) = self.bounds().unzip();
        let (min, max) = bounds.map(|bounds| bounds.map(convert).into()).unzip();
        let is_exact = is_exact == Some(true);
        ValueStatistics::new(min, max, None, Some(self.nulls), false)
            .with_min_is_exact(is_exact)
            .with_max_is_exact(is_exact)
    }
}

/// Text is cut between two characters.
fn prefix(value: &[u8], is_text: bool) -> &[u8] {
    let cut = &value[..value.len().min(BOUND_BYTES)];
    if is_text { cut.utf8_chunks().next().map_or(&[], |chunk| chunk.valid().as_bytes()) } else { cut }
}

/// A short value above all that begin with the prefix of this one.
fn round_up(value: &[u8], is_text: bool) -> Option<Vec<u8>> {
    let cut = prefix(value, is_text);
    if !is_text {
        let at = cut.iter().rposition(|byte| *byte < u8::MAX)?;
        return Some([&cut[..at], &[cut[at] + 1]].concat());
    }
    let text = str::from_utf8(cut).ok()?;
    let (at, next) =
        text.char_indices().rev().find_map(|(at, last)| Some((at, (last..=char::MAX).nth(1)?)))?;
    Some(format!("{}{next}", &text[..at]).into_bytes())
}
