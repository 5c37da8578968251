//! Spells the commands in hints and examples for the program that is running.
//!
//! An install provides `lsfs`, and `proglog`, `seekfs` or `kvs` may be installed without it. Nodes of older releases write the
//! products' spelling.

use std::path::Path;

/// A product's spelling, and that of `lsfs`. The first match wins.
const SPELLINGS: [(&str, &str); 22] = [
    ("proglog acl", "lsfs acl"),
    ("proglog cert", "lsfs cert"),
    ("proglog cluster", "lsfs cluster"),
    ("proglog consume", "lsfs consume"),
    ("proglog group", "lsfs groups"),
    ("proglog produce", "lsfs produce"),
    ("proglog profile", "lsfs profile"),
    ("proglog quota", "lsfs quota"),
    ("proglog recover", "lsfs recover"),
    ("proglog schema", "lsfs schemas"),
    ("proglog serve ", "lsfs up "),
    ("proglog status", "lsfs status"),
    ("proglog table", "lsfs tables"),
    ("proglog top", "lsfs top"),
    ("proglog topic", "lsfs topics"),
    ("proglog transaction", "lsfs transactions"),
    ("proglog user", "lsfs user"),
    ("proglog ", "lsfs proglog "),
    ("seekfs mount", "lsfs mount"),
    ("seekfs publish", "lsfs publish"),
    ("seekfs ", "lsfs seekfs "),
    ("kvs ", "lsfs kvs "),
];

/// The product whose name this process was started by, or else `lsfs`.
pub fn running() -> &'static str {
    let path = std::env::args_os().next().unwrap_or_default();
    match Path::new(&path).file_name().and_then(|name| name.to_str()) {
        Some("kvs") => "kvs",
        Some("proglog") => "proglog",
        Some("seekfs" | "seekfs-ctl" | "seekfs-daemon" | "mount.seekfs") => "seekfs",
        _ => "lsfs",
    }
}

/// Respells the command at the start of a text for a program. A command that the program lacks stays as it is.
pub fn spelled_for(program: &str, text: &str) -> String {
    let respelled = SPELLINGS.iter().find_map(|&(of_product, of_lsfs)| {
        let (from, to) = if program == "lsfs" { (of_product, of_lsfs) } else { (of_lsfs, of_product) };
        let rest = text.strip_prefix(from).filter(|_| to.starts_with(program))?;
        let is_whole_word = from.ends_with(' ') || !rest.starts_with(|next: char| next.is_alphanumeric());
        is_whole_word.then(|| format!("{to}{rest}"))
    });
    respelled.unwrap_or_else(|| text.to_string())
}

/// Respells each command that follows `opener`.
pub(crate) fn spelled_after(opener: &str, program: &str, text: &str) -> String {
    let mut parts = text.split(opener);
    let first = parts.next().unwrap_or_default().to_string();
    parts.fold(first, |done, part| done + opener + &spelled_for(program, part))
}

/// Respells the examples and the long description of a command and its subcommands.
#[cfg(feature = "commands")]
pub fn help_for(program: &str, mut command: clap::Command) -> clap::Command {
    if let Some(about) = command.get_long_about().map(ToString::to_string) {
        command = command.long_about(spelled_after("`", program, &about));
    }
    let respelled = |examples: &clap::builder::StyledStr| {
        let examples = examples.to_string().replace("/var/lib/proglog", &format!("/var/lib/{program}"));
        let openers = ["\n  ", "| ", "$(", "; ", "&& "];
        openers.iter().fold(examples, |text, opener| spelled_after(opener, program, &text))
    };
    if let Some(examples) = command.get_after_help().map(respelled) {
        command = command.after_help(examples);
    }
    if let Some(examples) = command.get_after_long_help().map(respelled) {
        command = command.after_long_help(examples);
    }
    command.mut_subcommands(|below| help_for(program, below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_is_spelled_for_the_program_that_shows_it() {
        for (program, of_product, of_lsfs) in [
            ("proglog", "see `proglog topic trim`, `proglog top`", "see `lsfs topics trim`, `lsfs top`"),
            ("proglog", "`proglog serve --help`", "`lsfs up --help`"),
            (
                "proglog",
                "`proglog servers`, `proglog fsck DIR`",
                "`lsfs proglog servers`, `lsfs proglog fsck DIR`",
            ),
            ("seekfs", "`seekfs publish`, `seekfs gc`", "`lsfs publish`, `lsfs seekfs gc`"),
            ("kvs", "`kvs repair` fixes `kvs` stores", "`lsfs kvs repair` fixes `kvs` stores"),
        ] {
            for text in [of_product, of_lsfs] {
                assert_eq!(spelled_after("`", "lsfs", text), of_lsfs);
                assert_eq!(spelled_after("`", program, text), of_product);
            }
        }
        for foreign in ["lsfs repair DIR", "lsfs publish"] {
            assert_eq!(spelled_for("proglog", foreign), foreign);
        }
    }
}
