//! Certificates and passwords, good and bad, on all doors. Files that change.

use lsfs_proof::{has_programs, python};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

use super::{ADMIN, ROOT, Site, TLS, wait};
use crate::command::{Serving, text};
use crate::foreign::{compile_stubs, run, sources};

const POLICY: &str = "p, root, *, admin\np, shop, default, produce\np, shop.example, default, produce\n\
    p, report, def*, consume\np, report, group:report, consume\np, near, defaul, admin\np, near, default-*, admin\n\
    p, barred, *, admin\np, barred, d*, admin, deny\n";

/// Makes a certificate that `proglog cert` would not make. It names no purpose.
pub(super) fn issue(site: &Site, file: &str, common_name: Option<&str>, (from, to): (i32, i32)) {
    let ca_key = KeyPair::from_pem(&site.read("ca-key.pem")).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&site.read("ca.pem"), ca_key).unwrap();
    let mut params = CertificateParams::new(["shop.example", "root"].map(String::from)).unwrap();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::OrganizationName, "shop");
    common_name.into_iter().for_each(|name| params.distinguished_name.push(DnType::CommonName, name));
    (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 1, 1));
    let key = KeyPair::generate().unwrap();
    site.write(&format!("{file}.pem"), &params.signed_by(&key, &issuer).unwrap().pem());
    site.write(&format!("{file}-key.pem"), &key.serialize_pem());
}

fn secured() -> (Site, Serving) {
    let site = Site::new();
    site.write("policy.csv", POLICY);
    let serving = site.serve("one", &format!("{TLS} --acl-policy-file policy.csv"));
    for user in ["shop", "report"] {
        site.ok(&format!("user add {user} --password-stdin {ROOT} --server {}", serving.server));
    }
    issue(&site, "expired", Some("root"), (2001, 2002));
    issue(&site, "early", Some("root"), (2201, 2202));
    issue(&site, "by-san", None, (2001, 2202));
    (site, serving)
}

fn run_python(script: &str) {
    let Some(python) = python() else { return };
    let (site, serving) = secured();
    for name in ["unknown", "near", "barred"] {
        site.ok(&format!("cert client --out . --name {name}"));
    }
    compile_stubs(&python, &site.path("stubs"));
    let mut command = lsfs_proof::command(&python);
    command.arg(sources().join(script)).arg(&serving.server).current_dir(site.path("."));
    assert!(run(command.env("PYTHONPATH", "stubs")).ends_with("done\n"));
}

#[test]
#[ignore = "interop"]
fn each_identity_gets_the_code_of_its_protocol_on_all_doors() {
    run_python("identities.py");
}

#[test]
#[ignore = "interop"]
fn kafka_python_logs_in_and_sees_the_same_rules() {
    run_python("kafka_python_acls.py");
}

