//! Subjects, stores, and chains of version 1.

use std::sync::Arc;
use std::time::Duration;

use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::explain::describe;
use super::pem::provider;
use super::stores::{der, encode};
use super::verify::{PortVerifier, Trust};
use super::{CertificateIdentity, Pem, Port, ServerPems, ServerTls, open_key_store, open_trust_store};

const CN: &[u8] = &[0x55, 4, 3];
const UTF8: u8 = 12;

fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    der(0x30, &parts.concat())
}

fn attribute(oid: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[der(6, oid), der(tag, value)])
}

fn file(bytes: &[u8]) -> Pem {
    Pem { name: "file".to_string(), bytes: bytes.to_vec() }
}

/// The extension 2.5.29.`number`, marked as critical.
fn extension(number: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[der(6, &[0x55, 29, number]), der(1, &[0xFF]), der(4, value)])
}

fn ca_flag() -> Vec<u8> {
    extension(19, &sequence(&[der(1, &[0xFF])]))
}

/// A name and its key.
struct Holder {
    name: Vec<u8>,
    key: Vec<u8>,
    extensions: Vec<Vec<u8>>,
    has_expired: bool,
}

impl Holder {
    fn new(common_name: &str) -> Holder {
        Holder::with_parts(&[attribute(CN, UTF8, common_name.as_bytes())])
    }

    fn with_parts(parts: &[Vec<u8>]) -> Holder {
        let parts: Vec<_> = parts.iter().map(|part| der(0x31, part)).collect();
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Holder {
            name: sequence(&parts),
            key: key.as_ref().to_vec(),
            extensions: Vec::new(),
            has_expired: false,
        }
    }

    fn with(self, extensions: &[Vec<u8>]) -> Holder {
        Holder { extensions: extensions.to_vec(), ..self }
    }

    fn expired(self) -> Holder {
        Holder { has_expired: true, ..self }
    }

    /// Its certificate, valid from 2001. Without extensions, it is of version 1.
    fn signed_by(&self, issuer: &Holder) -> CertificateDer<'static> {
        let pair = |holder: &Holder| Ed25519KeyPair::from_pkcs8(&holder.key).unwrap();
        let bits = |bytes: &[u8]| der(3, &[[0u8].as_slice(), bytes].concat());
        let algorithm = || sequence(&[der(6, &[0x2B, 0x65, 0x70])]);
        let end = if self.has_expired { der(0x17, b"020101000000Z") } else { der(0x18, b"22000101000000Z") };
        let validity = sequence(&[der(0x17, b"010101000000Z"), end]);
        let key = sequence(&[algorithm(), bits(pair(self).public_key().as_ref())]);
        let mut fields =
            vec![der(2, &[1]), algorithm(), issuer.name.clone(), validity, self.name.clone(), key];
        if !self.extensions.is_empty() {
            fields.insert(0, der(0xA0, &der(2, &[2])));
            fields.push(der(0xA3, &sequence(&self.extensions)));
        }
        let body = sequence(&fields);
        let signed = bits(pair(issuer).sign(&body).as_ref());
        sequence(&[body, algorithm(), signed]).into()
    }

    fn self_signed(&self) -> Pem {
        encode(&file(b""), "CERTIFICATE", &[self.signed_by(self).as_ref()])
    }
}

