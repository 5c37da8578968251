//! The keys and values of `consume` as JSON, if they name a schema.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use proglog_kafka::client::FetchedRecord;
use proglog_node::meta::{MetaState, Schemas};
use proglog_partition::tier::Tier;
use proglog_schema::{Decoder, Framed, RecordPart, Schema, SchemaId, Source, qualify};
use serde::Deserialize;

use super::client::{ask, parse, wait};
use crate::cli::exit::{No, WrongUsage};
use crate::cli::http::{Refusal, in_path};
use crate::cli::server_arg::ServerArg;

/// A registry that does not answer is asked again for this long.
const PATIENCE: Duration = Duration::from_secs(5);

/// Where the schemas are.
pub(in crate::cli) enum Origin {
    Server(Box<ServerArg>),
    /// With its last copy of the registry.
    Store(Arc<Tier>, Arc<Schemas>),
}

/// The id of a schema, and JSON.
pub(in crate::cli) type Decoded = Option<(i32, String)>;

pub(in crate::cli) struct Decoding {
    origin: Origin,
    /// As the prefix of its subjects. Without one, the subject of a topic decides.
    context: String,
    /// By topic, for keys and for values.
    decoders: BTreeMap<String, [Decoder; 2]>,
    /// All ids, if they were asked for since the last fetch. Many binary values only look as if they had one.
    ids: Option<BTreeSet<i32>>,
    /// The ids whose first failure was told. Unknown ones count as one.
    told: BTreeSet<Option<SchemaId>>,
}

/// A registry's answer for an id or a GUID. Older nodes do not repeat the id.
#[derive(Deserialize)]
struct Found {
    id: Option<i32>,
    #[serde(flatten)]
    source: Source,
}

/// The inner error is a refusal, which another try would not change.
fn patiently<T>(ask: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<Result<T, String>> {
    let begun = Instant::now();
    loop {
        match ask() {
            Err(error) if error.is::<No>() || error.is::<WrongUsage>() || error.is::<Refusal>() => {
                return Ok(Err(error.to_string()));
            }
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(PATIENCE / 25),
            answer => return answer.map(Ok),
        }
    }
}

impl Origin {
    fn ids(&mut self) -> anyhow::Result<BTreeSet<i32>> {
        match self {
            // An older server has no registry.
            Origin::Server(server) => Ok(patiently(|| ask(server, "/schemas/ids"))?.unwrap_or_default()),
            Origin::Store(tier, schemas) => {
                if let Some(view) = wait(tier.present())?
                    && let Some((state, _)) = wait(tier.state(&view, MetaState::decode))?
                {
                    *schemas = Arc::clone(state.schemas());
                }
                Ok(schemas.keys().map(|key| key.id).collect())
            }
        }
    }

    fn load(&self, id: SchemaId, subject: &str) -> anyhow::Result<Result<(i32, Schema), String>> {
        let server = match self {
            Origin::Server(server) => server,
            Origin::Store(_, schemas) => {
                return Ok(schemas
                    .load(id, subject)
                    .unwrap_or_else(|| Err("the registry does not have it".to_string())));
            }
        };
        let (kind, known_id) = if let SchemaId::Id(id) = id { ("ids", Some(id)) } else { ("guids", None) };
        let path = format!("/schemas/{kind}/{id}?referenceFormat=qualified&subject={}", in_path(subject));
        let load = || {
            let Found { id, source } = ask(server, &path)?;
            let id = id.or(known_id).context("the server has not named the id of a GUID")?;
            Ok(parse(server, &source)?.map(|schema| (id, schema)))
        };
        Ok(patiently(load)?.flatten())
    }
}

impl Decoding {
    pub(in crate::cli) fn new(origin: Origin, context: Option<&str>) -> Decoding {
        let context = context.map(|name| format!(":.{}:", name.trim_matches([':', '.']))).unwrap_or_default();
        Decoding { origin, context, decoders: BTreeMap::new(), ids: None, told: BTreeSet::new() }
    }

    /// The next records may have newer schemas.
    pub(in crate::cli) fn note_fetch(&mut self) {
        self.ids = None;
    }

    pub(in crate::cli) fn key_and_value(&mut self, topic: &str, record: &FetchedRecord) -> [Decoded; 2] {
        [(RecordPart::Key, &record.key), (RecordPart::Value, &record.value)].map(|(part, bytes)| {
            let headers = record.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref()));
            let framed = Framed::of(part, bytes.as_deref()?, headers)?;
            let learned = self.learn(topic, part, framed.schema).map_err(|error| format!("{error:#}"));
            let decoder = &self.decoders[topic][part as usize];
            let decoded = learned.and_then(|()| decoder.decode(&framed));
            if let Err(reason) = &decoded && self.told.insert(decoder.knows(framed.schema).then_some(framed.schema)) {
                let (FetchedRecord { offset, partition, .. }, part) = (record, part.name());
                tracing::warn!("the {part} at offset {offset} of partition {partition} is shown as bytes, and so are others like it: {reason}");
            }
            decoder.numeric_id(framed.schema).zip(decoded.ok())
        })
    }

    fn learn(&mut self, topic: &str, part: RecordPart, id: SchemaId) -> anyhow::Result<()> {
        const UNREADABLE: &str = "the registry cannot be read";

        if !self.decoders.contains_key(topic) {
            self.decoders.insert(topic.to_string(), Default::default());
        }
        let decoder = &mut self.decoders.get_mut(topic).expect("it was inserted")[part as usize];
        if decoder.knows(id) {
            return Ok(());
        }
        // After a failure, nothing more is asked until the next fetch.
        let ids =
            self.ids.replace(BTreeSet::new()).map_or_else(|| self.origin.ids(), Ok).context(UNREADABLE)?;
        let may_exist = if let SchemaId::Id(id) = id { ids.contains(&id) } else { !ids.is_empty() };
        if may_exist {
            let subject = qualify("", &(self.context.clone() + &part.subject(topic)));
            decoder.learn(id, self.origin.load(id, &subject).context(UNREADABLE)?);
        }
        self.ids = Some(ids);
        Ok(())
    }
}
