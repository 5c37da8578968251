//! Certificates, keys and stores as openssl and keytool make them.

use lsfs_proof::has_programs;

use super::identities::issue;
use super::{ROOT, Site, TLS, wait};
use crate::command::{Serving, text};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

#[track_caller]
fn run(site: &Site, line: &str) {
    let mut words = line.split_whitespace();
    let mut command = lsfs_proof::command(words.next().unwrap());
    let output = command.args(words).current_dir(site.path(".")).output().unwrap();
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
}

fn site() -> Option<Site> {
    let site = has_programs(&["openssl"]).then(Site::new)?;
    site.write("passwords", "secret\nchangeit\n");
    Some(site)
}

/// The flags for the stores `own` and `trust.p12`.
fn stores(prefix: &str, own: &str) -> String {
    format!("--{prefix}-cert-file {own} --{prefix}-ca-file trust.p12 --{prefix}-password-file passwords")
}

fn export(site: &Site, name: &str, flags: &str) {
    run(
        site,
        &format!("openssl pkcs12 -export -in {name}.pem -inkey {name}-key.pem -passout pass:secret {flags}"),
    );
}

#[test]
fn stores_of_openssl_serve_all_ports_and_are_read_again() {
    let Some(site) = site() else { return };
    export(&site, "node", "-out node.p12 -certfile ca.pem");
    export(&site, "root", "-out root.p12 -keypbe PBE-SHA1-3DES -certpbe PBE-SHA1-3DES -macalg sha1");
    run(&site, "openssl pkcs12 -export -nokeys -in ca.pem -out trust.p12 -passout pass:changeit");
    let (server, peer) = (stores("server-tls", "node.p12"), stores("peer-tls", "node.p12"));
    let serving = site.serve("one", &format!("{server} {peer} --bind-addr 127.0.0.1:0"));
    let list = format!("topic list --server {}", serving.server);
    site.ok(&format!("{list} {}", stores("tls", "root.p12")));
    site.fails(&format!("{list} {}", stores("tls", "trust.p12")), "has no private key");
    site.fails(&format!("{list} {}", stores("tls", "root.pem")), "needs --tls-key-file");
    site.fails(&format!("{list} --tls-ca-file trust.p12"), "needs a password");
    site.fails(&format!("{list} --tls-ca-file trust.p12 --tls-password-file input"), "correct the password");
    std::fs::write(site.path("trust.jks"), [0xFE, 0xED, 0xFE, 0xED, 0, 0, 0, 2]).unwrap();
    site.fails(&format!("{list} --tls-ca-file trust.jks"), "keytool -importkeystore -srckeystore trust.jks");
    export(&site, "other/node", "-out node.p12");
    wait("the new store", || site.works(&format!("{list} {}", ROOT.replace("ca.pem", "other/ca.pem"))));
}

#[test]
#[ignore = "interop"]
fn stores_of_keytool_work() {
    let Some(site) = site().filter(|_| has_programs(&["keytool"])) else { return };
    for name in ["localhost", "shop"] {
        let own = format!("-alias {name} -keystore {name}.p12 -storepass secret");
        run(&site, &format!("keytool -genkeypair -keyalg RSA -dname CN={name} -ext san=ip:127.0.0.1 {own}"));
        run(&site, &format!("keytool -exportcert -file {name}.der {own}"));
        run(
            &site,
            &format!(
                "keytool -importcert -noprompt -alias {name} -file {name}.der -keystore trust.p12 -storepass changeit"
            ),
        );
    }
    let serving = site.serve("one", &stores("server-tls", "localhost.p12"));
    let list = format!("topic list --server {} {}", serving.server, stores("tls", "shop.p12"));
    site.ok(&list);
    site.ok(&list.replace("trust.p12", "localhost.der"));
}

