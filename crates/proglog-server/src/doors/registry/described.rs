//! A schema in an answer.

use proglog_node::meta::{RegisteredSchema, SchemaKey, SubjectVersion};
use proglog_schema::{Contract, Format, Guid, Source};
use serde::Serialize;

use super::fault::{Fault, Outcome};
use super::named::Named;
use super::view::View;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Described<'a> {
    #[serde(flatten)]
    place: Option<Place<'a>>,
    id: i32,
    guid: Guid,
    #[serde(flatten)]
    pub(super) source: Source,
    #[serde(flatten)]
    contract: &'a Contract,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_id: Option<i32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) aliases: Vec<&'a str>,
}

#[derive(Serialize)]
struct Place<'a> {
    subject: &'a str,
    version: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    ts: Option<i64>,
    deleted: bool,
}

impl<'a> Described<'a> {
    /// In the format that the request asks for.
    pub(super) fn new(
        view: &View,
        named: &Named,
        key: &SchemaKey,
        schema: &'a RegisteredSchema,
    ) -> Outcome<Described<'a>> {
        let mut source = schema.source().map_err(Fault::damaged)?;
        let parse = || view.parse(source.clone(), &key.context);
        match (named.format.as_str(), source.format) {
            ("serialized", Format::Protobuf) => {
                source.text = parse()?.serialized().map_err(Fault::invalid)?
            }
            ("resolved", Format::Avro) if !source.references.is_empty() => {
                source.text = parse()?.resolved().map_err(Fault::invalid)?;
            }
            _ => {}
        }
        Ok(Described {
            place: None,
            id: key.id,
            guid: schema.guid,
            source: if named.reference_format == "qualified" {
                source.qualified(&key.context)
            } else {
                source
            },
            contract: &schema.contract,
            max_id: None,
            aliases: Vec::new(),
        })
    }

    pub(super) fn at(self, subject: &'a str, (number, version): (i32, SubjectVersion)) -> Described<'a> {
        let place = Place { subject, version: number, ts: version.time_ms, deleted: version.is_deleted };
        Described { place: Some(place), ..self }
    }

    /// A version that the caller may read.
    pub(super) fn version(
        view: &'a View,
        named: &Named,
        subject: &'a str,
        version: (i32, SubjectVersion),
    ) -> Outcome<Described<'a>> {
        let key = SchemaKey::new(version.1.id, subject);
        Ok(Described::new(view, named, &key, view.schema_of(subject, version.1))?.at(subject, version))
    }
}