#[test]
fn subjects_are_written_as_in_java() {
    let name = |text: &str| attribute(CN, UTF8, text.as_bytes());
    let unit = attribute(&[0x55, 4, 11], UTF8, b"b");
    let mail = attribute(b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x01", 22, b"a@b");
    for (parts, expected) in [
        (vec![], ""),
        (vec![name("Users"), name("shop")], "CN=shop,CN=Users"),
        (vec![name(" a, CN=é\0 ")], r"CN=\ a\, CN\=é\00\ "),
        (vec![[name("a"), unit].concat()], "CN=a+OU=b"),
        (vec![name("a"), mail], "1.2.840.113549.1.9.1=#1603614062,CN=a"),
        (vec![attribute(CN, 30, &[0, 0xE9]), attribute(CN, 20, &[0xE9])], "CN=é,CN=é"),
    ] {
        let holder = Holder::with_parts(&parts);
        assert_eq!(CertificateIdentity::parse(&holder.signed_by(&holder)).unwrap().subject, expected);
    }
}

#[test]
fn version_1_needs_a_valid_path_and_is_no_node() {
    let (ca, shop) = (Holder::new("ca"), Holder::new("shop"));
    let clients = PortVerifier::clients(&ca.self_signed()).unwrap();
    let nodes = PortVerifier::nodes(&ca.self_signed(), &[]).unwrap();
    let (now, early) = (UnixTime::now(), UnixTime::since_unix_epoch(Duration::from_secs(1)));
    clients.verify_client_cert(&shop.signed_by(&ca), &[ca.signed_by(&ca)], now).unwrap();
    for (verifier, chain, time, expected) in [
        (&clients, vec![shop.signed_by(&ca)], early, "not valid yet"),
        (&clients, vec![ca.signed_by(&ca)], early, "not valid yet"),
        (&clients, vec![shop.signed_by(&Holder::new("ca"))], now, "not signed by a CA"),
        (&clients, vec![shop.signed_by(&shop)], now, "not signed by a CA"),
        (&clients, vec![Holder::new("root").signed_by(&shop), shop.signed_by(&ca)], now, "chain is invalid"),
        (&nodes, vec![shop.signed_by(&ca)], now, "version 1"),
        (&nodes, vec![ca.signed_by(&ca)], now, "states no purpose"),
    ] {
        let said = describe(&verifier.verify_client_cert(&chain[0], &chain[1..], time).unwrap_err(), "it");
        assert!(said.contains(expected) && said.contains("`openssl "), "{expected}: {said}");
    }
}

/// Checks the verdict on a client's chain, in which each is signed by the next, and the last is in the CA file.
#[track_caller]
fn expect(holders: &[&Holder], expected: &str) {
    let verifier = PortVerifier::clients(&holders.last().unwrap().self_signed()).unwrap();
    let chain: Vec<_> = holders.windows(2).map(|pair| pair[0].signed_by(pair[1])).collect();
    let verdict = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
    let said = verdict.map_or_else(|error| describe(&error, "it"), |_| "admitted".to_string());
    assert!(said.contains(expected), "{expected}: {said}");
}

#[test]
fn an_expired_client_or_intermediate_is_refused() {
    let (ca, shop, old) = (Holder::new("ca"), Holder::new("shop"), Holder::new("old").expired());
    let team = Holder::new("team").with(&[ca_flag()]);
    expect(&[&shop, &team, &ca], "admitted");
    expect(&[&old, &team, &ca], "has expired");
    expect(&[&old, &old], "has expired");
    expect(&[&shop, &team.expired(), &ca], "has expired");
}

#[test]
fn an_intermediate_must_be_a_ca_that_may_sign_clients() {
    let (ca, shop) = (Holder::new("ca"), Holder::new("shop"));
    let server_auth = sequence(&[der(6, &[0x2B, 6, 1, 5, 5, 7, 3, 1])]);
    for (extensions, expected) in [
        (vec![], "not a CA"),
        (vec![extension(19, &sequence(&[]))], "not a CA"),
        (vec![ca_flag(), extension(15, &der(3, &[7, 0x80]))], "keyCertSign"),
        (vec![ca_flag(), extension(37, &server_auth)], "another purpose"),
        (vec![ca_flag(), extension(99, &sequence(&[]))], "critical extension"),
    ] {
        expect(&[&shop, &Holder::new("team").with(&extensions), &ca], expected);
    }
    let last = Holder::new("last").with(&[extension(19, &sequence(&[der(1, &[0xFF]), der(2, &[0])]))]);
    expect(&[&shop, &last, &ca], "admitted");
    expect(&[&shop, &Holder::new("team").with(&[ca_flag()]), &last, &ca], "path length");
}

#[test]
fn a_trusted_certificate_that_is_no_ca_vouches_only_for_itself() {
    let server_auth = extension(37, &sequence(&[der(6, &[0x2B, 6, 1, 5, 5, 7, 3, 1])]));
    let (not_ca, signs_only_data) = (extension(19, &sequence(&[])), extension(15, &der(3, &[7, 0x80])));
    let (ca, now) = (Holder::new("ca").with(&[ca_flag()]), UnixTime::now());
    // keytool's certificates have no basicConstraints, like the second one.
    for extensions in [vec![not_ca.clone()], vec![signs_only_data.clone()], vec![ca_flag(), signs_only_data]]
    {
        let shop = Holder::new("shop").with(&extensions);
        let (version_1, version_3) =
            (Holder::new("root"), Holder::new("root").with(std::slice::from_ref(&not_ca)));
        expect(&[&shop, &shop], "admitted");
        expect(&[&version_1, &shop], "is not a CA");
        expect(&[&version_3, &shop], "is not a CA");
        expect(&[&version_3, &Holder::new("team").with(&[ca_flag()]), &shop], "is not a CA");

        let both = file(&[ca.self_signed().bytes, shop.self_signed().bytes].concat());
        let (clients, nodes) =
            (PortVerifier::clients(&both).unwrap(), PortVerifier::nodes(&both, &[]).unwrap());
        assert_eq!(clients.root_hint_subjects().len(), 2);
        for (verifier, holder) in
            [(clients, version_3), (nodes, Holder::new("node").with(std::slice::from_ref(&server_auth)))]
        {
            verifier.verify_client_cert(&holder.signed_by(&ca), &[], now).unwrap();
            let refused = verifier.verify_client_cert(&holder.signed_by(&shop), &[], now).unwrap_err();
            assert!(describe(&refused, "it").contains("is not a CA"), "{refused}");
        }
    }
}

#[test]
fn a_damaged_certificate_in_a_ca_file_is_an_error() {
    let damaged = encode(&file(b""), "CERTIFICATE", &[sequence(&[]).as_slice()]);
    assert!(Trust::new(&file(&[Holder::new("ca").self_signed().bytes, damaged.bytes].concat())).is_err());
}

#[test]
fn name_constraints_hold_in_any_encoding() {
    let (ca, shop, other) = (Holder::new("ca"), Holder::new("shop"), Holder::new("other"));
    let [permits, excludes] = [0xA0, 0xA1].map(|tag| {
        let subtrees = der(tag, &sequence(&[der(0xA4, &shop.name)]));
        Holder::new("team").with(&[ca_flag(), extension(30, &sequence(&[subtrees]))])
    });
    expect(&[&shop, &permits, &ca], "admitted");
    expect(&[&other, &permits, &ca], "name constraints");
    expect(&[&other, &permits], "name constraints");
    for client in [&shop, &Holder::with_parts(&[attribute(CN, 20, b"shop")])] {
        expect(&[client, &excludes, &ca], "excludes subjects");
        expect(&[client, &excludes], "not signed by a CA");
    }
}

#[test]
fn the_policy_tree_stays_small() {
    let (ca, shop) = (Holder::new("ca"), Holder::new("shop"));
    let policies = |count| extension(32, &sequence(&vec![sequence(&[der(6, &[0x2A, 3, 4])]); count]));
    let mappings = extension(33, &sequence(&[sequence(&[der(6, &[0x2A, 3, 4]), der(6, &[0x2A, 3, 5])])]));
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| Holder::new(name).with(&[ca_flag(), policies(8)]));
    expect(&[&shop, &a, &b, &c, &ca], "admitted");
    expect(&[&shop, &a, &b, &c, &d, &ca], "over 3 intermediate");
    for costly in [policies(9), mappings] {
        expect(&[&shop, &Holder::new("team").with(&[ca_flag(), costly]), &ca], "policies");
    }
}

