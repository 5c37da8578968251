//! One leaf column of one row group: a data page, after a dictionary page if it has few different values.

use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash};
use std::sync::Arc;

use ahash::AHasher;
use bytes::Bytes;
use parquet::basic::{Compression, Encoding, Type as Physical, ZstdLevel};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use proglog_schema::ColumnType;

use super::hybrid::{self, bit_width};
use super::schema::{physical_type, width_of};
use super::statistics::{Bound, LeafStatistics};
use crate::error::FormatError;

/// A column of distinct values gives its dictionary up soon. An entry takes at least four bytes, so an index has 16 bits.
const DICTIONARY_BYTES_MAX: usize = 64 << 10;
const ZSTD_LEVEL: i32 = 1;

/// For each entry of a leaf, how many of its optional ancestors are there, and at which list it repeats.
pub(crate) struct Levels {
    pub(crate) definitions: Vec<u8>,
    pub(crate) max_definition: u8,
    /// Empty outside of lists.
    pub(crate) repetitions: Vec<u8>,
    pub(crate) max_repetition: u8,
}

/// The values that are not null.
pub(crate) enum Values<'a> {
    Booleans(Vec<bool>),
    Integers(Vec<i64>),
    Decimals(Vec<i128>),
    Doubles(Vec<f64>),
    Bytes(Vec<Cow<'a, [u8]>>),
}

pub(crate) struct Chunk {
    pub(crate) pages: Bytes,
    pub(crate) statistics: LeafStatistics,
    /// Where the data page begins.
    data_offset: u64,
    uncompressed_bytes: usize,
    is_zstd: bool,
}

/// The values of a data page, with the page and the size of their dictionary.
#[derive(Default)]
struct Encoded {
    data: Vec<u8>,
    dictionary: Option<(Vec<u8>, usize)>,
}

impl Chunk {
    pub(crate) fn encode(of: ColumnType, levels: &Levels, values: Values<'_>) -> Result<Chunk, FormatError> {
        let mut page = Encoded::default();
        for (levels, greatest) in
            [(&levels.repetitions, levels.max_repetition), (&levels.definitions, levels.max_definition)]
        {
            if greatest > 0 {
                let mut runs = Vec::new();
                hybrid::encode(levels, bit_width(greatest.into()), &mut runs);
                page.data.extend((runs.len() as u32).to_le_bytes().into_iter().chain(runs));
            }
        }
        let (count, nans, extremes) = page.put_values(of, &values);
        // Text is most of a file, and gets the better compression. A sum spends its time in decompressing numbers, so they get the
        // faster one. Offsets and ids, which count up, shrink to a third of that with the better one.
        let is_zstd = match &values {
            Values::Integers(numbers) => page.dictionary.is_none() && counts_up(numbers),
            other => matches!(other, Values::Bytes(_)),
        };
        let entries = levels.definitions.len();
        let statistics =
            LeafStatistics { of, values: entries as u64, nulls: (entries - count) as u64, nans, extremes };
        let mut chunk =
            Chunk { pages: Bytes::new(), statistics, data_offset: 0, uncompressed_bytes: 0, is_zstd };
        chunk.write_pages(&page)?;
        Ok(chunk)
    }

