//! Avro container files without compression, written and read through the JSON of their entries.

use std::collections::BTreeMap;

use proglog_schema::{Encoder, Format, Schema, Source};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::FormatError;

/// No header has it, since a header is text.
const SYNC: &[u8; 16] = b"\xffsync of tables\xff";
/// The decoder takes a block at once, and bounds its work.
const BLOCK_ENTRIES: usize = 20;

fn parse(schema: &str) -> Result<Schema, String> {
    let source = Source { format: Format::Avro, references: Vec::new(), text: schema.to_string() };
    Schema::parse(&source, &|_| unreachable!("it has no references"))
}

fn encoder(schema: &str) -> Result<Encoder, String> {
    parse(schema)?.into_encoder(0, None).map(Encoder::without_id)
}

fn encode(encoder: &Encoder, value: &impl Serialize) -> Result<Vec<u8>, String> {
    encoder.encode(&serde_json::to_vec(value).map_err(|error| error.to_string())?, false)
}

pub(super) fn header(schema: &str, mut about: BTreeMap<&str, String>) -> Result<Vec<u8>, FormatError> {
    about.extend([("avro.schema", schema.to_string()), ("avro.codec", "null".to_string())]);
    let about = encoder(r#"{"type": "map", "values": "string"}"#).and_then(|map| encode(&map, &about));
    Ok([b"Obj\x01", &about.map_err(FormatError::Manifest)?[..], SYNC].concat())
}

pub(super) fn write(
    mut header: Vec<u8>,
    schema: &str,
    entries: &[impl Serialize],
) -> Result<Vec<u8>, FormatError> {
    let mut append = || {
        let (of_entry, of_long) = (encoder(schema)?, encoder(r#""long""#)?);
        for entries in entries.chunks(BLOCK_ENTRIES) {
            let block =
                entries.iter().map(|entry| encode(&of_entry, entry)).collect::<Result<Vec<_>, _>>()?.concat();
            let parts =
                [encode(&of_long, &entries.len())?, encode(&of_long, &block.len())?, block, SYNC.to_vec()];
            header.extend(parts.concat());
        }
        Ok(())
    };
    append().map_err(FormatError::Manifest)?;
    Ok(header)
}

/// The header and the entries of a file that [`write`] has written.
pub(super) fn read<'a, T: DeserializeOwned>(
    file: &'a [u8],
    schema: &str,
) -> Result<(&'a [u8], Vec<T>), FormatError> {
    let cut_short = || FormatError::Manifest("it is cut short".to_string());
    let array =
        parse(&format!(r#"{{"type": "array", "items": {schema}}}"#)).map_err(FormatError::Manifest)?;
    let header_bytes = file.windows(SYNC.len()).position(|it| it == SYNC).ok_or_else(cut_short)? + SYNC.len();
    let ((header, mut rest), mut entries) = (file.split_at(header_bytes), Vec::new());
    while !rest.is_empty() {
        let json =
            array.decode(&take_block(&mut rest).ok_or_else(cut_short)?).map_err(FormatError::Manifest)?;
        let block: Vec<T> =
            serde_json::from_str(&json).map_err(|error| FormatError::Manifest(error.to_string()))?;
        entries.extend(block);
    }
    Ok((header, entries))
}

/// The next block, encoded as an array.
fn take_block(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let (count, size) = (take_varint(rest)?, take_varint(rest)?);
    let zigzag = size.iter().rfold(0usize, |number, byte| number << 7 | usize::from(byte & 0x7f));
    let array = [count, rest.split_off(..zigzag >> 1)?, &[0]].concat();
    *rest = rest.strip_prefix(SYNC)?;
    Some(array)
}

fn take_varint<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    rest.split_off(..=rest.iter().position(|byte| *byte < 0x80)?)
}
