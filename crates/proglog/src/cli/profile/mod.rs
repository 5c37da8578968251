//! `proglog profile`: named connection settings.

mod file;

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use lsfs_terminal::exit::with_own_commands;
use lsfs_terminal::{output, variables};
use serde_json::json;
use toml::Table;

use super::columns::table;
use super::connection::Connection;
use super::exit::{No, WrongUsage};

pub(super) use file::Profiles;

/// The keys of a profile that it can do without.
const OPTIONAL_KEYS: [&str; 7] = [
    "tls-ca-file",
    "tls-cert-file",
    "tls-key-file",
    "tls-password-file",
    "token-file",
    "user",
    "password-file",
];

/// Save the connection settings of clusters, and switch between them
///
/// A command takes each setting from its flag, else from the environment, else from the profile. The profile is that of --profile,
/// else that of LSFS_PROFILE, else the current profile. A profile holds the paths of secrets, never a secret itself.
///
/// A command that changes the cluster of the current profile names it on standard error. In a terminal, a destructive command also
/// asks for confirmation, unless it has --profile.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_long_help = "\
Examples:
  proglog profile create prod --server log1:8400 --tls-ca-file ca.pem
  proglog profile use prod"
)]
pub struct ProfileArgs {
    #[command(subcommand)]
    command: Option<ProfileCommand>,
    /// Print the profiles as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Subcommand)]
enum ProfileCommand {
    /// Create a profile from these flags
    #[command(
        mut_args(without_variable),
        after_long_help = "\
Examples:
  proglog profile create dev --server 127.0.0.1:8400 --use
  proglog profile create prod --server log1:8400 --token-file prod.token"
    )]
    Create {
        /// The profile name
        #[arg(value_parser = file::name)]
        name: String,
        /// Also select the new profile as the current profile
        #[arg(long = "use")]
        is_used: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Change the settings of a profile
    #[command(
        mut_args(without_variable),
        after_long_help = "\
Examples:
  proglog profile set prod --server log1:8400,log2:8400
  proglog profile set prod --unset token-file --user ann"
    )]
    Set {
        /// The profile name
        name: String,
        /// Remove this setting; may be repeated
        #[arg(long, value_name = "KEY", value_parser = OPTIONAL_KEYS)]
        unset: Vec<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Select the current profile, for commands that name no profile and no server
    #[command(after_long_help = "\
Examples:
  proglog profile use prod")]
    Use {
        /// The profile name
        name: String,
    },
    /// Deselect the current profile, so that commands use the node on this machine
    #[command(after_long_help = "\
Examples:
  proglog profile clear")]
    Clear,
    /// Print the name of the selected profile; exit with 1 if there is none
    #[command(after_long_help = "\
Examples:
  proglog profile current")]
    Current,
    /// List the profiles; * marks the selected profile
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog profile list"
    )]
    List {
        /// Print the profiles as one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Show the settings of a profile
    #[command(
        visible_alias = "print",
        after_long_help = "\
Examples:
  proglog profile describe prod"
    )]
    Describe {
        /// The profile name [default: the selected profile]
        name: Option<String>,
        /// Print the profile as one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Delete a profile; the files that it names stay
    #[command(
        visible_alias = "rm",
        after_long_help = "\
Examples:
  proglog profile delete dev"
    )]
    Delete {
        /// The profile name
        name: String,
    },
}

/// A profile must not pick up the variables that were exported for another cluster.
fn without_variable(flag: clap::Arg) -> clap::Arg {
    let flag = flag.env(None::<&'static str>);
    if flag.get_id() == "server" { flag.help("Bootstrap servers, separated by commas") } else { flag }
}

impl ProfileArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// If the profile does not exist or is invalid, or the file cannot be used.
    pub fn run(&self) -> anyhow::Result<()> {
        match &self.command {
            None => list(self.json),
            Some(ProfileCommand::List { json }) => list(*json),
            Some(ProfileCommand::Create { name, is_used, connection }) => create(name, connection, *is_used),
            Some(ProfileCommand::Set { name, unset, connection }) => set(name, connection, unset),
            Some(ProfileCommand::Use { name }) => select(Some(name.as_str())),
            Some(ProfileCommand::Clear) => select(None),
            Some(ProfileCommand::Current) => {
                output::show(format!("{}\n", expect_selected(&Profiles::read()?)?).as_bytes())
            }
            Some(ProfileCommand::Describe { name, json }) => describe(name.clone(), *json),
            Some(ProfileCommand::Delete { name }) => Profiles::update(|all| {
                all.get(name).map_err(No)?;
                all.profiles.remove(name);
                if all.current.take_if(|current| *current == *name).is_some() {
                    tracing::warn!(
                        "{name} was the current profile; commands now use the node on this machine"
                    );
                }
                Ok(())
            }),
        }
    }
}

/// The profile of commands without `--profile`.
fn selected(all: &Profiles) -> Option<String> {
    variables::text("PROGLOG_PROFILE").or_else(|| all.current.clone())
}

fn expect_selected(all: &Profiles) -> Result<String, No> {
    selected(all).ok_or_else(|| No("no profile is selected; `lsfs profile use NAME` selects one".to_string()))
}

