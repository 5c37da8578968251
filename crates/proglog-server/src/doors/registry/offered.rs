//! The schema that a request brings, and which stored one it equals.

use std::cell::Cell;

use proglog_node::meta::{RegisteredSchema, SubjectVersion};
use proglog_schema::{
    Contract, Format, Guid, Reference, SCHEMA_BYTES_MAX, Schema, Source, VERSION_PROPERTY, context_of,
    qualify,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::fault::{Fault, Outcome, refuse};
use super::view::View;

/// Level 8 has stored no resolved digests. A search parses so many of its latest versions for them.
const PARSES_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Sent {
    pub(super) schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    pub(super) id: Option<i32>,
    pub(super) version: Option<i32>,
    /// These two count only in an import.
    pub(super) guid: Option<Guid>,
    pub(super) ts: Option<i64>,
    #[serde(flatten)]
    contract: Contract,
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
    propagate_schema_tags: Option<bool>,
}

impl Sent {
    pub(super) fn has_text(&self) -> bool {
        self.schema.as_ref().is_some_and(|text| !text.trim().is_empty())
    }

    pub(super) fn has_contract(&self) -> bool {
        !self.contract.is_absent()
    }

    pub(super) fn set_source(&mut self, Source { format, references, text }: Source) {
        (self.schema_type, self.references, self.schema) =
            (Some(format.to_string()), Some(references), Some(text));
    }
}

pub(super) struct Offered {
    /// As it would be stored.
    pub(super) source: Source,
    pub(super) contract: Contract,
    /// An import can have brought a schema that does not parse, and its clients must still find it.
    parsed: Outcome<Schema>,
    unparsed_digest: String,
}

impl Offered {
    pub(super) fn new(view: &View, subject: &str, sent: &Sent, with_deleted: bool) -> Outcome<Offered> {
        let edits_tags = [&sent.schema_tags_to_add, &sent.schema_tags_to_remove]
            .into_iter()
            .flatten()
            .any(|tags| !tags.is_empty());
        if edits_tags || sent.propagate_schema_tags == Some(true) {
            refuse!(
                NotPermitted,
                "schemaTagsToAdd, schemaTagsToRemove and propagateSchemaTags are not supported: write the tags into the schema or its metadata"
            );
        }
        let (text, mut references) =
            (sent.schema.clone().unwrap_or_default(), sent.references.clone().unwrap_or_default());
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(Fault::too_large());
        }
        let named = sent.schema_type.clone().filter(|name| !name.is_empty());
        let Ok(format) = serde_json::from_value::<Option<Format>>(named.into()) else {
            refuse!(InvalidSchema, "schemaType must be AVRO, PROTOBUF or JSON");
        };
        for Reference { name, subject: referred, version } in &mut references {
            let full = qualify(subject, referred);
            if full != *referred {
                view.require_contracts("contexts")?;
            }
            view.authorize_read(&full)?;
            let found = view.version(&full, *version, with_deleted);
            (*version, _) = found
                .map_err(|fault| Fault::invalid(format!("the reference {name:.80}: {:.300}", fault.1)))?;
        }
        let mut source = Source { format: format.unwrap_or_default(), references, text };
        let (unparsed_digest, parsed) =
            (Schema::unparsed_digest(&source), view.parse(source.clone(), subject));
        if let Ok(schema) = &parsed {
            source.text.clone_from(&schema.source.text);
        }
        let contract = sent.contract.clone();
        let contract = if view.has_contracts { contract } else { contract.without_empty_parts() };
        Ok(Offered { source, contract, parsed, unparsed_digest })
    }

    pub(super) fn parsed(&self) -> Outcome<&Schema> {
        self.parsed.as_ref().map_err(Fault::clone)
    }

    fn digests(&self) -> [&str; 2] {
        self.parsed
            .as_ref()
            .map_or([&self.unparsed_digest; 2], |it| [&it.digest, &it.resolved_digest])
            .map(String::as_str)
    }

    /// Its contract with what it inherits from the latest version, between the defaults and overrides of the subject.
    pub(super) fn contract_for_new_version(&self, view: &View, subject: &str) -> Contract {
        let mut contract = self.contract.clone();
        if let Some((_, latest)) = view.versions(subject, false).next_back() {
            contract = contract.inheriting(&view.schema_of(subject, latest).contract);
        }
        view.config(subject).apply_to(contract)
    }

    fn has_references_of(&self, known: &RegisteredSchema, subject: &str) -> bool {
        let is_same = |one: &Reference, other: &Reference| {
            (&one.name, one.version) == (&other.name, other.version)
                && qualify(subject, &one.subject) == qualify(subject, &other.subject)
        };
        known.references.len() == self.source.references.len()
            && self.source.references.iter().all(|own| known.references.iter().any(|it| is_same(own, it)))
    }

    /// Whether a schema in the context of `subject` is this one, apart from its contract.
    pub(super) fn has_source_of(&self, known: &RegisteredSchema, subject: &str) -> bool {
        // A digest depends on the parser of the release that made it.
        let has_text = [self.digests()[0], &self.unparsed_digest].contains(&&*known.digest)
            || known.plain_text() == Some(&self.source.text);
        known.format == self.source.format && has_text && self.has_references_of(known, subject)
    }

    /// Whether it is a stored schema as Java's serializers send it: without idle attributes, and with the referred types inside.
    fn is_resolved_form_of(&self, view: &View, subject: &str, version: SubjectVersion) -> bool {
        let known = view.schema_of(subject, version);
        let resolved_digest = || match &known.resolved_digest {
            None if known.format == Format::Avro => {
                view.parse_version(subject, version).ok().map(|it| it.resolved_digest)
            }
            stored => Some(stored.as_ref().unwrap_or(&known.digest).clone()),
        };
        known.format == self.source.format
            && (self.source.references.is_empty() || self.has_references_of(known, subject))
            && resolved_digest().as_deref() == Some(self.digests()[1])
    }

    /// The last of these versions that has this schema with one of the contracts. An earlier contract is preferred.
    pub(super) fn find<V: DoubleEndedIterator<Item = (i32, SubjectVersion)>>(
        &self,
        view: &View,
        subject: &str,
        contracts: &[Contract],
        versions: impl Fn() -> V,
    ) -> Option<(i32, SubjectVersion)> {
        let mut contracts = Vec::from_iter(contracts);
        contracts.dedup();
        let search = |has_source: &dyn Fn(SubjectVersion) -> bool| {
            contracts.iter().find_map(|contract| {
                versions().rfind(|(number, version)| {
                    self.is_same_contract(contract, &view.schema_of(subject, *version).contract, *number)
                        && has_source(*version)
                })
            })
        };
        search(&|version| self.has_source_of(view.schema_of(subject, version), subject)).or_else(|| {
            let parses = Cell::new(0);
            search(&|version| {
                let needs_parse = view.schema_of(subject, version).resolved_digest.is_none();
                parses.update(|count| count + usize::from(needs_parse));
                (!needs_parse || parses.get() <= PARSES_MAX)
                    && self.is_resolved_form_of(view, subject, version)
            })
        })
    }

    /// The property `confluent:version` counts only if the request has it.
    fn is_same_contract(&self, wanted: &Contract, known: &Contract, number: i32) -> bool {
        let [wanted_number, known_number] = [wanted, known].map(|it| it.property(VERSION_PROPERTY));
        if wanted_number.is_none() && known_number.is_none() {
            return wanted == known;
        }
        let without_number = |contract: &Contract| contract.clone().with_property(VERSION_PROPERTY, None);
        self.contract
            .property(VERSION_PROPERTY)
            .is_none_or(|sent| sent == known_number.unwrap_or(&number.to_string()))
            && without_number(wanted) == without_number(known)
    }

    /// The id of an equal schema in the context of `subject`.
    pub(super) fn known_id(&self, view: &View, subject: &str, contract: &Contract) -> Option<i32> {
        let Source { references, text, .. } = &self.source;
        let by_text = view.schemas.with_guid(Guid::of(text, references, contract));
        let keys = view.schemas.with_content(self.digests()[0], references, contract).chain(by_text);
        let is_equal =
            |known: &RegisteredSchema| known.contract == *contract && self.has_source_of(known, subject);
        keys.filter(|key| key.context == context_of(subject))
            .find(|key| view.schemas.get(key).is_some_and(is_equal))
            .map(|key| key.id)
    }

    /// In the newest layout that all nodes read.
    pub(super) fn to_registered(
        &self,
        view: &View,
        contract: Contract,
        guid: Option<Guid>,
    ) -> Outcome<RegisteredSchema> {
        let (source, digests) = (self.source.clone(), self.digests().map(str::to_string));
        let own_guid = Guid::of(&source.text, &source.references, &contract);
        if !contract.is_absent() || guid.is_some_and(|guid| guid != own_guid) {
            view.require_contracts("metadata, rules and imported GUIDs")?;
        }
        Ok(match (view.has_contracts, digests) {
            (true, digests) => {
                RegisteredSchema::compressed(source, digests, guid.unwrap_or(own_guid), contract)
            }
            (false, [digest, _]) => RegisteredSchema::plain(source, digest),
        })
    }
}
