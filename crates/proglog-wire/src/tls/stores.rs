//! Turns PKCS#12 stores, encrypted keys and certificates in DER into plain PEM, in memory. Anything else passes as it is.
//!
//! `passwords` has one on each line, since a key store and a trust store often differ in theirs.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use p12_keystore::error::Error;
use p12_keystore::{Certificate, Pkcs12Archive, PrivateKeyBag};
// For its feature `3des`: `openssl req` encrypts keys with that.
use pkcs5 as _;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use super::pem::{Pem, TlsFault};

const PASSWORDS_MAX: usize = 4;
const CHAIN_MAX: usize = 10;
const SEQUENCE: u8 = 0x30;

/// Whether a file is of a kind that can stand in for a key file.
pub fn may_hold_key(file: &Pem) -> bool {
    is_pkcs12(file) || is_jks(file) || String::from_utf8_lossy(&file.bytes).contains("PRIVATE KEY-----")
}

/// The certificate chain and its key. Without `key`, both are in `certificate`.
///
/// # Errors
/// If no password fits, the format is not supported, or a store has not exactly one key.
pub fn open_key_store(certificate: &Pem, key: Option<&Pem>, passwords: &str) -> Result<(Pem, Pem), TlsFault> {
    let Some(store) = open(certificate, passwords)? else {
        return Ok((from_der(certificate), open_key(key.unwrap_or(certificate), passwords)?));
    };
    let key = match key {
        Some(key) if key != certificate => open_key(key, passwords)?,
        _ => key_of(certificate, &store)?,
    };
    Ok((encode(certificate, "CERTIFICATE", &chain_of(&store)), key))
}

/// The trusted certificates: those that keytool has marked so, or all if there are no marks.
///
/// # Errors
/// If no password fits, or the format is not supported.
pub fn open_trust_store(file: &Pem, passwords: &str) -> Result<Pem, TlsFault> {
    let Some(store) = open(file, passwords)? else { return Ok(from_der(file)) };
    let has_marks = store.certs.iter().any(|bag| bag.trusted);
    let trusted = store.certs.iter().filter(|bag| bag.trusted || !has_marks);
    Ok(encode(file, "CERTIFICATE", &trusted.map(|bag| bag.cert.as_der()).collect::<Vec<_>>()))
}

/// It is a sequence that begins with the number 3.
fn is_pkcs12(file: &Pem) -> bool {
    file.bytes.starts_with(&[SEQUENCE]) && file.bytes.windows(4).take(7).any(|at| at == [2, 1, 3, SEQUENCE])
}

fn is_jks(file: &Pem) -> bool {
    file.bytes.starts_with(&[0xFE, 0xED, 0xFE, 0xED]) || file.bytes.starts_with(&[0xCE; 4])
}

/// `None` if the file is no store.
fn open(file: &Pem, passwords: &str) -> Result<Option<Pkcs12Archive>, TlsFault> {
    let name = &file.name;
    if is_jks(file) {
        return Err(file.fault(format!(
            "JKS and JCEKS stores are not supported: convert it with \
             `keytool -importkeystore -srckeystore {name} -destkeystore new.p12 -deststoretype PKCS12`"
        )));
    }
    let convert = format!("openssl pkcs12 -legacy -in {name} -out new.pem");
    is_pkcs12(file).then(|| decrypt(file, &file.bytes, passwords, &convert)).transpose()
}

fn decrypt(file: &Pem, store: &[u8], passwords: &str, convert: &str) -> Result<Pkcs12Archive, TlsFault> {
    if passwords.lines().count() > PASSWORDS_MAX {
        return Err(
            file.fault(format!("its password file has over {PASSWORDS_MAX} lines: is it the right file?"))
        );
    }
    for password in passwords.lines().chain([""]) {
        match Pkcs12Archive::from_pkcs12(store, password) {
            Ok(opened) => return Ok(opened),
            Err(
                Error::UnsupportedEncryptionScheme
                | Error::UnsupportedMacAlgorithm
                | Error::InvalidParameters,
            ) => {
                return Err(
                    file.fault(format!("its encryption is not supported: convert it with `{convert}`"))
                );
            }
            // Without a MAC, a wrong password looks like damage.
            Err(_) => {}
        }
    }
    let cause = match passwords {
        "" => {
            "it is encrypted and needs a password: see --server-tls-password-file, --peer-tls-password-file, \
               a listener's password-file or a command's --tls-password-file"
        }
        _ => "no line of the password file opens it: correct the password",
    };
    Err(file.fault(format!("{cause}. If that is not the cause, it is damaged or unusual: try `{convert}`")))
}

