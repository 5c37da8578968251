//! Decides whether a JWT is valid, and whom it names.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use serde_json::Value;

use super::jwks::Key;
use super::{OidcOptions, crypto};

/// A token of Entra ID with its maximum of 200 groups has less than half of this.
pub(in crate::doors) const JWT_BYTES_MAX: usize = 32 << 10;
/// How far the issuer's clock may be ahead. Expiry has no such allowance.
const CLOCK_SKEW_MS: i64 = 60_000;
/// A token without a key id is tried with this many keys.
const CANDIDATES_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) principal: String,
    pub(super) expires_ms: i64,
}

/// Why a JWT is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the JWT is over the limit of {} bytes", JWT_BYTES_MAX)]
    TooLarge,
    #[error("the JWT is malformed, or needs an unsupported extension")]
    Malformed,
    #[error("the JWT's algorithm {0:.20} is not supported, or is not that of its key")]
    Algorithm(String),
    #[error("the JWT's issuer {0:.120} does not match --oidc-issuer")]
    Issuer(String),
    #[error("the JWT's audience {0:.120} does not match --oidc-audience")]
    Audience(String),
    #[error("the JWT's key is not one of the issuer's signing keys")]
    UnknownKey,
    #[error("the JWT's key is unknown, and the issuer's keys cannot be fetched now")]
    IssuerUnavailable,
    #[error("the JWT's signature is wrong")]
    Signature,
    #[error("the JWT has expired")]
    Expired,
    #[error("the JWT is not valid yet")]
    Early,
    #[error("the JWT has no usable claim `{0}`")]
    Claim(String),
}

/// Tells a JWT from a token of `user add`, whose user name may have dots: a JWT begins with an encoded JSON object.
pub(in crate::doors) fn is_jwt(token: &str) -> bool {
    token.split('.').nth(2).is_some()
        && unverified_part(token, 0).is_some_and(|header| header["alg"].is_string())
}

fn unverified_part(jwt: &str, index: usize) -> Option<Value> {
    let encoded = jwt.split('.').nth(index).filter(|part| part.len() <= JWT_BYTES_MAX)?;
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
}

pub(super) fn verify(
    jwt: &str,
    keys: &[Key],
    options: &OidcOptions,
    now_ms: i64,
) -> Result<Identity, Rejection> {
    let claims = verified_claims(jwt, keys, options)?;
    let unusable = |claim: &str| Rejection::Claim(claim.to_string());
    let time_ms = |claim: &str| {
        claims[claim].as_f64().map(|seconds| (seconds * 1000.0) as i64).ok_or_else(|| unusable(claim))
    };
    let expires_ms = time_ms("exp")?;
    if expires_ms <= now_ms {
        return Err(Rejection::Expired);
    }
    if !claims["nbf"].is_null() && time_ms("nbf")? > now_ms + CLOCK_SKEW_MS {
        return Err(Rejection::Early);
    }
    let claim = options.principal_claim.as_str();
    // At many issuers, users can enter any address.
    if claim == "email"
        && (claims["email_verified"].as_bool() == Some(false) || claims["email_verified"] == "false")
    {
        return Err(unusable("email_verified"));
    }
    let principal =
        claims[claim].as_str().filter(|name| !name.trim().is_empty()).ok_or_else(|| unusable(claim))?;
    Ok(Identity { principal: principal.to_string(), expires_ms })
}

