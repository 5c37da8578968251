//! Our words for the flags of kcat, rpk and Kafka's own tools.

use clap::error::{ContextKind, ContextValue, ErrorKind};

const HINTS: [(&str, &str); 14] = [
    (
        "-b --broker --brokers --broker-list --bootstrap-server --bootstrap-servers",
        "brokers are named with --server HOST:PORT, after the command",
    ),
    ("-X --property --command-config", "settings are flags here, such as --server, --user and --tls-ca-file"),
    (
        "-o --offset --from-beginning",
        "`consume` reads from the beginning, or with --from WHERE and --until WHERE",
    ),
    ("-t --topic --topics", "the topic is an argument, as in `consume orders`; `groups reset` takes --topic"),
    ("-c --num --max-messages", "`consume` stops after --count N"),
    ("-e --exit", "`consume` ends at the last record, unless it has --follow"),
    ("%", "-f is --follow here; `consume` prints by --format '{key} {value}\\n'"),
    ("-J", "JSON is printed with --json"),
    ("-G", "`consume` joins a group with --group NAME"),
    ("-l", "files are arguments, as in `produce orders FILE`"),
    ("-C -P -L", "these are the commands `consume`, `produce` and `topics`"),
    ("--to-earliest --to-latest --to-offset --to-datetime --by-duration", "`groups reset` takes --to WHERE"),
    ("--execute", "`groups reset` acts unless it has --dry-run"),
    ("--create --list --describe --alter --delete", "this is a command, as in `topics create orders`"),
];

/// Adds a hint to an error about such a flag.
pub fn for_kafka_users(mut error: clap::Error) -> clap::Error {
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let flag = if flag.starts_with('%') { "%" } else { flag }
        && let Some((_, hint)) = HINTS.iter().find(|(flags, _)| flags.split(' ').any(|known| known == flag))
    {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*hint).into()]));
    }
    error
}
