//! Who may use the S3 door.

use axum::http::Extensions;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};

use seekfs::manifest::Tree;

use super::Door;
use crate::paths::Paths;
use crate::tokens::Tokens;

/// Knows the secrets of a server, and what their holders may read. `request` has what the server has added to a request, and `signer`
/// is the access key whose signature was right.
pub trait Gate: Send + Sync + 'static {
    /// Whether there are any secrets. Without, signed requests count as unsigned ones.
    fn checks_signatures(&self) -> bool;

    /// The secret of an access key.
    fn secret(&self, access_key: &str) -> Option<String>;

    /// With what a client should sign, for people.
    fn advice(&self) -> &'static str;

    /// Decides whether a request may use a bucket, or without one list the buckets.
    ///
    /// # Errors
    /// Why not.
    fn admit(&self, request: &Extensions, signer: Option<&str>, bucket: Option<&str>) -> Result<(), String>;

    /// Whether the list of buckets shows one.
    fn shows(&self, request: &Extensions, signer: Option<&str>, bucket: &str) -> bool {
        self.admit(request, signer, Some(bucket)).is_ok()
    }

    /// Which files of a namespace a request may read, once it may use the bucket.
    fn paths(&self, _request: &Extensions, _signer: Option<&str>) -> Paths {
        Paths::default()
    }

    /// Whether a version is for nobody, since other rules than this server's are meant for it.
    fn hides(&self, _namespace: &str, _version: &Tree) -> bool {
        false
    }

    /// Whether clients learn of a namespace's new files by another way, such as a catalog. The door then reads HEAD again before it
    /// says that a key is missing.
    fn announces_files(&self, _namespace: &str) -> bool {
        false
    }

    /// Hears that a reader has met a damaged file with this path, in any namespace.
    fn note_damage(&self, _path: &str) {}
}

/// The access key names a token, and the secret is it. Any other access key names the token `*`.
impl Gate for Tokens {
    fn checks_signatures(&self) -> bool {
        !self.is_open()
    }

    fn secret(&self, access_key: &str) -> Option<String> {
        self.of(access_key).map(str::to_string)
    }

    fn advice(&self) -> &'static str {
        "the access key names one of api.tokens, and the secret is that token"
    }

    fn admit(&self, _: &Extensions, signer: Option<&str>, bucket: Option<&str>) -> Result<(), String> {
        match (signer, bucket) {
            _ if self.is_open() => Ok(()),
            (None, _) => Err("the request is not signed".into()),
            (Some(signer), Some(bucket)) if self.of(signer) != self.of(bucket) => {
                Err(format!("the token {signer} is not that of {bucket}"))
            }
            (Some(_), _) => Ok(()),
        }
    }
}

impl Door {
    pub(super) fn admit(
        &self,
        request: &Extensions,
        signer: Option<&str>,
        bucket: Option<&str>,
    ) -> S3Result<()> {
        let admitted = self.gate.admit(request, signer, bucket.map(|bucket| self.name_of(bucket)));
        admitted.map_err(|reason| match signer {
            Some(_) => s3_error!(AccessDenied, "{reason}"),
            None => s3_error!(AccessDenied, "{reason}; {}", self.gate.advice()),
        })
    }
}

#[async_trait::async_trait]
impl S3Auth for Door {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let unknown = || s3_error!(InvalidAccessKeyId, "{}", self.gate.advice());
        self.gate.secret(access_key).map(SecretKey::from).ok_or_else(unknown)
    }
}

#[async_trait::async_trait]
impl S3Access for Door {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        let request = std::mem::take(context.extensions_mut());
        let signer = context.credentials().map(|credentials| credentials.access_key.as_str());
        let admitted = self.admit(&request, signer, context.s3_path().get_bucket_name()).and_then(|()| {
            let Some((bucket, key)) = context.s3_path().as_object() else { return Ok(()) };
            let admitted = self.gate.paths(&request, signer).admit(self.name_of(bucket), key);
            admitted.map_err(|reason| s3_error!(AccessDenied, "{reason}"))
        });
        *context.extensions_mut() = request;
        admitted
    }
}