#[test]
#[ignore = "interop"]
fn kcat_logs_in_by_each_mechanism() {
    if !has_programs(&["kcat"]) {
        return;
    }
    let (site, serving) = secured();
    let kcat = |mechanism: &str, user: &str, password: &str, does: &str| {
        let settings = format!(
            "security.protocol=SASL_SSL\nssl.ca.location=ca.pem\nsasl.mechanism={mechanism}\nsasl.username={user}\nsasl.password={password}\n"
        );
        site.write("kcat.conf", &settings);
        let mut kcat = lsfs_proof::command("kcat");
        kcat.args(["-F", "kcat.conf", "-b", &serving.server, "-t", "default"]).args(does.split(' '));
        let output = kcat.current_dir(site.path(".")).output().unwrap();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    };
    for (count, mechanism) in (1..).zip(["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]) {
        kcat(mechanism, "shop", "a line", "-P -l input").unwrap();
        assert_eq!(kcat(mechanism, "report", "a line", "-C -e").unwrap(), "a line\n".repeat(count));
        let said = kcat(mechanism, "shop", "a line", "-C -e").unwrap_err();
        assert!(said.contains("Topic authorization failed"), "{said}");
        let said = kcat(mechanism, "shop", "wrong", "-P -l input").unwrap_err();
        assert!(said.contains("is wrong"), "{said}");
    }
}

#[test]
fn commands_say_what_is_wrong_with_tls() {
    let (site, serving) = secured();
    site.ok("cert server --out . --name far --san far.example");
    let (far, plain) = (site.serve("two", &TLS.replace("node", "far")), site.serve("three", ""));
    for command in ["topic describe default", "consume default"] {
        let at = |serving: &Serving, flags: &str| format!("{command} --server {} {flags}", serving.server);
        site.ok(&at(&serving, ROOT));
        site.fails(&at(&serving, ""), "speaks only TLS");
        site.fails(&at(&serving, "--tls-ca-file other/ca.pem"), "not signed by a CA");
        site.fails(&at(&serving, &ROOT.replace("root", "expired")), "Expired");
        site.fails(&at(&far, ROOT), "not valid for name");
        site.fails(&at(&plain, ROOT), "does not speak TLS");
    }
    let is_ready = |flags: &str| format!("status {flags} --server {}", serving.server);
    site.ok(&is_ready("--ready"));
    site.fails(&is_ready(""), "speaks only TLS");
    let mut probe = std::net::TcpStream::connect(&serving.server).unwrap();
    let requests = b"GET /readyz HTTP/1.1\r\nHost: a\r\n\r\nGET /healthz HTTP/1.1\r\nHost: a\r\n\r\n";
    std::io::Write::write_all(&mut probe, requests).unwrap();
    let answers = std::io::read_to_string(probe).unwrap();
    assert!(answers.contains(" 200 ") && answers.matches("HTTP/1.").count() == 1, "{answers}");
    site.fails("serve --server-tls-ca-file ca.pem", "needs --server-tls-cert-file");
    site.fails(&format!("serve {}", TLS.replace("node-key", "root-key")), "not the key of node.pem");
    site.fails(&format!("serve {}", TLS.replace("node", "expired")), "and not now");
    site.fails("serve --acl-policy-file input", "input: line 1");
    site.fails("cert ca --out .", "exists already");
}

#[test]
fn files_are_read_again_under_load_and_broken_ones_change_nothing() {
    let (site, serving) = secured();
    let root = format!("{ROOT} --server {}", serving.server);
    let spawn =
        |line: String| site.command(&line).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut producer = spawn(format!("produce default {root}"));
    let mut consumer = spawn(format!("consume default --follow {root}"));
    let mut input = producer.stdin.take().unwrap();
    let mut output = BufReader::new(consumer.stdout.take().unwrap()).lines();
    let mut while_busy = |what: &str, is_so: &dyn Fn() -> bool| {
        wait(what, || {
            let is_so = is_so();
            // Larger than all buffers of TLS.
            let line = what.repeat(300_000 / what.len());
            writeln!(input, "{line}").unwrap();
            assert!(output.next().unwrap().unwrap() == line);
            is_so
        });
    };
    while_busy("the first record", &|| true);
    let as_shop = format!("topic describe default {}", root.replace("root", "shop"));
    for (file, broken, expected) in [
        ("policy.csv", "", "has no ACL"),
        ("policy.csv", "p, root, *, admin\np, shop", "line 2"),
        ("node-key.pem", &site.read("root-key.pem"), "not the key"),
        ("node.pem", &site.read("node.pem")[..200], "expected whole certificates"),
    ] {
        site.write(file, broken);
        while_busy(expected, &|| site.read("one.log").contains(expected));
        site.ok(&as_shop);
        site.fails(&as_shop.replace("describe", "delete"), "not allowed");
    }
    site.write("policy.csv", ADMIN);
    while_busy("the new policy", &|| !site.works(&as_shop));
    // The two that run do not trust the new CA: they go on only if they keep their connections.
    for file in ["ca.pem", "node.pem", "node-key.pem"] {
        site.write(file, &site.read(&format!("other/{file}")));
    }
    while_busy("the new CA", &|| site.works(&format!("acl list {}", root.replace("root", "other/root"))));
    assert!(!site.works(&format!("acl list {root}")));
    drop(input);
    assert!(producer.wait().unwrap().success());
    consumer.kill().unwrap();
    consumer.wait().unwrap();
}

#[test]
fn a_policy_that_can_be_read_only_once_comes_into_force() {
    let site = Site::new();
    let mut command = site.server("one", &format!("{TLS} --acl-policy-file /dev/stdin"));
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(ADMIN.as_bytes()).unwrap();
    drop(writer);
    let serving = Serving::spawn(command.stdin(reader));
    wait("the policy", || site.works(&format!("acl list {ROOT} --server {}", serving.server)));
    site.fails(
        &format!("acl list {} --server {}", ROOT.replace("root", "shop"), serving.server),
        "not allowed",
    );
}