/// The claims of a token whose signature, issuer and audience are right.
fn verified_claims(jwt: &str, keys: &[Key], options: &OidcOptions) -> Result<Value, Rejection> {
    if jwt.len() > JWT_BYTES_MAX {
        return Err(Rejection::TooLarge);
    }
    // These serve only to choose a key, and to refuse early and with a cause.
    let (header, claimed) =
        unverified_part(jwt, 0).zip(unverified_part(jwt, 1)).ok_or(Rejection::Malformed)?;
    let wrong_algorithm = || Rejection::Algorithm(header["alg"].to_string());
    let algorithm = header["alg"].as_str().and_then(|name| name.parse::<Algorithm>().ok());
    let algorithm =
        algorithm.filter(|named| named.family() != AlgorithmFamily::Hmac).ok_or_else(wrong_algorithm)?;
    if claimed["iss"] != options.issuer {
        return Err(Rejection::Issuer(claimed["iss"].to_string()));
    }
    let mut validation = Validation::new(algorithm);
    validation.set_required_spec_claims(&["iss", "aud"]);
    validation.set_issuer(&[options.issuer.as_str()]);
    validation.set_audience(&options.audiences);
    // The library reads the system's clock, and every expiry here follows cluster time.
    validation.validate_exp = false;
    crypto::install();

    let id = header["kid"].as_str();
    let is_known = id.is_some() && keys.iter().any(|key| key.id.as_deref() == id);
    let mut rejection = if is_known { wrong_algorithm() } else { Rejection::UnknownKey };
    let candidates = keys.iter().filter(|key| {
        key.algorithms.contains(&algorithm) && (id.is_none() || key.id.is_none() || key.id.as_deref() == id)
    });
    for key in candidates.take(CANDIDATES_MAX) {
        match jsonwebtoken::decode::<Value>(jwt, &key.public, &validation).map_err(|error| error.into_kind())
        {
            Ok(token) => return Ok(token.claims),
            Err(ErrorKind::InvalidSignature) => rejection = Rejection::Signature,
            Err(ErrorKind::InvalidAudience) => return Err(Rejection::Audience(claimed["aud"].to_string())),
            Err(ErrorKind::MissingRequiredClaim(claim)) => return Err(Rejection::Claim(claim)),
            Err(_) => return Err(Rejection::Malformed),
        }
    }
    Err(rejection)
}

#[cfg(test)]
mod tests {
    use super::super::jwks;
    use super::*;

    /// Public keys, and a token for each algorithm that OpenSSL has signed. They expire at second 1000.
    fn samples() -> (Vec<Key>, Vec<String>, OidcOptions) {
        let samples: Value = include_str!("samples.json").parse().unwrap();
        let options = OidcOptions {
            issuer: "issuer".to_string(),
            audiences: vec!["kafka".to_string()],
            principal_claim: "sub".to_string(),
            ..OidcOptions::default()
        };
        (jwks::parse(&samples).unwrap(), serde_json::from_value(samples["tokens"].clone()).unwrap(), options)
    }

    #[test]
    fn each_algorithm_verifies_only_what_was_signed() {
        let (keys, tokens, options) = samples();
        let other =
            BASE64_URL_SAFE_NO_PAD.encode(r#"{"iss":"issuer","aud":"kafka","sub":"root","exp":1000}"#);
        assert_eq!(tokens.len(), 9);
        for jwt in tokens {
            assert!(is_jwt(&jwt));
            let shop = Identity { principal: "shop".to_string(), expires_ms: 1_000_000 };
            assert_eq!(verify(&jwt, &keys, &options, 999_999), Ok(shop));
            assert_eq!(verify(&jwt, &keys, &options, 1_000_000), Err(Rejection::Expired));
            assert_eq!(verify(&jwt, &[], &options, 0), Err(Rejection::UnknownKey));
            let altered = jwt.replace(jwt.split('.').nth(1).unwrap(), &other);
            assert_eq!(verify(&altered, &keys, &options, 0), Err(Rejection::Signature));
        }
    }

    #[test]
    fn tokens_of_users_with_dots_are_no_jwts() {
        for token in ["", "shop.secret", "ann@example.com.secret", "e30.b.secret"] {
            assert!(!is_jwt(token), "{token}");
        }
    }

    #[test]
    fn fuzz_jwts() {
        let (keys, tokens, options) = samples();
        lsfs_proof::fuzz_target(&tokens[..1], |input| {
            let jwt = String::from_utf8_lossy(input).into_owned();
            match verify(&jwt, &keys, &options, 0) {
                Ok(_) => assert!(is_jwt(&jwt) && tokens.contains(&jwt)),
                Err(rejection) => assert!(rejection.to_string().len() < 1000),
            }
        });
    }
}
