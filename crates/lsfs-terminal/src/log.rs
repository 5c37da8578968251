//! Logging of the engine's state changes, on standard error.

use std::fmt;
use std::io::{self, IsTerminal, Write};

use tracing::Level;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{EnvFilter, filter_fn};
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, layer};
use tracing_subscriber::prelude::*;

#[cfg(feature = "opentelemetry")]
use crate::traces::Export;
use crate::variables;

/// A filter names a module of the log server as `proglog::raft`, whichever crate has it, and one of the node without its part.
const ALIASES: [(&str, &str); 12] = [
    ("proglog::", "proglog_kafka::"),
    ("proglog::", "proglog_node::"),
    ("proglog::", "proglog_partition::"),
    ("proglog::", "proglog_replication::"),
    ("proglog::", "proglog_server::"),
    ("proglog::", "proglog_wire::"),
    ("proglog::node::", "proglog_node::node::admin::"),
    ("proglog::node::", "proglog_node::node::membership::"),
    ("proglog::node::", "proglog_node::node::offline::"),
    ("proglog::node::", "proglog_node::node::replicas::"),
    ("proglog::node::", "proglog_node::node::security::"),
    ("proglog::node::", "proglog_node::node::tasks::"),
];

/// What a line of the log looks like.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
#[allow(missing_docs, reason = "their texts would be in the help of every subcommand")]
pub enum Format {
    Text,
    Json,
}

/// Traces are exported until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Logging {
    #[cfg(feature = "opentelemetry")]
    _export: Option<Export>,
}

/// Checks a filter given on the command line.
pub fn parse_filter(text: &str) -> Result<String, String> {
    match EnvFilter::try_new(text) {
        Ok(_) => Ok(text.to_string()),
        Err(error) => Err(format!("{error}; good ones are `debug` or `warn,lsfs=trace`")),
    }
}

/// Starts logging: what `filter` says, else what `RUST_LOG` says, else what `usual` says, else warnings.
///
/// Errors are not among the warnings: the engine returns each one too, and it then ends the command with a message. A server
/// has a usual filter, since it goes on.
pub fn install(format: Format, filter: Option<&str>, usual: Option<&str>) -> Logging {
    let from_environment =
        variables::text(EnvFilter::DEFAULT_ENV).filter(|text| EnvFilter::try_new(text).is_ok());
    let asked = filter.map(str::to_string).or(from_environment).or_else(|| usual.map(str::to_string));
    // h2 says a line for each hostile connection, and s3s one for each key that is not there: who
    // wants that names them.
    let quiet = |text: String, name| if text.contains(name) { text } else { format!("{text},{name}=off") };
    let asked = asked.map(|text| ["h2", "s3s"].into_iter().fold(text, quiet));
    let asked = asked.map(|text| EnvFilter::new(with_aliases(&text)));
    let warnings = filter_fn(|event| *event.level() == Level::WARN);
    let has_colour =
        io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|set| set.is_empty());
    let text = layer().fmt_fields(EscapedFields).with_writer(io::stderr).with_ansi(has_colour);
    let json = layer().json().flatten_event(true).with_current_span(false).with_writer(|| EscapedLines);
    let registry = tracing_subscriber::registry().with(match (format, asked) {
        (Format::Text, Some(asked)) => text.with_filter(asked).boxed(),
        (Format::Text, None) => text.without_time().with_target(false).with_filter(warnings).boxed(),
        (Format::Json, Some(asked)) => json.with_filter(asked).boxed(),
        (Format::Json, None) => json.with_filter(warnings).boxed(),
    });
    #[cfg(feature = "opentelemetry")]
    {
        let export = collector_variable().map(|_| Export::start()).transpose();
        // Even a layer that is `None` would be asked about each span.
        match &export {
            Ok(Some(export)) => registry.with(export.layer()).init(),
            _ => registry.init(),
        }
        let export = export.inspect_err(|error| tracing::warn!(%error, "no traces are sent"));
        Logging { _export: export.ok().flatten() }
    }
    #[cfg(not(feature = "opentelemetry"))]
    {
        registry.init();
        if let Some(name) = collector_variable() {
            tracing::warn!(
                "no traces are sent: {name} is set, but this program was built without the feature opentelemetry"
            );
        }
        Logging {}
    }
}

/// The variable that names a collector of traces, unless another one turns their export off.
fn collector_variable() -> Option<String> {
    let is_off = variables::is_on("OTEL_SDK_DISABLED")
        || variables::text("OTEL_TRACES_EXPORTER").is_some_and(|name| name.eq_ignore_ascii_case("none"));
    let endpoints = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
    endpoints.into_iter().find_map(variables::find).map(|(name, _)| name).filter(|_| !is_off)
}

/// Repeats each directive of a filter for the targets that its own is an alias of.
fn with_aliases(filter: &str) -> String {
    let mut whole = filter.to_string();
    for (alias, target) in ALIASES {
        for rest in filter.split(',').filter_map(|directive| directive.trim().strip_prefix(alias)) {
            whole.extend([",", target, rest]);
        }
    }
    whole
}

/// Control characters as JSON writes them. Text of a client could else forge a line, or steer a terminal.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter.is_control() {
            true => escaped += &format!("\\u{:04x}", u32::from(letter)),
            false => escaped.push(letter),
        }
    }
    escaped
}

/// Escapes messages and values, and leaves the colours around them alone.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escaped(&text))
    }
}

/// Standard error for whole lines of JSON, which by itself escapes only the first 32 control characters.
struct EscapedLines;

impl Write for EscapedLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = escaped(String::from_utf8_lossy(line).trim_end()) + "\n";
        io::stderr().write_all(text.as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
