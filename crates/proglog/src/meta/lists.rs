//! Texts and lists, as commands and states have them.

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

/// Bytes of an element of a list, at least.
const ELEMENT_BYTES: usize = 4;

pub(super) fn put_text(out: &mut FieldWriter, text: &str) {
    out.put_bytes(text.as_bytes());
}

/// Appends a count and each element.
pub(super) fn put_list<T>(out: &mut FieldWriter, list: &[T], mut put: impl FnMut(&mut FieldWriter, &T)) {
    out.put_u32(list.len() as u32);
    list.iter().for_each(|element| put(out, element));
}

pub(super) fn take_list<T>(
    fields: &mut FieldReader<'_>,
    name: &'static str,
    mut take: impl FnMut(&mut FieldReader<'_>) -> Result<T, StateFault>,
) -> Result<Vec<T>, StateFault> {
    (0..fields.count(ELEMENT_BYTES, name)?).map(|_| take(fields)).collect()
}
