//! The keys and values of `consume` as JSON, if they begin with the id of a schema.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use proglog_kafka::client::FetchedRecord;
use proglog_node::meta::{MetaState, Schemas};
use proglog_partition::tier::Tier;
use proglog_schema::{Decoder, Schema, id_of};

use super::client::{ask, parse, wait};
use crate::cli::exit::{No, WrongUsage};
use crate::cli::http::Refusal;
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
    decoder: Decoder,
    /// All ids, if they were asked for since the last fetch. Many binary values only look as if they had one.
    ids: Option<BTreeSet<i32>>,
    /// The ids whose first failure was told. Unknown ones count as one.
    told: BTreeSet<Option<i32>>,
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
                Ok(schemas.by_id.keys().copied().collect())
            }
        }
    }

    fn load(&self, id: i32) -> anyhow::Result<Result<Schema, String>> {
        Ok(match self {
            Origin::Server(server) => {
                patiently(|| parse(server, &ask(server, &format!("/schemas/ids/{id}"))?))?.flatten()
            }
            Origin::Store(_, schemas) => {
                Schema::parse(&schemas.by_id[&id].source, &|it| schemas.referred(it))
            }
        })
    }
}

impl Decoding {
    pub(in crate::cli) fn new(origin: Origin) -> Decoding {
        Decoding { origin, decoder: Decoder::default(), ids: None, told: BTreeSet::new() }
    }

    /// The next records may have newer schemas.
    pub(in crate::cli) fn note_fetch(&mut self) {
        self.ids = None;
    }

    pub(in crate::cli) fn key_and_value(&mut self, record: &FetchedRecord) -> [Decoded; 2] {
        [("key", &record.key), ("value", &record.value)].map(|(part, bytes)| {
            let bytes = bytes.as_deref()?;
            let id = id_of(bytes)?;
            let decoded = self.learn(id).map_err(|error| format!("{error:#}")).and_then(|()| self.decoder.decode(bytes));
            if let Err(reason) = &decoded && self.told.insert(self.decoder.knows(id).then_some(id)) {
                let FetchedRecord { offset, partition, .. } = record;
                tracing::warn!("the {part} at offset {offset} of partition {partition} is shown as bytes, and so are others like it: {reason}");
            }
            Some((id, decoded.ok()?))
        })
    }

    fn learn(&mut self, id: i32) -> anyhow::Result<()> {
        const UNREADABLE: &str = "the registry cannot be read";

        if self.decoder.knows(id) {
            return Ok(());
        }
        // After a failure, nothing more is asked until the next fetch.
        let ids =
            self.ids.replace(BTreeSet::new()).map_or_else(|| self.origin.ids(), Ok).context(UNREADABLE)?;
        if ids.contains(&id) {
            self.decoder.learn(id, self.origin.load(id).context(UNREADABLE)?);
        }
        self.ids = Some(ids);
        Ok(())
    }
}
