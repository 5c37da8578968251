//! Parses the value of `--listener`, and its forms in the configuration file.

use std::collections::BTreeSet;

use proglog_node::access::Logins;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use toml::Value;

const NAME_BYTES_MAX: usize = 64;
const KEYS: &str = "name, bind, advertise, tls, cert, key, ca, password-file, auth or proxy-protocol";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsMode {
    On,
    Off,
    /// A proxy in front of the listener ends TLS.
    Proxy,
}

#[derive(Clone, Copy)]
pub(super) struct Auth {
    pub(super) logins: Logins,
    pub(super) allows_anonymous: bool,
}

/// A listener as it was written. What it leaves out about TLS and logins comes from the main port.
#[derive(Default)]
pub(super) struct ListenerSpec<'a> {
    /// In lower case: as in Kafka, case does not count.
    pub(super) name: String,
    pub(super) bind: &'a str,
    pub(super) advertise: Option<&'a str>,
    pub(super) tls: Option<TlsMode>,
    pub(super) cert: Option<&'a str>,
    pub(super) key: Option<&'a str>,
    pub(super) ca: Option<&'a str>,
    pub(super) password_file: Option<&'a str>,
    pub(super) auth: Option<Auth>,
    pub(super) proxy_protocol: bool,
}

impl<'a> ListenerSpec<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, String> {
        let (mut spec, mut seen) = (Self::default(), BTreeSet::new());
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let Some((key, value)) = pair.split_once('=').filter(|(_, value)| !value.is_empty()) else {
                return Err(format!(
                    "expected KEY=VALUE, as in name=outside,bind=0.0.0.0:9092, and found {pair:?}"
                ));
            };
            spec.set(key.trim(), value.trim())?;
            if !seen.insert(key.trim()) {
                return Err(format!("{key} is given twice; separate listeners with a semicolon"));
            }
        }
        spec.check()?;
        Ok(spec)
    }

    fn set(&mut self, key: &str, value: &'a str) -> Result<(), String> {
        match (key, value.to_ascii_lowercase().as_str()) {
            ("name", name) => self.name = name.to_string(),
            ("bind", _) => self.bind = value,
            ("advertise", _) => self.advertise = Some(value),
            ("tls", "on" | "true") => self.tls = Some(TlsMode::On),
            ("tls", "off" | "false") => self.tls = Some(TlsMode::Off),
            ("tls", "proxy") => self.tls = Some(TlsMode::Proxy),
            ("tls", _) => return Err("tls must be on, off or proxy".to_string()),
            ("cert", _) => self.cert = Some(value),
            ("key", _) => self.key = Some(value),
            ("ca", _) => self.ca = Some(value),
            ("password-file", _) => self.password_file = Some(value),
            ("auth", methods) => self.auth = Some(parse_auth(methods)?),
            ("proxy-protocol", "on" | "true") => self.proxy_protocol = true,
            ("proxy-protocol", "off" | "false") => self.proxy_protocol = false,
            ("proxy-protocol", _) => return Err("proxy-protocol must be true or false".to_string()),
            _ => return Err(format!("unknown key {key:?}: expected {KEYS}")),
        }
        Ok(())
    }

    fn check(&self) -> Result<(), &'static str> {
        let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_of_name) {
            Err("it needs name=NAME, of at most 64 letters, digits, - and _")
        } else if self.bind.is_empty() {
            Err("it needs bind=HOST:PORT")
        } else if self.cert.is_none() && self.key.or(self.password_file).is_some() {
            Err("key and password-file need cert")
        } else if self.is_plaintext() && self.cert.or(self.ca).is_some() {
            Err("cert and ca need tls=on")
        } else if self.ca.is_some() && !self.logins().mtls {
            Err("ca needs mtls in auth")
        } else {
            Ok(())
        }
    }

    /// Whether it says that the node itself speaks no TLS here.
    pub(super) fn is_plaintext(&self) -> bool {
        matches!(self.tls, Some(TlsMode::Off | TlsMode::Proxy))
    }

    pub(super) fn logins(&self) -> Logins {
        self.auth.map_or(Logins::ALL, |auth| auth.logins)
    }
}

fn parse_auth(methods: &str) -> Result<Auth, String> {
    let logins = Logins { mtls: false, scram: false, plain: false, oauthbearer: false };
    let mut auth = Auth { logins, allows_anonymous: false };
    for method in methods.split('+').map(str::trim) {
        match method {
            "mtls" => auth.logins.mtls = true,
            "scram" => auth.logins.scram = true,
            "plain" => auth.logins.plain = true,
            "oauthbearer" => auth.logins.oauthbearer = true,
            "anonymous" => auth.allows_anonymous = true,
            _ => {
                return Err(format!(
                    "unknown auth {method:?}: expected some of mtls+scram+plain+oauthbearer+anonymous"
                ));
            }
        }
    }
    Ok(auth)
}

/// Reads `listener` from the configuration file: one or several, each the flag's text or a table with its keys.
pub(super) fn from_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let listeners = match Value::deserialize(deserializer)? {
        Value::Array(several) => several,
        one => vec![one],
    };
    let texts: Option<Vec<String>> = listeners.iter().map(as_text).collect();
    texts.ok_or_else(|| D::Error::custom("listener: expected text, or a table of texts and booleans"))
}

fn as_text(value: &Value) -> Option<String> {
    Some(match value {
        Value::String(text) => text.clone(),
        Value::Boolean(is_on) => is_on.to_string(),
        Value::Array(items) => items.iter().map(as_text).collect::<Option<Vec<_>>>()?.join("+"),
        Value::Table(table) => {
            let pairs = table.iter().map(|(key, value)| Some(format!("{key}={}", as_text(value)?)));
            pairs.collect::<Option<Vec<_>>>()?.join(",")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str =
        "name=Out, bind=[::]:1,advertise=a:2,tls=on,cert=C,key=K,ca=A,auth=mtls+SCRAM,proxy-protocol=true";

    #[test]
    fn case_counts_only_in_paths_and_addresses() {
        let spec = ListenerSpec::parse(FULL).unwrap();
        assert_eq!((spec.name.as_str(), spec.bind, spec.cert), ("out", "[::]:1", Some("C")));
        assert!(spec.proxy_protocol && spec.logins().scram && !spec.logins().plain);
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("OUT://a:1", "expected KEY=VALUE"),
            ("bind=a:1", "needs name"),
            ("name=a", "needs bind"),
            ("name=a,name=b", "given twice"),
            ("port=1", "unknown key"),
            ("auth=gssapi", "unknown auth"),
            ("name=a,bind=b,key=k", "need cert"),
            ("name=a,bind=b,tls=proxy,cert=c", "need tls=on"),
            ("name=a,bind=b,ca=c,auth=scram", "needs mtls"),
        ] {
            assert!(ListenerSpec::parse(text).is_err_and(|reason| reason.contains(expected)), "{text}");
        }
    }

    #[test]
    fn fuzz_listener_spec() {
        lsfs_proof::fuzz_target(&[FULL, "name=a,bind=b,tls=proxy"], |input| {
            let text = String::from_utf8_lossy(input);
            if let Ok(spec) = ListenerSpec::parse(&text) {
                let reversed = text.rsplit(',').collect::<Vec<_>>().join(",");
                let again = ListenerSpec::parse(&reversed).unwrap();
                assert_eq!((spec.name, spec.bind, spec.tls), (again.name, again.bind, again.tls));
            }
        });
    }
}
