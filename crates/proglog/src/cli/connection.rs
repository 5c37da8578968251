//! The settings of a connection to a cluster, as flags or as a profile.

use std::path::PathBuf;

use lsfs_terminal::{node, variables};
use serde::{Deserialize, Serialize};

use super::exit::WrongUsage;

/// A heading in the help.
pub(super) const SECURITY: &str = "Security";

/// The address of a cluster, and the files for TLS and authentication. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Connection {
    /// Bootstrap servers, separated by commas [default: the profile's, else the node of LSFS_CONFIG, else 127.0.0.1:8400]
    #[arg(long, env = "PROGLOG_SERVER", value_name = "HOST:PORT", value_parser = servers)]
    pub(super) server: Option<String>,
    /// Use TLS, and verify servers against this CA
    #[arg(long, env = "PROGLOG_TLS_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    pub(super) tls_ca_file: Option<PathBuf>,
    /// The client certificate for mutual TLS
    #[arg(long, env = "PROGLOG_TLS_CERT_FILE", value_name = "FILE", help_heading = SECURITY)]
    pub(super) tls_cert_file: Option<PathBuf>,
    /// The client's private key, unless the certificate file has it, as PKCS#12 does
    #[arg(long, env = "PROGLOG_TLS_KEY_FILE", value_name = "FILE", help_heading = SECURITY)]
    pub(super) tls_key_file: Option<PathBuf>,
    /// A file with the passwords of encrypted TLS files, one per line
    #[arg(long, env = "PROGLOG_TLS_PASSWORD_FILE", value_name = "FILE", help_heading = SECURITY)]
    pub(super) tls_password_file: Option<PathBuf>,
    /// Authenticate with the token in this file, instead of PROGLOG_TOKEN
    #[arg(long, env = "PROGLOG_TOKEN_FILE", value_name = "FILE", help_heading = SECURITY, conflicts_with = "user")]
    pub(super) token_file: Option<PathBuf>,
    /// Authenticate as this user, with the password in --password-file or PROGLOG_PASSWORD
    #[arg(long, env = "PROGLOG_USER", value_name = "NAME", help_heading = SECURITY)]
    pub(super) user: Option<String>,
    /// A file with the password of --user
    #[arg(long, env = "PROGLOG_PASSWORD_FILE", value_name = "FILE", help_heading = SECURITY)]
    pub(super) password_file: Option<PathBuf>,
}

/// A list of addresses, each as `HOST:PORT`. A comma at its end is ignored.
pub(super) fn servers(text: &str) -> Result<String, &'static str> {
    let addresses = text.trim_end().trim_end_matches(',').split(',');
    Ok(addresses.map(node::parse_address).collect::<Result<Vec<_>, _>>()?.join(","))
}

impl Connection {
    pub(super) fn address(&self) -> String {
        self.server.clone().unwrap_or_else(|| node::address(None))
    }

    /// The paths that are set.
    pub(super) fn files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Connection {
            tls_ca_file,
            tls_cert_file,
            tls_key_file,
            tls_password_file,
            token_file,
            password_file,
            ..
        } = self;
        [tls_ca_file, tls_cert_file, tls_key_file, tls_password_file, token_file, password_file]
            .into_iter()
            .flatten()
    }

    /// Completes flags and variables from a profile. A certificate and its key count as one setting, and so does a login.
    pub(super) fn or(self, mut profile: Connection) -> Connection {
        let has_other_user = self.user.is_some() && self.user != profile.user;
        if has_other_user || self.token_file.is_some() || variables::find("PROGLOG_TOKEN").is_some() {
            (profile.user, profile.token_file) = (None, None);
        }
        if profile.user.is_none() || variables::find("PROGLOG_PASSWORD").is_some() {
            profile.password_file = None;
        }
        if self.tls_cert_file.is_some() {
            profile.tls_key_file = None;
        }
        Connection {
            server: self.server.or(profile.server),
            tls_ca_file: self.tls_ca_file.or(profile.tls_ca_file),
            tls_cert_file: self.tls_cert_file.or(profile.tls_cert_file),
            tls_key_file: self.tls_key_file.or(profile.tls_key_file),
            tls_password_file: self.tls_password_file.or(profile.tls_password_file),
            token_file: self.token_file.or(profile.token_file),
            user: self.user.or(profile.user),
            password_file: self.password_file.or(profile.password_file),
        }
    }

    /// Refuses settings that do not fit together. clap cannot check this, since some may come from a profile.
    pub(super) fn check(&self) -> Result<(), WrongUsage> {
        let (has_ca, has_cert, has_user) =
            (self.tls_ca_file.is_some(), self.tls_cert_file.is_some(), self.user.is_some());
        let faults = [
            (has_cert && !has_ca, "--tls-cert-file needs --tls-ca-file"),
            (self.tls_key_file.is_some() && !has_cert, "--tls-key-file needs --tls-cert-file"),
            (self.tls_password_file.is_some() && !has_ca, "--tls-password-file needs --tls-ca-file"),
            (self.token_file.is_some() && has_user, "--token-file and --user exclude each other"),
            (
                self.password_file.is_some() && !has_user && self.token_file.is_none(),
                "--password-file needs --user",
            ),
        ];
        match faults.into_iter().find(|(applies, _)| *applies) {
            Some((_, fault)) => Err(WrongUsage(fault.to_string())),
            None => Ok(()),
        }
    }
}
