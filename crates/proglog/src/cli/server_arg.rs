//! Where the server is, and who calls it: the flags of all commands that are clients.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use lsfs_terminal::text::{self, FILE_MAX};
use lsfs_terminal::{node, variables};
use proglog_kafka::client::{Client, ClientError, Credentials, Security};
use proglog_kafka::token_file::with_token_file;
use proglog_wire::tls::{ClientTls, Pem, may_hold_key, open_key_store, open_trust_store};

use super::connection::Connection;
use super::exit::{No, WrongUsage};
use super::profile::{self, Profiles};

/// A server that starts serves within this time, unless it has many partitions.
const START_TIME: Duration = Duration::from_secs(2);

/// The cluster of a command, from its flags, the environment and a profile.
#[derive(Clone, Default)]
pub(super) struct ServerArg {
    /// The bootstrap servers, separated by commas.
    pub(super) server: String,
    connection: Connection,
    profile: ProfileChoice,
    /// Whether the user has been told which cluster the command changes.
    is_announced: Arc<AtomicBool>,
    /// The files are read once: they may be pipes.
    security: Arc<OnceLock<Security>>,
}

/// The part that a profile has in choosing the cluster.
#[derive(Clone, Default)]
enum ProfileChoice {
    #[default]
    None,
    /// The command names the profile, or one of its servers.
    Explicit(String),
    /// Only `profile use` has chosen it, perhaps long ago.
    Current(String),
    /// The command names the profile, but the environment names another server.
    Overridden(String),
    /// The reason why the profile cannot be read. It is reported on connecting, since a parent command parses these flags too.
    Unusable(String),
}

impl Args for ServerArg {
    fn augment_args(command: Command) -> Command {
        let profile = Arg::new("profile")
            .long("profile")
            .env("PROGLOG_PROFILE")
            .value_name("NAME")
            .help("Take the connection settings from this profile [default: the current profile]");
        Connection::augment_args(command).arg(profile)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ServerArg::augment_args(command)
    }
}

impl FromArgMatches for ServerArg {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ServerArg, clap::Error> {
        let given = Connection::from_arg_matches(matches)?;
        let (profile, settings) = choose_profile(&given, matches)
            .unwrap_or_else(|reason| (ProfileChoice::Unusable(reason), Connection::default()));
        let connection = given.or(settings);
        Ok(ServerArg { server: connection.address(), connection, profile, ..ServerArg::default() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = ServerArg::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Finds the profile that applies, and its settings. They go to a server outside the profile only if both are given as flags.
fn choose_profile(given: &Connection, matches: &ArgMatches) -> Result<(ProfileChoice, Connection), String> {
    let named = matches.get_one::<String>("profile");
    let read = || {
        let all = Profiles::read().map_err(|error| format!("{error:#}"))?;
        let name = named.or(all.current.as_ref());
        name.map(|name| all.get(name).map(|settings| (name.clone(), settings.clone()))).transpose()
    };
    // A command with only a server must not fail because of a profile.
    let found = if given.server.is_some() && named.is_none() { read().ok().flatten() } else { read()? };
    let Some((name, settings)) = found else { return Ok(Default::default()) };
    let Some(servers) = &given.server else {
        let choice = if named.is_some() { ProfileChoice::Explicit } else { ProfileChoice::Current };
        return Ok((choice(name), settings));
    };
    let own = settings.address();
    let is_own = servers.split(',').all(|server| own.split(',').any(|own| own == server));
    let is_flag = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
    Ok(if is_own {
        (ProfileChoice::Explicit(name), settings)
    } else if is_flag("server") && is_flag("profile") {
        // The profile only lends its credentials, so a suggested command must not go to its servers.
        (ProfileChoice::None, settings)
    } else if named.is_some() && !is_flag("server") {
        (ProfileChoice::Overridden(name), Connection::default())
    } else {
        Default::default()
    })
}

impl std::fmt::Debug for ServerArg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.server)
    }
}

pub(super) fn read_text(path: &Path) -> anyhow::Result<String> {
    text::read_file(path, FILE_MAX)
}

pub(super) fn read_pem(path: &Path) -> anyhow::Result<Pem> {
    Ok(Pem { bytes: text::read_bytes(path, FILE_MAX)?, name: path.display().to_string() })
}

/// Reads the files of a certificate and its key. `usage` is the error if the key is in neither.
pub(super) fn read_certificate(
    cert: &Path,
    key: Option<&Path>,
    usage: &str,
) -> anyhow::Result<(Pem, Option<Pem>)> {
    match (read_pem(cert), key) {
        (read, Some(key)) => Ok((read?, Some(read_pem(key)?))),
        (Ok(both), None) if may_hold_key(&both) => Ok((both, None)),
        (Ok(alone), None) => Err(WrongUsage(format!("{usage}, since {} has no key", alone.name)).into()),
        (Err(error), None) => {
            Err(WrongUsage(format!("{error:#}; {usage}, or one file with certificate and key")).into())
        }
    }
}

/// A secret is no argument: everybody on the machine can see those.
fn read_secret(
    file: Option<&Path>,
    read: fn(&Path) -> anyhow::Result<String>,
    variable: &str,
) -> anyhow::Result<Option<String>> {
    let text = file.map(read).transpose()?.or_else(|| variables::text(variable));
    Ok(text.map(|text| text.trim_end_matches(['\r', '\n']).to_string()))
}

impl ServerArg {
    /// A server without TLS and users.
    pub(super) fn plain(address: impl ToString) -> ServerArg {
        ServerArg {
            server: address.to_string(),
            security: Arc::new(Security::default().into()),
            ..ServerArg::default()
        }
    }

