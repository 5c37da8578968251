//! What is kept of passwords and tokens.

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_wire::scram::{Hash, ITERATIONS, Keys, random};
use subtle::ConstantTimeEq;

use super::names::{decode_user, encode_user};

/// No two secrets have the same one.
pub(crate) type Salt = [u8; 16];

/// It is stored in place of the rounds of a password for both mechanisms.
const ONE_MECHANISM: NonZeroU32 = NonZeroU32::MAX;

/// The salted hash of a password or a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    #[doc(hidden)]
    pub salt: Salt,
    /// Milliseconds since 1970.
    #[doc(hidden)]
    pub expires_ms: Option<i64>,
    hashed: Hashed,
}

#[derive(Clone, PartialEq, Eq)]
enum Hashed {
    Password {
        iterations: NonZeroU32,
        sha256: Keys,
        sha512: Keys,
    },
    Token(Vec<u8>),
    /// A password for one mechanism. Its salt is the choice of a client, and that of the secret only names it.
    Scram {
        hash: Hash,
        iterations: NonZeroU32,
        salt: Vec<u8>,
        keys: Keys,
    },
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())
    }
}

/// Random bytes that all nodes have, and nobody else.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterKey(pub(crate) Vec<u8>);

impl ClusterKey {
    #[doc(hidden)]
    pub fn random() -> ClusterKey {
        ClusterKey(random::<32>().to_vec())
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("key")
    }
}

/// The user that a token claims to be of.
pub(crate) fn user_of_token(token: &str) -> String {
    decode_user(token.rsplit_once('.').map_or("", |(user, _)| user))
}

impl Secret {
    /// Hashes a password. It takes milliseconds.
    #[doc(hidden)]
    pub fn of_password(password: &str, expires_ms: Option<i64>) -> Secret {
        let salt = random();
        let [sha256, sha512] =
            [Hash::Sha256, Hash::Sha512].map(|hash| hash.derive(password, &salt, ITERATIONS).1);
        Secret { salt, expires_ms, hashed: Hashed::Password { iterations: ITERATIONS, sha256, sha512 } }
    }

    /// A password that a client has hashed for one mechanism.
    #[doc(hidden)]
    pub fn of_salted(hash: Hash, iterations: NonZeroU32, salt: &[u8], salted: &[u8]) -> Secret {
        let hashed = Hashed::Scram { hash, iterations, salt: salt.to_vec(), keys: hash.keys_of(salted).1 };
        Secret { salt: random(), expires_ms: None, hashed }
    }

    pub(crate) fn only_mechanism(&self) -> Option<Hash> {
        if let Hashed::Scram { hash, .. } = self.hashed { Some(hash) } else { None }
    }

    /// Takes a mechanism from it, and returns whether anything is left. Who has logged in with what changes must do so again.
    pub(crate) fn give_up(&mut self, given_up: Hash) -> bool {
        let hash = if given_up == Hash::Sha256 { Hash::Sha512 } else { Hash::Sha256 };
        if let (Some(_), Some((iterations, salt, keys))) = (self.keys(given_up), self.keys(hash)) {
            self.hashed = Hashed::Scram { hash, iterations, salt: salt.to_vec(), keys: keys.clone() };
            self.salt = self.salt.map(|byte| !byte);
        }
        self.keys(given_up).is_none()
    }

    /// Makes a token.
    #[doc(hidden)]
    pub fn new_token(user: &str, expires_ms: Option<i64>) -> (String, Secret) {
        let user = encode_user(user);
        let (token, salt) = (format!("{user}.{}", BASE64_URL_SAFE_NO_PAD.encode(random::<32>())), random());
        let hashed = Hashed::Token(Hash::Sha256.sign(&salt, &token));
        (token, Secret { salt, expires_ms, hashed })
    }

    /// Stands in for the password of a user that has none, so that nobody can tell. Nothing matches it. Its salt is the same each
    /// time. Strangers are told it, so it must not follow from any password: they could try guesses against it at home.
    pub(crate) fn decoy(user: &str, key: &ClusterKey) -> Secret {
        let salt = Hash::Sha256.sign(&key.0, user).first_chunk().copied().unwrap_or_default();
        let hashed =
            Hashed::Password { iterations: ITERATIONS, sha256: Keys::default(), sha512: Keys::default() };
        Secret { salt, expires_ms: None, hashed }
    }

