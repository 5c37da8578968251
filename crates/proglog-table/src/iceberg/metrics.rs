//! The counts and bounds of a data file's columns, by which readers skip it.

use proglog_schema::ColumnType;
use serde::{Deserialize, Serialize};

use crate::columns::{Column, ERROR_ID, OFFSET_ID, TIMESTAMP_ID};
use crate::data_file::DataFile;
use crate::evidence::Kind;
use crate::parquet_file::{Bound, LeafStatistics, RowGroup};

/// So many leaves have metrics, and `error`.
const LEAVES_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ByField<T> {
    key: i32,
    value: T,
}

/// In a bound, each character is one byte.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metrics {
    column_sizes: Option<Vec<ByField<u64>>>,
    value_counts: Option<Vec<ByField<u64>>>,
    null_value_counts: Option<Vec<ByField<u64>>>,
    nan_value_counts: Option<Vec<ByField<u64>>>,
    lower_bounds: Option<Vec<ByField<String>>>,
    upper_bounds: Option<Vec<ByField<String>>>,
}

fn put<T>(map: &mut Option<Vec<ByField<T>>>, key: i32, value: T) {
    map.get_or_insert_default().push(ByField { key, value });
}

/// The field id of each leaf, or `None` within a list or a map, where Iceberg keeps no metrics.
fn leaf_ids(columns: &[Column], is_repeated: bool, ids: &mut Vec<Option<i32>>) {
    for column in columns {
        match column.kind {
            Kind::Scalar(_) => ids.push((!is_repeated).then_some(column.id)),
            kind => leaf_ids(&column.children, is_repeated || kind != Kind::Struct, ids),
        }
    }
}

impl Metrics {
    pub(crate) fn of(columns: &[Column], groups: &[RowGroup]) -> Metrics {
        let (mut metrics, mut ids) = (Metrics::default(), Vec::new());
        leaf_ids(columns, false, &mut ids);
        let leaves = ids.into_iter().enumerate().filter_map(|(leaf, id)| Some((leaf, id?)));
        for (_, (leaf, id)) in
            leaves.enumerate().filter(|(count, (_, id))| *count < LEAVES_MAX || *id == ERROR_ID)
        {
            let mut chunks = groups.iter().map(|group| &group.chunks[leaf]);
            let bytes = chunks.clone().map(|chunk| chunk.pages.len() as u64).sum();
            let Some(first) = chunks.next() else { break };
            let total: LeafStatistics =
                chunks.fold(first.statistics.clone(), |sum, chunk| sum.plus(&chunk.statistics));
            put(&mut metrics.column_sizes, id, bytes);
            metrics.put(id, total.of, [total.values, total.nulls], total.bounds().map(|(bounds, _)| bounds));
            if total.of == ColumnType::Double {
                put(&mut metrics.nan_value_counts, id, total.nans);
            }
        }
        metrics
    }

    /// What the state knows of any file.
    pub(crate) fn of_positions(file: &DataFile) -> Metrics {
        let mut metrics = Metrics::default();
        for (id, extremes) in [(OFFSET_ID, file.offsets), (TIMESTAMP_ID, file.micros)] {
            let bounds = extremes.bounds.map(|bounds| bounds.map(|it| Bound::Integer(it.into())));
            metrics.put(id, ColumnType::Long, [file.rows, extremes.nulls], bounds);
        }
        metrics
    }

    fn put(&mut self, id: i32, of: ColumnType, [values, nulls]: [u64; 2], bounds: Option<[Bound; 2]>) {
        put(&mut self.value_counts, id, values);
        put(&mut self.null_value_counts, id, nulls);
        for (map, bound) in
            [&mut self.lower_bounds, &mut self.upper_bounds].into_iter().zip(bounds.into_iter().flatten())
        {
            put(map, id, serialized(of, bound).into_iter().map(char::from).collect());
        }
    }
}

/// As appendix D of the specification has a single value.
fn serialized(of: ColumnType, bound: Bound) -> Vec<u8> {
    match (bound, of) {
        (Bound::Bytes(bytes), _) => bytes,
        (Bound::Double(number), _) => number.to_le_bytes().to_vec(),
        (Bound::Integer(number), ColumnType::Boolean) => vec![number as u8],
        (Bound::Integer(number), ColumnType::Date) => (number as i32).to_le_bytes().to_vec(),
        (Bound::Integer(number), ColumnType::Decimal(..)) => {
            let sign_bits = if number < 0 { number.leading_ones() } else { number.leading_zeros() };
            number.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec()
        }
        (Bound::Integer(number), _) => (number as i64).to_le_bytes().to_vec(),
    }
}
