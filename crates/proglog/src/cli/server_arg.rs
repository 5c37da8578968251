//! Where the server is, and who calls it: the flags of all commands that are clients.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use lsfs_terminal::node;
use lsfs_terminal::text::{self, FILE_MAX};
use proglog_kafka::client::{Client, ClientError, Credentials, Security};
use proglog_kafka::token_file::with_token_file;
use proglog_wire::tls::{ClientTls, Pem, may_hold_key, open_key_store, open_trust_store};

use super::exit::WrongUsage;

pub(super) const SECURITY: &str = "Security";
/// A server that starts serves within this time, unless it has many partitions.
const START_TIME: Duration = Duration::from_secs(2);

/// Where the server is.
#[derive(Clone, Default, clap::Args)]
pub(super) struct ServerArg {
    /// The server, as host and port, or several nodes of a cluster with commas between them
    #[arg(long, env = "PROGLOG_SERVER", value_name = "HOST:PORT", default_value_t = node::address(None), value_parser = servers)]
    pub(super) server: String,
    /// Use TLS, and trust the servers of this CA
    #[arg(long, env = "PROGLOG_TLS_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    tls_ca_file: Option<PathBuf>,
    /// Show this certificate
    #[arg(long, env = "PROGLOG_TLS_CERT_FILE", value_name = "FILE", help_heading = SECURITY, requires = "tls_ca_file")]
    tls_cert_file: Option<PathBuf>,
    /// The key of that certificate, unless its file has it, as PKCS#12 does
    #[arg(long, env = "PROGLOG_TLS_KEY_FILE", value_name = "FILE", help_heading = SECURITY, requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// The passwords of those files if they are encrypted, one on each line
    #[arg(long, env = "PROGLOG_TLS_PASSWORD_FILE", value_name = "FILE", help_heading = SECURITY, requires = "tls_ca_file")]
    tls_password_file: Option<PathBuf>,
    /// Log in with the token in this file, instead of that in PROGLOG_TOKEN
    #[arg(long, env = "PROGLOG_TOKEN_FILE", value_name = "FILE", help_heading = SECURITY, conflicts_with = "user")]
    token_file: Option<PathBuf>,
    /// Log in as this user, with the password in PROGLOG_PASSWORD
    #[arg(long, env = "PROGLOG_USER", value_name = "NAME", help_heading = SECURITY)]
    user: Option<String>,
    /// Take the password of --user from this file
    #[arg(long, env = "PROGLOG_PASSWORD_FILE", value_name = "FILE", help_heading = SECURITY, requires = "user")]
    password_file: Option<PathBuf>,
    /// The files are read once: they may be pipes.
    #[arg(skip)]
    security: Arc<OnceLock<Security>>,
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
    let text = file.map(read).transpose()?.or_else(|| lsfs_terminal::variables::text(variable));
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
        let passwords =
            self.tls_password_file.as_deref().map(text::read_secret).transpose()?.unwrap_or_default();
        let mut own = None;
        if let Some(cert) = &self.tls_cert_file {
            let (cert, key) =
                read_certificate(cert, self.tls_key_file.as_deref(), "--tls-cert-file needs --tls-key-file")?;
            own = Some(open_key_store(&cert, key.as_ref(), &passwords)?);
        }
        let ca = open_trust_store(&read_pem(ca)?, &passwords)?;
        Ok(ClientTls::new(&ca, own.as_ref().map(|(cert, key)| (cert, key)))?)
    }

    pub(super) fn security(&self) -> anyhow::Result<&Security> {
        if let Some(known) = self.security.get() {
            return Ok(known);
        }
        let tls = self.tls_ca_file.as_deref().map(|ca| self.tls(ca)).transpose()?;
        let credentials = match self.user.clone() {
            Some(user) => {
                let password = read_secret(
                    self.password_file.as_deref(),
                    text::read_login_password,
                    "PROGLOG_PASSWORD",
                )?;
                let missing = || WrongUsage("--user needs --password-file, or PROGLOG_PASSWORD".to_string());
                Some(Credentials::Password { user, password: password.ok_or_else(missing)? })
            }
            None => read_secret(self.token_file.as_deref(), text::read_secret, "PROGLOG_TOKEN")?
                .map(Credentials::Token),
        };
        Ok(self.security.get_or_init(|| Security { tls, credentials }))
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
                    let file = self.token_file.clone().filter(|_| self.user.is_none());
                    return Ok(with_token_file(connected?, file, |path| text::read_secret(path).ok()));
                }
            }
        }
    }
}

fn servers(text: &str) -> Result<String, &'static str> {
    Ok(text.split(',').map(node::parse_address).collect::<Result<Vec<_>, _>>()?.join(","))
}