    /// The secret with which its user signs for S3. No signature can be checked against a hash, so it is derived; from the salt, too,
    /// so that it ends with this secret. Not with SHA-256: decoys tell strangers what that gives for any text.
    pub(crate) fn for_s3(&self, user: &str, key: &ClusterKey) -> String {
        let signed =
            Hash::Sha512.sign(&key.0, &format!("s3 {} {user}", BASE64_URL_SAFE_NO_PAD.encode(self.salt)));
        signed[..20].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub(crate) fn is_password(&self) -> bool {
        !matches!(self.hashed, Hashed::Token(_))
    }

    #[doc(hidden)]
    pub fn kind(&self) -> &'static str {
        if self.is_password() { "password" } else { "token" }
    }

    pub(crate) fn is_valid_at(&self, now_ms: i64) -> bool {
        self.expires_ms.is_none_or(|end| now_ms < end)
    }

    /// The rounds, the salt and the keys for a mechanism of SCRAM, if it has that.
    #[doc(hidden)]
    pub fn keys(&self, wanted: Hash) -> Option<(NonZeroU32, &[u8], &Keys)> {
        match &self.hashed {
            Hashed::Password { iterations, sha256, sha512 } => {
                Some((*iterations, &self.salt, if wanted == Hash::Sha256 { sha256 } else { sha512 }))
            }
            Hashed::Scram { hash, iterations, salt, keys } if *hash == wanted => {
                Some((*iterations, salt, keys))
            }
            _ => None,
        }
    }

    /// Whether this is its password or token. For a password it takes milliseconds.
    #[doc(hidden)]
    pub fn matches(&self, shown: &str) -> bool {
        let (found, expected) = match &self.hashed {
            Hashed::Password { iterations, sha256, .. } => {
                (Hash::Sha256.derive(shown, &self.salt, *iterations).1.stored, &sha256.stored)
            }
            Hashed::Scram { hash, iterations, salt, keys } => {
                (hash.derive(shown, salt, *iterations).1.stored, &keys.stored)
            }
            Hashed::Token(hash) => (Hash::Sha256.sign(&self.salt, shown), hash),
        };
        found.ct_eq(expected).into()
    }

    #[doc(hidden)]
    pub fn encode(&self, out: &mut FieldWriter) {
        out.put_bytes(&self.salt);
        out.put_u64(self.expires_ms.unwrap_or(0) as u64);
        match &self.hashed {
            Hashed::Password { iterations, sha256, sha512 } => {
                out.put_u32(iterations.get());
                [&sha256.stored, &sha256.server, &sha512.stored, &sha512.server]
                    .into_iter()
                    .for_each(|key| out.put_bytes(key));
            }
            Hashed::Scram { hash, iterations, salt, keys } => {
                out.put_u32(ONE_MECHANISM.get());
                [salt, &keys.stored, &keys.server].into_iter().for_each(|bytes| out.put_bytes(bytes));
                out.put_u32(iterations.get());
                out.put_u32((*hash == Hash::Sha512).into());
            }
            Hashed::Token(hash) => {
                out.put_u32(0);
                out.put_bytes(hash);
            }
        }
    }

    #[doc(hidden)]
    pub fn decode(fields: &mut FieldReader<'_>) -> Result<Secret, StateFault> {
        let salt = fields.bytes("salt")?;
        let salt = salt
            .try_into()
            .map_err(|_| StateFault::Value { field: "bytes of a salt", found: salt.len() as u32 })?;
        let expires_ms = Some(fields.u64("end of a secret")? as i64).filter(|end| *end != 0);
        let iterations = NonZeroU32::new(fields.u32("iterations")?);
        let mut hash = || fields.bytes("hash of a secret").map(<[u8]>::to_vec);
        let hashed = match iterations {
            Some(ONE_MECHANISM) => Hashed::Scram {
                salt: hash()?,
                keys: Keys { stored: hash()?, server: hash()? },
                iterations: NonZeroU32::new(fields.u32("iterations")?)
                    .ok_or(StateFault::Value { field: "iterations", found: 0 })?,
                hash: if fields.truth("whether a password has SHA-512")? {
                    Hash::Sha512
                } else {
                    Hash::Sha256
                },
            },
            Some(iterations) => Hashed::Password {
                iterations,
                sha256: Keys { stored: hash()?, server: hash()? },
                sha512: Keys { stored: hash()?, server: hash()? },
            },
            None => Hashed::Token(hash()?),
        };
        Ok(Secret { salt, expires_ms, hashed })
    }
}