fn open_key(file: &Pem, passwords: &str) -> Result<Pem, TlsFault> {
    if let Some(store) = open(file, passwords)? {
        return key_of(file, &store);
    }
    if PrivateKeyDer::from_pem_slice(&file.bytes).is_ok() {
        return Ok(file.clone());
    }
    let text = String::from_utf8_lossy(&file.bytes);
    let convert = format!("openssl pkcs8 -topk8 -v2 aes-256-cbc -in {} -out new-key.pem", file.name);
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(file.fault(format!(
            "the key is encrypted in OpenSSL's traditional format, which is not supported: convert it with `{convert}`"
        )));
    }
    match encrypted_key(&text) {
        Some(key) => key_of(file, &decrypt(file, &store_around(&key), passwords, &convert)?),
        None => Ok(file.clone()),
    }
}

fn encrypted_key(pem: &str) -> Option<Vec<u8>> {
    let (_, rest) = pem.split_once("-----BEGIN ENCRYPTED PRIVATE KEY-----")?;
    BASE64_STANDARD.decode(rest.split_once("-----END")?.0.split_whitespace().collect::<String>()).ok()
}

/// A PKCS#12 store with one encrypted PKCS#8 key. Unlike the crate pkcs8, the reader of stores limits its work, and knows
/// PBE-SHA1-3DES, which keys for Java often have.
fn store_around(key: &[u8]) -> Vec<u8> {
    const DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    const SHROUDED_KEY: &[u8] = b"\x06\x0b\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";
    const VERSION: &[u8] = &[2, 1, 3];
    const OCTET_STRING: u8 = 4;
    const EXPLICIT: u8 = 0xA0;

    let typed = |oid: &[u8], value: &[u8]| der(SEQUENCE, &[oid, der(EXPLICIT, value).as_slice()].concat());
    let list_of = |item: &[u8]| typed(DATA, &der(OCTET_STRING, &der(SEQUENCE, item)));
    der(SEQUENCE, &[VERSION, list_of(&list_of(&typed(SHROUDED_KEY, key))).as_slice()].concat())
}

pub(super) fn der(tag: u8, contents: &[u8]) -> Vec<u8> {
    let mut encoded = vec![tag];
    if contents.len() < 0x80 {
        encoded.push(contents.len() as u8);
    } else {
        let length: Vec<u8> =
            contents.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
        encoded.push(0x80 | length.len() as u8);
        encoded.extend(length);
    }
    encoded.extend(contents);
    encoded
}

fn key_of(file: &Pem, store: &Pkcs12Archive) -> Result<Pem, TlsFault> {
    match store.keys.as_slice() {
        [PrivateKeyBag { key, .. }] => Ok(encode(file, "PRIVATE KEY", &[key.as_der()])),
        [] => {
            Err(file
                .fault("it has no private key: give the key store here, and a trust store as the CA file"))
        }
        keys => Err(file.fault(format!(
            "it has {} private keys: copy one with \
             `keytool -importkeystore -srckeystore {} -srcalias ALIAS -destkeystore new.p12`",
            keys.len(),
            file.name
        ))),
    }
}

/// The key's certificate and its issuers, in the order in which TLS sends them.
fn chain_of(store: &Pkcs12Archive) -> Vec<&[u8]> {
    let id = store.keys.first().and_then(|key| key.local_key_id.as_ref()).map(|id| &id.0);
    let own = store.certs.iter().find(|bag| bag.local_key_id.as_ref() == id).or(store.certs.first());
    let chain = std::iter::successors(own, |last| {
        let issuer = last.cert.issuer();
        store.certs.iter().find(|bag| bag.cert.subject() == issuer && last.cert.subject() != issuer)
    });
    chain.take(CHAIN_MAX).map(|bag| bag.cert.as_der()).collect()
}

/// `keytool -exportcert` writes DER.
fn from_der(file: &Pem) -> Pem {
    match Certificate::from_der(&file.bytes) {
        Ok(certificate) => encode(file, "CERTIFICATE", &[certificate.as_der()]),
        Err(_) => file.clone(),
    }
}

pub(super) fn encode(file: &Pem, label: &str, items: &[&[u8]]) -> Pem {
    let mut text = String::new();
    for item in items {
        text +=
            &format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(item));
    }
    Pem { name: file.name.clone(), bytes: text.into_bytes() }
}