    fn write_pages(&mut self, Encoded { data, dictionary }: &Encoded) -> Result<(), ParquetError> {
        let compress = |bytes: &[u8]| match self.is_zstd {
            true => Ok(Bytes::from(zstd::bulk::compress(bytes, ZSTD_LEVEL)?)),
            false => {
                snap::raw::Encoder::new().compress_vec(bytes).map(Bytes::from).map_err(ParquetError::from)
            }
        };
        let mut pages = Vec::new();
        if let Some((bytes, count)) = dictionary {
            let (buf, num_values) = (compress(bytes)?, *count as u32);
            pages.push((
                Page::DictionaryPage { buf, num_values, encoding: Encoding::PLAIN, is_sorted: false },
                bytes.len(),
            ));
        }
        let page = Page::DataPage {
            buf: compress(data)?,
            num_values: self.statistics.values as u32,
            encoding: if dictionary.is_some() { Encoding::RLE_DICTIONARY } else { Encoding::PLAIN },
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        pages.push((page, data.len()));
        let mut out = TrackedWrite::new(Vec::new());
        for (page, bytes) in pages {
            let written = SerializedPageWriter::new(&mut out).write_page(CompressedPage::new(page, bytes))?;
            self.data_offset = written.offset;
            self.uncompressed_bytes += written.uncompressed_size;
        }
        self.pages = out.into_inner()?.into_boxed_slice().into();
        Ok(())
    }

    pub(super) fn describe(
        &self,
        leaf: &ColumnDescPtr,
        rows: usize,
    ) -> Result<ColumnCloseResult, ParquetError> {
        let has_dictionary = self.data_offset > 0;
        let encodings = [Encoding::PLAIN, Encoding::RLE]
            .into_iter()
            .chain(has_dictionary.then_some(Encoding::RLE_DICTIONARY));
        let metadata = ColumnChunkMetaData::builder(Arc::clone(leaf))
            .set_compression(if self.is_zstd {
                Compression::ZSTD(ZstdLevel::default())
            } else {
                Compression::SNAPPY
            })
            .set_encodings(encodings.collect())
            .set_num_values(self.statistics.values as i64)
            .set_total_compressed_size(self.pages.len() as i64)
            .set_total_uncompressed_size(self.uncompressed_bytes as i64)
            .set_dictionary_page_offset(has_dictionary.then_some(0))
            .set_data_page_offset(self.data_offset as i64)
            .set_statistics(self.statistics.for_parquet())
            .build()?;
        let (bytes_written, rows_written) = (self.pages.len() as u64, rows as u64);
        Ok(ColumnCloseResult {
            bytes_written,
            rows_written,
            metadata,
            bloom_filter: None,
            column_index: None,
            offset_index: None,
        })
    }
}

fn counts_up(numbers: &[i64]) -> bool {
    2 * numbers.windows(2).filter(|pair| pair[1].wrapping_sub(pair[0]) == 1).count() > numbers.len()
}

impl Encoded {
    /// Returns how many values there are, how many of them are NaN, and their extremes.
    fn put_values(&mut self, of: ColumnType, values: &Values<'_>) -> (usize, u64, Option<[Bound; 2]>) {
        let (width, is_big_endian) = (width_of(of), physical_type(of) == Physical::FIXED_LEN_BYTE_ARRAY);
        match values {
            Values::Booleans(values) => {
                hybrid::pack(values, 1, &mut self.data);
                (values.len(), 0, extremes(values.iter().copied(), |it| Bound::Integer(it.into())))
            }
            Values::Integers(values) => {
                self.put(values.iter().copied(), |number, out| match width {
                    4 => out.extend_from_slice(&(number as i32).to_le_bytes()),
                    _ => out.extend_from_slice(&number.to_le_bytes()),
                });
                (values.len(), 0, extremes(values.iter().copied(), |it| Bound::Integer(it.into())))
            }
            Values::Decimals(values) => {
                self.put(values.iter().copied(), |number, out| match is_big_endian {
                    true => out.extend_from_slice(&number.to_be_bytes()[16 - width..]),
                    false => out.extend_from_slice(&number.to_le_bytes()[..width]),
                });
                (values.len(), 0, extremes(values.iter().copied(), Bound::Integer))
            }
            Values::Doubles(values) => {
                self.put(values.iter().map(|it| it.to_bits()), |bits, out| {
                    out.extend_from_slice(&bits.to_le_bytes())
                });
                let nans = values.iter().filter(|it| it.is_nan()).count() as u64;
                (
                    values.len(),
                    nans,
                    extremes(values.iter().copied().filter(|it| !it.is_nan()), Bound::Double),
                )
            }
            Values::Bytes(values) => {
                let all = values.iter().map(AsRef::<[u8]>::as_ref);
                let different = self.put(all.clone(), |bytes, out| {
                    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
                    out.extend_from_slice(bytes);
                });
                let bound = |(_, bytes)| Bound::of_bytes(bytes);
                let extremes = match different {
                    Some(different) => extremes(different.into_iter().map(sort_key), bound),
                    None => extremes(all.map(sort_key), bound),
                };
                (values.len(), 0, extremes)
            }
        }
    }

    /// Returns the different values, if it has made a dictionary of them.
    fn put<T: Copy + Eq + Hash>(
        &mut self,
        values: impl ExactSizeIterator<Item = T> + Clone,
        put_plain: impl Fn(T, &mut Vec<u8>),
    ) -> Option<Vec<T>> {
        let Some((page, different, indexes)) = dictionary_of(values.clone(), &put_plain) else {
            self.data.reserve(8 * values.len());
            values.for_each(|value| put_plain(value, &mut self.data));
            return None;
        };
        let width = bit_width(different.len() - 1);
        self.data.push(width as u8);
        hybrid::encode(&indexes, width, &mut self.data);
        self.dictionary = Some((page, different.len()));
        Some(different)
    }
}

/// It orders as the bytes do, but most comparisons end at the number.
fn sort_key(bytes: &[u8]) -> (u128, &[u8]) {
    let prefix = match (bytes.first_chunk::<16>(), bytes.first_chunk(), bytes.last_chunk()) {
        (Some(first), ..) => u128::from_be_bytes(*first),
        (None, Some(first), Some(last)) => {
            u128::from(u64::from_be_bytes(*first)) << 64
                | u128::from(u64::from_be_bytes(*last)) << (8 * (16 - bytes.len()))
        }
        _ => bytes.iter().rfold(0, |prefix, byte| prefix >> 8 | u128::from(*byte) << 120),
    };
    (prefix, bytes)
}

/// The page of the different values, those values in any order, and the index of each value. `None` if that would save little.
fn dictionary_of<T: Copy + Eq + Hash>(
    values: impl ExactSizeIterator<Item = T>,
    put_plain: impl Fn(T, &mut Vec<u8>),
) -> Option<(Vec<u8>, Vec<T>, Vec<u16>)> {
    let mut known = HashMap::<T, u16, BuildHasherDefault<AHasher>>::default();
    let (mut page, mut indexes, mut last) = (Vec::new(), Vec::with_capacity(values.len()), None);
    for value in values {
        let index = match last {
            Some((same, index)) if same == value => index,
            _ => {
                let next = known.len() as u16;
                *known.entry(value).or_insert_with(|| {
                    put_plain(value, &mut page);
                    next
                })
            }
        };
        if page.len() > DICTIONARY_BYTES_MAX {
            return None;
        }
        last = Some((value, index));
        indexes.push(index);
    }
    (2 * known.len() < indexes.len()).then(|| (page, known.into_keys().collect(), indexes))
}

fn extremes<T: Copy + PartialOrd>(
    mut values: impl Iterator<Item = T>,
    bound: impl Fn(T) -> Bound,
) -> Option<[Bound; 2]> {
    let first = values.next()?;
    let widen = |[least, greatest]: [T; 2], value: T| {
        [if value < least { value } else { least }, if value > greatest { value } else { greatest }]
    };
    Some(values.fold([first; 2], widen).map(bound))
}
