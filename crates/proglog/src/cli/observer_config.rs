//! The tables `[observers.NAME]` of the configuration file.

use proglog_node::node::Node;
use proglog_server::observers::{
    Alerts, Analytics, Backup, Counts, Forward, LogEventPublisher, ObserverError, ObserverOptions, Period,
    PublisherError,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use super::start::StartArg;

/// An observer that a server is to run.
#[derive(Clone)]
pub(super) struct Configured {
    name: String,
    /// The only node that runs it.
    node: Option<String>,
    options: ObserverOptions,
    kind: Kind,
}

/// Its settings may hold secrets.
impl std::fmt::Debug for Configured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

#[derive(Clone)]
enum Kind {
    Alerts(Alerts),
    Analytics(Analytics),
    Backup(Backup),
    Forward(Forward),
    Metrics(Counts),
}

/// The settings of all kinds, and the rest.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Settings {
    kind: String,
    topic: String,
    node: Option<String>,
    from: Option<Value>,
    max_lag: Option<u64>,
    patience: Option<Period>,
    #[serde(flatten)]
    of_kind: Table,
}

fn parse<T: DeserializeOwned>(value: impl Into<Value>) -> Result<T, ObserverError> {
    value.into().try_into().map_err(|error: toml::de::Error| {
        let text = error.to_string().trim_end().replace('\n', " ");
        let common = "; all kinds have `topic`, `node`, `from`, `max-lag` and `patience`";
        format!("{text}{}", if text.starts_with("unknown field") { common } else { "" }).into()
    })
}

/// Reads and checks all observers, before anything is started.
pub(super) fn read(observers: Value) -> Result<Vec<Configured>, String> {
    let observers: Table = parse(observers).map_err(|_| "each observer is a table [observers.NAME]")?;
    let one = |(name, table): (String, Value)| {
        Configured::read(&name, table).map_err(|error| format!("observer {name}: {error}"))
    };
    observers.into_iter().map(one).collect()
}

impl Configured {
    fn read(name: &str, table: Value) -> Result<Configured, ObserverError> {
        LogEventPublisher::check_name(name)?;
        let Settings { kind, topic, node, from, max_lag, patience, of_kind } = parse(table)?;
        let mut options = ObserverOptions { max_lag, ..ObserverOptions::of(topic) };
        options.patience = patience.map_or(options.patience, Period::duration);
        options.from = match from {
            None => options.from,
            Some(Value::String(text)) => text.parse::<StartArg>()?.0,
            Some(Value::Integer(number)) => number.to_string().parse::<StartArg>()?.0,
            Some(_) => {
                return Err("from is an offset, or a text such as \"end\" or \"2026-01-31T11:40Z\"".into());
            }
        };
        let kind = match kind.as_str() {
            "alerts" => Kind::Alerts(parse(of_kind)?),
            "analytics" => Kind::Analytics(parse(of_kind)?),
            "backup" => Kind::Backup(parse(of_kind)?),
            "forward" => Kind::Forward(parse(of_kind)?),
            "metrics" => Kind::Metrics(parse(of_kind)?),
            other => {
                return Err(format!(
                    "there is no kind {other:?}, but alerts, analytics, backup, forward and metrics"
                )
                .into());
            }
        };
        match &kind {
            Kind::Alerts(alerts) if alerts.timeout.duration() >= options.patience => {
                return Err(
                    format!("timeout must be less than patience, which is {:?}", options.patience).into()
                );
            }
            Kind::Alerts(alerts) => alerts.check()?,
            Kind::Backup(_) if max_lag.is_some() => {
                return Err("a backup must not skip records: take max-lag out".into());
            }
            Kind::Backup(Backup { dir }) if dir.starts_with("~") => {
                return Err("only a shell knows ~: write the whole path".into());
            }
            Kind::Forward(Forward { server, .. }) if server.contains("://") => {
                return Err("server is HOST:PORT, and no URL".into());
            }
            Kind::Forward(forward) => drop(forward.security()?),
            _ => {}
        }
        Ok(Configured { name: name.to_string(), node, options, kind })
    }

    pub(super) fn start(self, here: &Node, publisher: &LogEventPublisher) -> Result<(), PublisherError> {
        let (Configured { name, node, options, kind }, nodes) = (self, here.nodes(""));
        match node {
            Some(node) if node == here.identity().name => {}
            Some(node) => {
                if nodes.iter().all(|known| known.name != node) {
                    tracing::warn!(
                        "observer {name} is for the node {node}, and the cluster has none of this name yet"
                    );
                }
                return Ok(());
            }
            None if nodes.len() > 1 => tracing::warn!(
                "each node that has observer {name} runs its own; set node = NAME to choose one"
            ),
            None => {}
        }
        match kind {
            Kind::Alerts(alerts) => publisher.add(&name, options, move |state| alerts.open(state)),
            Kind::Analytics(analytics) => publisher.add(&name, options, move |state| analytics.open(state)),
            Kind::Backup(backup) => publisher.add(&name, options, move |_| backup.open()),
            Kind::Forward(forward) => publisher.add(&name, options, move |_| forward.open()),
            Kind::Metrics(counts) => publisher.add(&name, options, move |state| counts.open(state)),
        }
    }
}