/// Whether a server admits a client that shows the certificate of `named`, and has the key of `signer`.
async fn admits(version: &'static SupportedProtocolVersion, named: &Holder, signer: &Holder) -> bool {
    let ca = Holder::new("localhost");
    let key = encode(&file(b""), "PRIVATE KEY", &[ca.key.as_slice()]);
    let pems = ServerPems { certificate: ca.self_signed(), key, ca: Some(ca.self_signed()) };
    let server = ServerTls::new(Port::Clients, &pems).unwrap();
    let key = provider().key_provider.load_private_key(PrivatePkcs8KeyDer::from(signer.key.clone()).into());
    let own = SingleCertAndKey::from(CertifiedKey::new(vec![named.signed_by(&ca)], key.unwrap()));
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Trust::new(&ca.self_signed()).unwrap()))
        .with_client_cert_resolver(Arc::new(own));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let connecting =
        TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("localhost").unwrap(), socket);
    let (accepted, _connected) = tokio::join!(server.accept(accepted), connecting);
    accepted.is_some()
}

#[tokio::test]
async fn a_client_of_version_1_or_3_needs_its_key() {
    for shop in [Holder::new("shop"), Holder::new("shop").with(&[extension(19, &sequence(&[]))])] {
        for &version in rustls::ALL_VERSIONS {
            assert!(admits(version, &shop, &shop).await, "{version:?}");
            assert!(!admits(version, &shop, &Holder::new("shop")).await, "{version:?}");
        }
    }
}

#[test]
fn a_store_with_marks_trusts_only_what_is_marked() {
    use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};

    let (ca, own) = (Holder::new("ca"), Holder::new("own"));
    let certificate = |holder: &Holder| Certificate::from_der(&holder.signed_by(holder)).unwrap();
    let chain = PrivateKeyChain::new("id", PrivateKey::from_der(&own.key).unwrap(), [certificate(&own)]);
    let mut store = KeyStore::new();
    store.add_entry("ca", KeyStoreEntry::Certificate(certificate(&ca)));
    store.add_entry("own", KeyStoreEntry::PrivateKeyChain(chain));
    let store = file(&store.writer("secret").encryption_iterations(1).mac_iterations(1).write().unwrap());
    assert!(open_trust_store(&store, "secret").unwrap() == ca.self_signed());
    assert!(open_key_store(&store, None, "other\nsecret").unwrap().0 == own.self_signed());
}

#[test]
fn fuzz_certificates() {
    let ca = Holder::new("ca");
    let (clients, shop) =
        (PortVerifier::clients(&ca.self_signed()).unwrap(), Holder::new("shop").signed_by(&ca));
    let key = encode(&file(b""), "ENCRYPTED PRIVATE KEY", &[sequence(&[]).as_slice()]);
    lsfs_proof::fuzz_target(&[shop.to_vec(), key.bytes], |input| {
        let subject = CertificateIdentity::parse(input).map(|identity| identity.subject);
        if clients.verify_client_cert(&CertificateDer::from(input), &[], UnixTime::now()).is_ok() {
            assert_eq!(subject.as_deref(), Some("CN=shop"));
        }
        let _opened = open_key_store(&file(input), None, "secret");
    });
}
