//! The settings for tokens of an OpenID Connect issuer.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lsfs_terminal::text::{FILE_MAX, read_bytes};
use proglog_server::doors::{Oidc, OidcOptions};
use serde::{Deserialize, Deserializer};

use super::connection::SECURITY;
use super::exit::WrongUsage;

#[derive(Clone, Debug, Default, PartialEq, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct OidcArgs {
    /// Accept the JWTs of this OIDC issuer, by OAUTHBEARER and as HTTP bearer tokens
    #[arg(long, env = "PROGLOG_OIDC_ISSUER", value_name = "URL", help_heading = SECURITY)]
    oidc_issuer: Option<String>,
    /// A JWT must be for one of these audiences, separated by commas
    #[arg(long, env = "PROGLOG_OIDC_AUDIENCE", value_name = "NAMES", help_heading = SECURITY)]
    #[serde(deserialize_with = "one_or_many")]
    oidc_audience: Vec<String>,
    /// The claim that names the principal [default: sub]
    #[arg(long, env = "PROGLOG_OIDC_PRINCIPAL_CLAIM", value_name = "NAME", help_heading = SECURITY)]
    oidc_principal_claim: Option<String>,
    /// The URL of the issuer's JWKS, which skips discovery
    #[arg(long, env = "PROGLOG_OIDC_JWKS_URL", value_name = "URL", help_heading = SECURITY)]
    oidc_jwks_url: Option<String>,
    /// Trust this CA for the issuer's HTTPS, instead of the system's
    #[arg(long, env = "PROGLOG_OIDC_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    oidc_ca_file: Option<PathBuf>,
    /// The refresh interval of the JWKS, which bounds how long a revoked key works [default: 300]
    #[arg(long, env = "PROGLOG_OIDC_REFRESH_SECONDS", value_name = "SECONDS", help_heading = SECURITY)]
    oidc_refresh_seconds: Option<u32>,
}

fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    match toml::Value::deserialize(deserializer)? {
        toml::Value::String(one) => Ok(vec![one]),
        many => many.try_into::<Vec<String>>().map_err(serde::de::Error::custom),
    }
}

impl OidcArgs {
    /// These settings, and those of a file where there are none.
    pub(super) fn or(self, file: OidcArgs) -> OidcArgs {
        OidcArgs {
            oidc_issuer: self.oidc_issuer.or(file.oidc_issuer),
            oidc_audience: if self.oidc_audience.is_empty() {
                file.oidc_audience
            } else {
                self.oidc_audience
            },
            oidc_principal_claim: self.oidc_principal_claim.or(file.oidc_principal_claim),
            oidc_jwks_url: self.oidc_jwks_url.or(file.oidc_jwks_url),
            oidc_ca_file: self.oidc_ca_file.or(file.oidc_ca_file),
            oidc_refresh_seconds: self.oidc_refresh_seconds.or(file.oidc_refresh_seconds),
        }
    }

    /// Checks the settings. It does not contact the issuer, so a node starts while that is down.
    pub(super) fn open(&self) -> anyhow::Result<Option<Arc<Oidc>>> {
        if *self == OidcArgs::default() {
            return Ok(None);
        }
        let audiences = self.oidc_audience.iter().flat_map(|list| list.split(',')).map(str::trim);
        let options = OidcOptions {
            issuer: self.oidc_issuer.as_deref().unwrap_or_default().trim().to_string(),
            audiences: audiences.filter(|name| !name.is_empty()).map(str::to_string).collect(),
            principal_claim: self.oidc_principal_claim.as_deref().unwrap_or("sub").trim().to_string(),
            jwks_url: self.oidc_jwks_url.clone(),
            ca_pem: self.oidc_ca_file.as_deref().map(|path| read_bytes(path, FILE_MAX)).transpose()?,
            refresh_every: Duration::from_secs(self.oidc_refresh_seconds.unwrap_or(300).into()),
        };
        for (is_wrong, reason) in [
            (options.issuer.is_empty(), "the OIDC settings need --oidc-issuer"),
            (
                options.audiences.is_empty(),
                "--oidc-issuer needs --oidc-audience, to keep out tokens for other services",
            ),
            (options.principal_claim.is_empty(), "--oidc-principal-claim must name a claim"),
            (options.refresh_every.is_zero(), "--oidc-refresh-seconds must be at least 1"),
        ] {
            if is_wrong {
                return Err(WrongUsage(reason.to_string()).into());
            }
        }
        Ok(Some(Arc::new(Oidc::new(options).map_err(WrongUsage)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_settings_are_refused_by_name() {
        let open = |text: &str| toml::from_str::<OidcArgs>(&text.replace(';', "\n")).unwrap().open();
        assert!(open("").unwrap().is_none());
        let whole = "oidc-issuer='http://localhost';oidc-audience=['a', 'b']";
        assert!(open(whole).unwrap().is_some());
        for (text, flag) in [
            ("oidc-audience='a'".to_string(), "need --oidc-issuer"),
            ("oidc-issuer='http://localhost'".to_string(), "--oidc-audience"),
            (whole.replace("http://", ""), "--oidc-issuer must"),
            (format!("{whole};oidc-jwks-url='keys'"), "--oidc-jwks-url"),
            (format!("{whole};oidc-ca-file='/dev/null'"), "--oidc-ca-file"),
            (format!("{whole};oidc-refresh-seconds=0"), "--oidc-refresh-seconds"),
        ] {
            assert!(open(&text).unwrap_err().to_string().contains(flag), "{text}");
        }
    }
}
