//! SCRAM (RFC 5802) as Kafka speaks it: each side proves that it knows a password, and neither sends it.

use std::num::NonZeroU32;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq;

/// Rounds of PBKDF2: the least that clients accept, and Kafka's default.
pub const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
/// A server that asks for more rounds only wants to keep its client busy.
const ITERATIONS_MAX: u32 = 1_000_000;

/// Bytes that nobody can guess. They never come from a seed.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system has random numbers");
    bytes
}

/// A text that is used once.
pub fn nonce() -> String {
    BASE64.encode(random::<18>())
}

/// The hash function of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

/// What a server keeps of a password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keys {
    pub stored: Vec<u8>,
    pub server: Vec<u8>,
}

impl Hash {
    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Hash::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Hash::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    pub fn of(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), bytes).as_ref().to_vec()
    }

    pub fn sign(self, key: &[u8], text: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), text.as_bytes()).as_ref().to_vec()
    }

    /// The key of the client, and those of the server. It takes milliseconds.
    pub fn derive(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> (Vec<u8>, Keys) {
        let (hmac, pbkdf2) = self.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        pbkdf2::derive(pbkdf2, iterations, salt, password.as_bytes(), &mut salted);
        self.keys_of(&salted)
    }

    /// The same from a password that is salted and hashed already.
    pub fn keys_of(self, salted: &[u8]) -> (Vec<u8>, Keys) {
        let client = self.sign(salted, "Client Key");
        let keys = Keys { stored: self.of(&client), server: self.sign(salted, "Server Key") };
        (client, keys)
    }
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}

/// The values of the first attributes of a message, which must have these names.
fn attributes<'a, const N: usize>(message: &'a str, names: [&str; N]) -> Option<[&'a str; N]> {
    let values = message.split(',').zip(names).map(|(attribute, name)| attribute.strip_prefix(name));
    values.collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// The first message of a client.
pub struct First {
    /// It says that the exchange is not bound to the TLS connection.
    header: String,
    bare: String,
    pub user: String,
    nonce: String,
}

impl First {
    pub fn new(user: &str, nonce: String) -> First {
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        First { header: "n,,".to_string(), bare, user: user.to_string(), nonce }
    }

    pub fn message(&self) -> String {
        format!("{}{}", self.header, self.bare)
    }

    /// `None` if it is none, or the client wants to act for somebody else.
    pub fn read(message: &str) -> Option<First> {
        let (binding, rest) = message.split_once(',')?;
        let (acts_for, bare) = rest.split_once(',')?;
        let [user, nonce] = attributes(bare, ["n=", "r="])?;
        let is_itself = acts_for.is_empty() || acts_for.strip_prefix("a=") == Some(user);
        (matches!(binding, "n" | "y") && is_itself).then(|| First {
            header: format!("{binding},{acts_for},"),
            bare: bare.to_string(),
            user: user.replace("=2C", ",").replace("=3D", "="),
            nonce: nonce.to_string(),
        })
    }

    /// The server's answer to it.
    pub fn challenge(&self, nonce: &str, salt: &[u8], iterations: NonZeroU32) -> String {
        format!("r={}{nonce},s={},i={iterations}", self.nonce, BASE64.encode(salt))
    }

    /// The client's answer to a challenge, and what a server that knows the password says to that.
    pub fn prove(&self, hash: Hash, password: &str, challenge: &str) -> Option<(String, String)> {
        let [nonce, salt, iterations] = attributes(challenge, ["r=", "s=", "i="])?;
        let iterations: NonZeroU32 = iterations.parse().ok()?;
        if !nonce.starts_with(&self.nonce) || iterations < ITERATIONS || iterations.get() > ITERATIONS_MAX {
            return None;
        }
        let (client, keys) = hash.derive(password, &BASE64.decode(salt).ok()?, iterations);
        let unproved = format!("c={},r={nonce}", BASE64.encode(&self.header));
        let signed = format!("{},{challenge},{unproved}", self.bare);
        let proof = BASE64.encode(xor(&client, &hash.sign(&keys.stored, &signed)));
        Some((
            format!("{unproved},p={proof}"),
            format!("v={}", BASE64.encode(hash.sign(&keys.server, &signed))),
        ))
    }

    /// The server's last message. `None` if the client's answer to the challenge proves nothing.
    pub fn check(&self, hash: Hash, keys: &Keys, challenge: &str, answer: &str) -> Option<String> {
        let (unproved, proof) = answer.rsplit_once(",p=")?;
        let [header, nonce] = attributes(unproved, ["c=", "r="])?;
        let [expected] = attributes(challenge, ["r="])?;
        // librdkafka before 2.6.1 repeats its own part.
        if header != BASE64.encode(&self.header) || !nonce.ends_with(expected) {
            return None;
        }
        let signed = format!("{},{challenge},{unproved}", self.bare);
        let client = xor(&BASE64.decode(proof).ok()?, &hash.sign(&keys.stored, &signed));
        let is_right = bool::from(hash.of(&client).ct_eq(&keys.stored));
        is_right.then(|| format!("v={}", BASE64.encode(hash.sign(&keys.server, &signed))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_name_survives_its_escapes() {
        for user in ["a,b=c", "=2C", "=3D2C", "ü@example.test"] {
            assert_eq!(First::read(&First::new(user, "nonce".to_string()).message()).unwrap().user, user);
        }
    }

    #[test]
    fn both_sides_say_what_the_example_of_rfc_7677_says() {
        let (hash, salt) = (Hash::Sha256, BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap());
        let client = First::new("user", "rOprNGfwEbeRWgbNEkqO".to_string());
        let server = First::read(&client.message()).unwrap();
        let challenge = server.challenge("%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", &salt, ITERATIONS);
        let (answer, last) = client.prove(hash, "pencil", &challenge).unwrap();
        assert!(answer.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="), "{answer}");
        assert_eq!(last, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        let (_, keys) = hash.derive("pencil", &salt, ITERATIONS);
        assert_eq!(server.check(hash, &keys, &challenge, &answer), Some(last));

        let (wrong, _) = client.prove(hash, "pen", &challenge).unwrap();
        assert_eq!(server.check(hash, &keys, &challenge, &wrong), None);
        let later = server.challenge("another", &salt, ITERATIONS);
        assert_eq!(server.check(hash, &keys, &later, &answer), None, "an answer counts once");
        for end in 0..answer.len() {
            assert_eq!(server.check(hash, &keys, &challenge, &answer[..end]), None);
            assert_eq!(server.check(hash, &Keys::default(), &challenge, &answer[..end]), None);
        }
        assert!(client.prove(hash, "pencil", &challenge.replace("4096", "1")).is_none());
        assert!(First::read("n,a=root,n=user,r=x").is_none());
    }
}
