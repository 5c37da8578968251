//! A schema as the registry keeps it.

use std::cell::RefCell;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_schema::{Contract, Format, Guid, Reference, SCHEMA_BYTES_MAX, Source};

use super::ENTRY_BYTES;
use super::layout::{put_json, take_json};
use crate::meta::stored::Stored;

const COMPRESSION_LEVEL: i32 = 9;

thread_local! {
    /// Making one takes longer than decompressing a usual schema.
    static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredSchema {
    pub format: Format,
    /// As they were sent. A subject without a context is in that of the schema.
    pub references: Vec<Reference>,
    text: Text,
    pub digest: String,
    /// `None` in the layout of level 8.
    pub resolved_digest: Option<String>,
    pub guid: Guid,
    pub contract: Contract,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Text {
    /// In the layout of level 8.
    Plain(String),
    Zstd {
        length: u32,
        frame: Vec<u8>,
    },
}

/// The GUID that a schema would have if its text were its digest. Equal schemas share it, whatever their layout.
pub(super) fn content_key(digest: &str, references: &[Reference], contract: &Contract) -> Guid {
    let mut references = references.to_vec();
    references.sort_by(|one, other| one.name.cmp(&other.name));
    Guid::of(digest, &references, contract)
}

impl RegisteredSchema {
    /// In the layout of level 8, which all nodes read.
    pub fn plain(Source { format, references, text }: Source, digest: String) -> RegisteredSchema {
        let contract = Contract::default();
        let guid = Guid::of(&text, &references, &contract);
        RegisteredSchema {
            format,
            references,
            text: Text::Plain(text),
            digest,
            resolved_digest: None,
            guid,
            contract,
        }
    }

    /// In the layout of level 12.
    pub fn compressed(
        Source { format, references, text }: Source,
        [digest, resolved_digest]: [String; 2],
        guid: Guid,
        contract: Contract,
    ) -> RegisteredSchema {
        let mut frame =
            zstd::bulk::compress(text.as_bytes(), COMPRESSION_LEVEL).expect("any bytes can be compressed");
        frame.shrink_to_fit();
        let text = Text::Zstd { length: text.len() as u32, frame };
        RegisteredSchema {
            format,
            references,
            text,
            digest,
            resolved_digest: Some(resolved_digest),
            guid,
            contract,
        }
    }

    /// `None` unless it has the layout of level 8.
    pub fn plain_text(&self) -> Option<&str> {
        if let Text::Plain(text) = &self.text { Some(text) } else { None }
    }

    pub fn source(&self) -> Result<Source, String> {
        let text = match &self.text {
            Text::Plain(text) => text.clone(),
            Text::Zstd { length, frame } => DECOMPRESSOR
                .with_borrow_mut(|zstd| zstd.decompress(frame, SCHEMA_BYTES_MAX.min(*length as usize)))
                .and_then(|bytes| String::from_utf8(bytes).map_err(std::io::Error::other))
                .map_err(|error| format!("the stored text of the schema is damaged: {error}"))?,
        };
        Ok(Source { format: self.format, references: self.references.clone(), text })
    }

    /// What it counts for in the size of the registry.
    pub fn bytes(&self) -> usize {
        let references = self.references.iter().map(|it| ENTRY_BYTES + it.name.len() + it.subject.len());
        match &self.text {
            Text::Plain(text) => text.len() + self.digest.len() + references.sum::<usize>(),
            Text::Zstd { .. } => {
                let mut out = FieldWriter::default();
                self.put(&mut out);
                out.into_bytes().len()
            }
        }
    }

    /// Writes the layout that it has. The reader must know which that is.
    pub(super) fn put(&self, out: &mut FieldWriter) {
        self.format.put(out);
        self.references.put(out);
        match &self.text {
            Text::Plain(text) => [text, &self.digest].into_iter().for_each(|text| text.put(out)),
            Text::Zstd { length, frame } => {
                length.put(out);
                out.put_bytes(frame);
                self.digest.put(out);
                self.resolved_digest.clone().filter(|resolved| *resolved != self.digest).put(out);
                (self.guid.0 as u64, (self.guid.0 >> 64) as u64).put(out);
                put_json(&self.contract, out);
            }
        }
    }

    pub(super) fn take(
        fields: &mut FieldReader<'_>,
        is_compressed: bool,
    ) -> Result<RegisteredSchema, StateFault> {
        let (format, references) = (Stored::take(fields, "format")?, Stored::take(fields, "references")?);
        if !is_compressed {
            let source = Source { format, references, text: fields.string("text")? };
            return Ok(RegisteredSchema::plain(source, fields.string("digest")?));
        }
        let text =
            Text::Zstd { length: fields.u32("length of a text")?, frame: fields.bytes("text")?.to_vec() };
        let digest = fields.string("digest")?;
        let resolved_digest: Option<String> = Stored::take(fields, "resolved digest")?;
        let (low, high) = <(u64, u64)>::take(fields, "GUID")?;
        Ok(RegisteredSchema {
            format,
            references,
            text,
            resolved_digest: resolved_digest.or_else(|| Some(digest.clone())),
            digest,
            guid: Guid(u128::from(high) << 64 | u128::from(low)),
            contract: take_json(fields, "metadata and rules")?,
        })
    }
}