/// Whether a command without flags may go elsewhere than to the node on this machine, because of a profile.
pub(super) fn is_any_selected() -> bool {
    Profiles::read().map_or(true, |all| selected(&all).is_some())
}

pub(super) fn names() -> Vec<String> {
    Profiles::read().map(|all| all.profiles.into_keys().collect()).unwrap_or_default()
}

/// The same settings with absolute paths, so that they work in any directory.
fn with_stable_paths(connection: &Connection) -> anyhow::Result<Connection> {
    let mut connection = connection.clone();
    for path in connection.files_mut() {
        let metadata = path.metadata().with_context(|| format!("could not read {}", path.display()))?;
        ensure!(
            metadata.is_file(),
            WrongUsage(format!("{} is not a regular file, so a profile cannot name it", path.display()))
        );
        *path = std::path::absolute(&*path)?;
    }
    let Connection { tls_key_file, tls_password_file, token_file, password_file, .. } = &connection;
    for secret in [tls_key_file, tls_password_file, token_file, password_file].into_iter().flatten() {
        if secret.metadata()?.mode() & 0o004 != 0 {
            tracing::warn!("other users may read the secret in {0}; run: chmod 600 {0}", secret.display());
        }
    }
    Ok(connection)
}

fn create(name: &str, connection: &Connection, is_used: bool) -> anyhow::Result<()> {
    ensure!(connection.server.is_some(), WrongUsage("a profile needs --server HOST:PORT".to_string()));
    connection.check()?;
    let connection = with_stable_paths(connection)?;
    Profiles::update(|all| {
        ensure!(
            all.profiles.insert(name.to_string(), connection).is_none(),
            WrongUsage(format!("profile {name} exists already; `lsfs profile set {name}` changes it"))
        );
        Ok(())
    })?;
    if is_used {
        return select(Some(name));
    }
    let hint = format!(
        "created profile {name}; add --profile {name} to a command, or run `lsfs profile use {name}`\n"
    );
    output::print(with_own_commands(hint).as_bytes())
}

fn set(name: &str, given: &Connection, unset: &[String]) -> anyhow::Result<()> {
    let given = Table::try_from(with_stable_paths(given)?)?;
    ensure!(
        !given.is_empty() || !unset.is_empty(),
        WrongUsage("nothing to change: give a flag such as --server, or --unset KEY".to_string())
    );
    Profiles::update(|all| {
        let mut settings = Table::try_from(all.get(name).map_err(No)?)?;
        settings.retain(|key, _| unset.iter().all(|unset| unset != key));
        settings.extend(given);
        let changed: Connection = settings.try_into()?;
        changed.check().map_err(|fault| WrongUsage(format!("profile {name}: {fault}; see --unset")))?;
        all.profiles.insert(name.to_string(), changed);
        Ok(())
    })
}

fn select(name: Option<&str>) -> anyhow::Result<()> {
    let mut text = "no profile is current; commands use the node on this machine\n".to_string();
    Profiles::update(|all| {
        if let Some(name) = name {
            text = format!("the current profile is {name} ({})\n", all.get(name).map_err(No)?.address());
        }
        all.current = name.map(str::to_string);
        Ok(())
    })?;
    for (variable, _) in ["PROGLOG_SERVER", "PROGLOG_PROFILE"].into_iter().filter_map(variables::find) {
        tracing::warn!("{variable} is set, and overrides the current profile until you unset it");
    }
    output::show(text.as_bytes())
}

fn to_json(name: &str, profile: &Connection) -> anyhow::Result<serde_json::Value> {
    let mut object = json!({"name": name});
    for (key, value) in Table::try_from(profile)? {
        object[key.replace('-', "_")] = json!(value);
    }
    Ok(object)
}

fn list(json: bool) -> anyhow::Result<()> {
    let all = Profiles::read()?;
    let current = selected(&all);
    if json {
        let profiles = all.profiles.iter().map(|(name, profile)| to_json(name, profile));
        let profiles = profiles.collect::<anyhow::Result<Vec<_>>>()?;
        return output::print_json(&json!({"current": current, "profiles": profiles}));
    }
    let rows = all.profiles.iter().map(|(name, profile)| {
        let mark = if current.as_ref() == Some(name) { "*" } else { "" };
        let tls = if profile.tls_ca_file.is_some() { "yes" } else { "no" };
        let login = match profile {
            Connection { user: Some(user), .. } => format!("user {user}"),
            Connection { token_file: Some(_), .. } => "token".to_string(),
            Connection { tls_cert_file: Some(_), .. } => "certificate".to_string(),
            _ => "-".to_string(),
        };
        vec![format!("{name}{mark}"), profile.address(), tls.to_string(), login]
    });
    output::show(table(&["profile", "server", "TLS", "authentication"], rows).as_bytes())
}

fn describe(name: Option<String>, json: bool) -> anyhow::Result<()> {
    let all = Profiles::read()?;
    let name = name.map_or_else(|| expect_selected(&all), Ok)?;
    let profile = all.get(&name).map_err(No)?;
    match json {
        true => output::print_json(&to_json(&name, profile)?),
        false => output::show(toml::to_string(profile)?.as_bytes()),
    }
}