    fn tls(&self, ca: &Path) -> anyhow::Result<ClientTls> {
        let passwords = self
            .connection
            .tls_password_file
            .as_deref()
            .map(text::read_secret)
            .transpose()?
            .unwrap_or_default();
        let mut own = None;
        if let Some(cert) = &self.connection.tls_cert_file {
            let (cert, key) = read_certificate(
                cert,
                self.connection.tls_key_file.as_deref(),
                "--tls-cert-file needs --tls-key-file",
            )?;
            own = Some(open_key_store(&cert, key.as_ref(), &passwords)?);
        }
        let ca = open_trust_store(&read_pem(ca)?, &passwords)?;
        Ok(ClientTls::new(&ca, own.as_ref().map(|(cert, key)| (cert, key)))?)
    }

    pub(super) fn security(&self) -> anyhow::Result<&Security> {
        if let Some(known) = self.security.get() {
            return Ok(known);
        }
        match &self.profile {
            ProfileChoice::Unusable(reason) => bail!(WrongUsage(reason.clone())),
            ProfileChoice::Overridden(name) => tracing::warn!("{}", self.conflict_with(name)),
            _ => {}
        }
        self.connection.check()?;
        let tls = self.connection.tls_ca_file.as_deref().map(|ca| self.tls(ca)).transpose()?;
        let credentials = match self.connection.user.clone() {
            Some(user) => {
                let password = read_secret(
                    self.connection.password_file.as_deref(),
                    text::read_login_password,
                    "PROGLOG_PASSWORD",
                )?;
                let missing = || WrongUsage("--user needs --password-file, or PROGLOG_PASSWORD".to_string());
                Some(Credentials::Password { user, password: password.ok_or_else(missing)? })
            }
            None => read_secret(self.connection.token_file.as_deref(), text::read_secret, "PROGLOG_TOKEN")?
                .map(Credentials::Token),
        };
        Ok(self.security.get_or_init(|| Security { tls, credentials }))
    }

    fn conflict_with(&self, profile: &str) -> String {
        let variable = variables::find("PROGLOG_SERVER").map(|(name, _)| name).unwrap_or_default();
        format!("{variable}={} overrides profile {profile}, which is for another server", self.server)
    }

    /// Names the cluster before a change, if only the current profile has chosen it. Refuses the change if the choice is ambiguous.
    pub(super) fn announce_change(&self) -> anyhow::Result<()> {
        match &self.profile {
            ProfileChoice::Overridden(name) => bail!(WrongUsage(format!(
                "{}; nothing was changed: unset the variable, or give --server",
                self.conflict_with(name)
            ))),
            ProfileChoice::Current(name) if !self.is_announced.swap(true, Ordering::Relaxed) => {
                let _closed = writeln!(io::stderr(), "using profile {name} ({})", self.server);
            }
            _ => {}
        }
        Ok(())
    }

    /// Like [`ServerArg::announce_change`], for a destructive change. A user at a terminal must confirm the cluster.
    pub(super) fn confirm_change(&self) -> anyhow::Result<()> {
        if let ProfileChoice::Current(name) = &self.profile
            && io::stdin().is_terminal()
            && io::stderr().is_terminal()
            && !self.is_announced.swap(true, Ordering::Relaxed)
        {
            let mut answer = String::new();
            write!(io::stderr(), "Change the cluster of profile {name} ({})? [y/N] ", self.server)
                .and_then(|()| io::stdin().read_line(&mut answer))
                .context("could not ask for confirmation")?;
            ensure!(
                matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"),
                No(format!("nothing was changed; --profile {name} skips the question"))
            );
        }
        self.announce_change()
    }

    /// The variable assignment that sends a suggested command to the same cluster, if it needs one.
    pub(super) fn hint_prefix(&self) -> String {
        match &self.profile {
            ProfileChoice::Current(_) => String::new(),
            ProfileChoice::Explicit(name) => format!("PROGLOG_PROFILE={name} "),
            _ if self.server == node::address(None) && !profile::is_any_selected() => String::new(),
            _ => format!("PROGLOG_SERVER={} ", self.server),
        }
    }

    /// Connects by Kafka's protocol. A script may have started the server just now.
    pub(super) async fn client(&self) -> anyhow::Result<Client> {
        let begun = Instant::now();
        loop {
            match Client::connect_with(&self.server, self.security()?.clone()).await {
                Err(ClientError::Connect { .. } | ClientError::Broken { .. })
                    if begun.elapsed() < START_TIME =>
                {
                    tokio::time::sleep(START_TIME / 40).await
                }
                connected => {
                    let file = self.connection.token_file.clone().filter(|_| self.connection.user.is_none());
                    return Ok(with_token_file(connected?, file, |path| text::read_secret(path).ok()));
                }
            }
        }
    }
}
