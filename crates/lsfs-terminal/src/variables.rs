//! Settings from the environment. An empty variable is not set, and `LSFS_X` stands in for `PROGLOG_X`.

use std::ffi::{OsStr, OsString};

#[cfg(feature = "commands")]
use clap::{Arg, Command};

/// If this is empty, a secret has failed to arrive, and the default would admit everybody. It is passed on to be refused.
const NEVER_EMPTY: &str = "SEEKFS_API_TOKENS";

/// The variable that supplies the setting `name`, and its value.
pub fn find(name: &str) -> Option<(String, OsString)> {
    spellings(name).find_map(|name| {
        let value = std::env::var_os(&name).filter(|value| is_setting(&name, value))?;
        Some((name, value))
    })
}

/// The value of a setting, if it is text.
pub fn text(name: &str) -> Option<String> {
    find(name)?.1.into_string().ok()
}

/// Whether a variable without a flag is `true` or `1`.
pub fn is_on(name: &str) -> bool {
    text(name).is_some_and(|text| text == "1" || text.eq_ignore_ascii_case("true"))
}

/// The variable of the setting `name` that is set but empty, if there is one.
pub fn find_empty(name: &str) -> Option<String> {
    spellings(name).find(|name| std::env::var_os(name).is_some_and(|value| value.is_empty()))
}

fn spellings(name: &str) -> impl Iterator<Item = String> {
    let alias = name.strip_prefix("PROGLOG_").map(|rest| format!("LSFS_{rest}"));
    std::iter::once(name.to_string()).chain(alias)
}

/// Makes the flags of a command and its subcommands read their variables as [`find`] does.
#[cfg(feature = "commands")]
pub fn apply(command: Command) -> Command {
    command.mut_args(apply_to_flag).mut_subcommands(apply)
}

#[cfg(feature = "commands")]
fn apply_to_flag(flag: Arg) -> Arg {
    let Some(name) = flag.get_env().and_then(OsStr::to_str) else { return flag };
    match find(name) {
        Some((alias, _)) if alias != name => {
            let alias: &'static str = alias.leak();
            flag.env(alias)
        }
        None if std::env::var_os(name).is_some() => flag.env(None::<&'static str>),
        _ => flag,
    }
}

fn is_setting(name: &str, value: &OsStr) -> bool {
    // For a service `lsfs-rpc`, Kubernetes gives each pod LSFS_RPC_PORT=tcp://10.0.0.1:8400.
    let scheme = value.to_str().and_then(|text| text.split_once("://"));
    let is_service_link = name.ends_with("_PORT") && matches!(scheme, Some(("tcp" | "udp" | "sctp", _)));
    !is_service_link && (!value.is_empty() || name == NEVER_EMPTY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_values_and_service_links_are_no_settings() {
        for (name, value, expected) in [
            ("LSFS_RPC_PORT", "9092", true),
            ("LSFS_RPC_PORT", "", false),
            ("LSFS_RPC_PORT", "tcp://10.0.0.1:8400", false),
            ("LSFS_SERVER", "tcp://10.0.0.1:8400", true),
            (NEVER_EMPTY, "", true),
        ] {
            assert_eq!(is_setting(name, OsStr::new(value)), expected, "{name}={value}");
        }
    }
}