#[test]
fn clients_log_in_with_encrypted_keys_and_bare_certificates() {
    let Some(site) = site() else { return };
    // OpenSSL 3.0 makes version 1 of this.
    run(
        &site,
        &format!(
            "openssl req {NEW_KEY} -subj /O=shop -passout pass:secret -keyout bare-key.pem -out bare.csr"
        ),
    );
    run(&site, "openssl x509 -req -in bare.csr -CA ca.pem -CAkey ca-key.pem -set_serial 1 -out bare.pem");
    let serving = site.serve("one", TLS);
    let list = format!("topic list --server {} {ROOT} --tls-password-file passwords", serving.server);
    site.ok(&list.replace("root", "bare"));
    let files = "-in root-key.pem -out locked.pem -passout pass:secret";
    for cipher in ["-v2 aes-256-cbc", "-v1 PBE-SHA1-3DES"] {
        run(&site, &format!("openssl pkcs8 -topk8 {cipher} {files}"));
        site.ok(&list.replace("root-key", "locked"));
    }
    site.write("root.pem", &[site.read("locked.pem"), site.read("root.pem")].concat());
    site.ok(&list.replace("--tls-key-file root-key.pem", ""));
    run(&site, &format!("openssl ec -aes256 {files}"));
    site.fails(&list.replace("root-key", "locked"), "openssl pkcs8 -topk8");
}

#[test]
fn self_signed_certificates_count_if_they_are_in_the_ca_file() {
    let Some(site) = site() else { return };
    for (file, name) in [("node", "127.0.0.1"), ("root", "root"), ("shop", "root")] {
        run(
            &site,
            &format!(
                "openssl req -x509 {NEW_KEY} -nodes -subj /CN={name} -keyout {file}-key.pem -out {file}.pem"
            ),
        );
    }
    site.write("ca.pem", &[site.read("node.pem"), site.read("root.pem")].concat());
    let serving = site.serve("one", TLS);
    let list = format!("topic list --server {} {ROOT}", serving.server);
    site.ok(&list);
    assert!(!site.works(&list.replace("root", "shop")));
    site.wait_for_log("one", "add that very certificate to the CA file");
}

#[test]
fn a_trusted_client_cannot_sign_others_unless_a_variable_allows_it() {
    let Some(site) = site() else { return };
    let own = "-subj /CN=shop -addext basicConstraints=CA:FALSE -keyout shop-key.pem -out shop.pem";
    run(&site, &format!("openssl req -x509 {NEW_KEY} -nodes {own}"));
    run(&site, "openssl req -new -key shop-key.pem -subj /CN=root -out forged.csr");
    run(
        &site,
        "openssl x509 -req -in forged.csr -CA shop.pem -CAkey shop-key.pem -set_serial 1 -out forged.pem",
    );
    let flags = TLS.replace("ca.pem", "shop.pem");
    let list = |serving: &Serving, name: &str| {
        let files = format!("--tls-ca-file ca.pem --tls-cert-file {name}.pem --tls-key-file shop-key.pem");
        site.works(&format!("topic list --server {} {files}", serving.server))
    };
    let strict = site.serve("strict", &flags);
    assert!(list(&strict, "shop") && !list(&strict, "forged"));
    site.wait_for_log("strict", "is not a CA");
    let lenient = Serving::spawn(site.server("lenient", &flags).env("LSFS_ALLOW_NON_CA_ISSUERS", "true"));
    assert!(list(&lenient, "forged"));
}

#[test]
fn a_certificate_without_a_purpose_joins_only_if_its_subject_is_named() {
    let Some(site) = site() else { return };
    site.write("ext.cnf", "subjectAltName=IP:127.0.0.1\n");
    run(&site, "openssl req -new -key node-key.pem -subj /O=log/CN=node -out node.csr");
    run(
        &site,
        "openssl x509 -req -in node.csr -CA ca.pem -CAkey ca-key.pem -set_serial 1 -extfile ext.cnf -out node.pem",
    );
    let peer = format!("{} --bind-addr 127.0.0.1:0", TLS.replace("server", "peer"));
    site.fails(&format!("serve --rpc-port 0 {peer}"), "add 'CN=node,O=log' to --peer-tls-extra-subjects");
    let peer = format!("{peer} --peer-tls-extra-subjects CN=other;CN=node,O=log");
    let one = site.serve("one", &peer);
    let address = one.said.split_once("nodes     ").unwrap().1.split(',').next().unwrap();
    let _second = site.serve("second-node", &format!("{peer} --start-join-addrs {address}"));
    let status = format!("cluster status --json --server {}", one.server);
    wait("the second node", || text(&site.run(&status).stdout).contains("second-node"));
    issue(&site, "client", Some("node"), (2001, 2202));
    assert!(!site.works(&format!("topic list --server {address} {}", ROOT.replace("root", "client"))));
    site.wait_for_log("one", "states no purpose");
}
