//! Texts and lists, as commands and states have them.

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

/// Bytes of an element of a list, at least.
const ELEMENT_BYTES: usize = 4;

pub(super) fn put_text(out: &mut FieldWriter, text: &str) {
    out.put_bytes(text.as_bytes());
}

/// Appends a count and each element.
pub(super) fn put_list<T>(
    out: &mut FieldWriter,
    list: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    mut put: impl FnMut(&mut FieldWriter, T),
) {
    let list = list.into_iter();
    out.put_u32(list.len() as u32);
    list.for_each(|element| put(out, element));
}

pub(super) fn take_list<T>(
    fields: &mut FieldReader<'_>,
    name: &'static str,
    mut take: impl FnMut(&mut FieldReader<'_>) -> Result<T, StateFault>,
) -> Result<Vec<T>, StateFault> {
    (0..fields.count(ELEMENT_BYTES, name)?).map(|_| take(fields)).collect()
}

/// The name of a setting, and its value.
pub(super) fn take_setting(fields: &mut FieldReader<'_>) -> Result<(String, String), StateFault> {
    Ok((fields.string("setting")?, fields.string("value of a setting")?))
}

/// The id of a topic, and the number of one of its partitions.
pub(super) fn take_partition(fields: &mut FieldReader<'_>) -> Result<(u32, u32), StateFault> {
    Ok((fields.u32("topic id")?, fields.u32("partition")?))
}
