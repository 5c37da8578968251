//! Parses the credentials of SASL PLAIN, SASL OAUTHBEARER and HTTP Basic authentication.

use base64::prelude::{BASE64_STANDARD, Engine};

/// The user and password of a PLAIN message. `None` if it is malformed, or asks to act as another user.
pub(super) fn parse_plain(message: &str) -> Option<(&str, &str)> {
    let fields: Vec<&str> = message.split('\0').collect();
    match fields[..] {
        [acts_for, user, password] if ["", user].contains(&acts_for) => Some((user, password)),
        _ => None,
    }
}

/// The token of an OAUTHBEARER message.
pub(super) fn parse_oauthbearer(message: &str) -> Option<&str> {
    message.split('\u{1}').find_map(|field| {
        let (scheme, token) = field.strip_prefix("auth=")?.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
    })
}

/// The principal as which an OAUTHBEARER message asks to act, if it names one.
pub(super) fn parse_authzid(message: &str) -> Option<String> {
    let (_, rest) = message.split('\u{1}').next()?.split_once(",a=")?;
    let name = rest.strip_suffix(',').unwrap_or(rest);
    (!name.is_empty()).then(|| name.replace("=2C", ",").replace("=3D", "="))
}

/// Whether an `Authorization` header has no credentials. Some clients send such a header when none are configured.
pub(super) fn is_empty_login(header: &str) -> bool {
    ["", "basic", "bearer"].iter().any(|bare| header.trim().eq_ignore_ascii_case(bare))
        || parse_basic(header).is_some_and(|(user, password)| user.is_empty() && password.is_empty())
}

/// The user and password of an `Authorization` header. `None` if it is malformed, or its scheme is not Basic.
pub(super) fn parse_basic(header: &str) -> Option<(String, String)> {
    let (_, encoded) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = pair.split_once(':')?;
    Some((user.to_string(), password.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "ann\0ann\0a:b";
    const OAUTHBEARER: &str = "n,,\u{1}auth=Bearer ann.token\u{1}key=value\u{1}\u{1}";
    const BASIC: &str = "Basic YW5uOmE6Yg==";

    #[test]
    fn valid_credentials_are_parsed_and_others_rejected() {
        for message in [PLAIN, "\0ann\0a:b"] {
            assert_eq!(parse_plain(message), Some(("ann", "a:b")));
        }
        for message in ["", "ann\0a:b", "root\0ann\0a:b", "\0ann\0a:b\0"] {
            assert_eq!(parse_plain(message), None);
        }
        assert_eq!(parse_oauthbearer(OAUTHBEARER), Some("ann.token"));
        assert_eq!(parse_oauthbearer("n,,\u{1}key=auth=Bearer ann.token\u{1}\u{1}"), None);
        for header in [BASIC, "basic  YW5uOmE6Yg== "] {
            assert_eq!(parse_basic(header), Some(("ann".to_string(), "a:b".to_string())));
        }
        for header in ["Basic", "Basic YW5u", "Basic ann:a", "Digest YW5uOmE6Yg=="] {
            assert_eq!(parse_basic(header), None);
        }
    }

    #[test]
    fn authorization_ids_and_empty_logins_are_recognized() {
        assert_eq!(parse_oauthbearer("n,,\u{1}auth=bearer  a\u{1}\u{1}"), Some("a"));
        assert_eq!(parse_authzid("n,a=CN=3Da=2Cb,\u{1}").as_deref(), Some("CN=a,b"));
        for message in [OAUTHBEARER, "n,a=,\u{1}", "n,,\u{1}key=,a=b"] {
            assert_eq!(parse_authzid(message), None);
        }
        assert!(["", "Bearer ", "Basic", "Basic Og=="].into_iter().all(is_empty_login));
        assert!(![BASIC, "Bearer a", "Basic YTo=", "Basic OmE="].into_iter().any(is_empty_login));
    }

    #[test]
    fn fuzz_credentials() {
        lsfs_proof::fuzz_target(&[PLAIN, OAUTHBEARER, BASIC], |input| {
            let text: &str = &String::from_utf8_lossy(input);
            if let Some((user, password)) = parse_plain(text) {
                let acts_for = text.strip_suffix(format!("\0{user}\0{password}").as_str()).unwrap();
                assert!(acts_for.is_empty() || acts_for == user);
            }
            if let Some(token) = parse_oauthbearer(text) {
                assert_eq!(parse_oauthbearer(&OAUTHBEARER.replace("ann.token", token)), Some(token));
            }
            if let Some((user, password)) = parse_basic(text) {
                let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
                assert_eq!(text["Basic ".len()..].trim(), encoded);
            }
            if let Some(name) = parse_authzid(&format!("n,a={text}")) {
                let escaped = name.replace('=', "=3D").replace(',', "=2C");
                assert_eq!(parse_authzid(&format!("n,a={escaped},\u{1}")), Some(name));
            }
            let header = format!("Basic {}", BASE64_STANDARD.encode(format!("ann:{text}")));
            assert_eq!(parse_basic(&header), Some(("ann".to_string(), text.to_string())));
        });
    }
}
