//! Reads the signing keys of a JSON Web Key Set (RFC 7517).

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;

/// A public key of the issuer.
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The key decides which algorithms a token may name.
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) public: DecodingKey,
}

/// `None` if it is no key set. Keys of other types or purposes are skipped, so that they do not spoil the rest.
pub(super) fn parse(set: &Value) -> Option<Vec<Key>> {
    Some(set["keys"].as_array()?.iter().filter_map(parse_key).collect())
}

fn parse_key(jwk: &Value) -> Option<Key> {
    let text = |name: &str| jwk[name].as_str();
    // Some issuers pad their base64, or put a zero byte before a number.
    let unpadded = |name: &str| text(name).map(|encoded| encoded.trim_end_matches('='));
    let number = |name: &str| -> Option<Vec<u8>> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(unpadded(name)?).ok()?;
        Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
    };
    let point = || DecodingKey::from_ec_components(unpadded("x")?, unpadded("y")?).ok();
    let (mut algorithms, public) = match (text("kty")?, text("crv")) {
        ("RSA", _) => {
            let modulus = number("n").filter(|modulus| (256..=1024).contains(&modulus.len()))?;
            let public = DecodingKey::from_rsa_raw_components(&modulus, &number("e")?);
            (AlgorithmFamily::Rsa.algorithms().to_vec(), public)
        }
        ("EC", Some("P-256")) => (vec![Algorithm::ES256], point()?),
        ("EC", Some("P-384")) => (vec![Algorithm::ES384], point()?),
        ("OKP", Some("Ed25519")) => {
            (vec![Algorithm::EdDSA], DecodingKey::from_ed_components(unpadded("x")?).ok()?)
        }
        _ => return None,
    };
    if let Some(name) = text("alg") {
        let only: Algorithm = name.parse().ok()?;
        algorithms.retain(|algorithm| *algorithm == only);
    }
    let verifies = text("use").is_none_or(|purpose| purpose == "sig")
        && jwk["key_ops"].as_array().is_none_or(|operations| operations.contains(&Value::from("verify")));
    let id = text("kid").map(str::to_string);
    (verifies && !algorithms.is_empty()).then_some(Key { id, algorithms, public })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &str = r#"{"keys": [7, {"kty": "oct", "k": "AQAB"}, {"kty": "RSA", "n": "AQAB", "e": "AQAB"},
        {"kty": "EC", "crv": "P-256", "x": "AQAB", "y": "AQAB", "use": "enc"},
        {"kty": "OKP", "crv": "Ed25519", "x": "AQAB", "alg": "HS256"},
        {"kty": "OKP", "crv": "Ed25519", "x": "AQAB", "key_ops": ["encrypt"]},
        {"kty": "OKP", "crv": "Ed25519", "x": "AQ==", "key_ops": ["verify"], "kid": "good"}]}"#;

    #[test]
    fn secret_weak_and_encryption_keys_are_skipped() {
        let keys = parse(&SET.parse::<Value>().unwrap()).unwrap();
        assert_eq!(Vec::from_iter(keys.iter().map(|key| key.id.as_deref())), [Some("good")]);
        assert!(parse(&Value::Null).is_none());
    }

    #[test]
    fn fuzz_key_sets() {
        lsfs_proof::fuzz_target(&[SET], |input| {
            let set: Value = serde_json::from_slice(input).unwrap_or_default();
            for key in parse(&set).unwrap_or_default() {
                assert_ne!(key.public.family(), AlgorithmFamily::Hmac);
                assert!(key.algorithms.iter().all(|algorithm| algorithm.family() == key.public.family()));
            }
        });
    }
}
