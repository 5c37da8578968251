//! TLS between nodes, and the same rules on all of them.

use proglog::access::Policy;
use proglog::meta::{MetaError, Refused};
use proglog::tls::{ClientTls, Pem};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::identities::issue;
use super::{ADMIN, ROOT, Site, TLS, wait};
use crate::command::Serving;
use crate::running::{Running, until};

const PEER: &str = "--peer-tls-cert-file node.pem --peer-tls-key-file node-key.pem --peer-tls-ca-file ca.pem --bind-addr 127.0.0.1:0";

fn nodes_address(serving: &Serving) -> &str {
    serving.said.split_once("nodes     ").unwrap().1.split(',').next().unwrap()
}

#[test]
#[ignore = "slow"]
fn rules_are_the_same_on_all_nodes_and_outlive_the_leader() {
    let site = Site::new();
    let start = |name: &str, join: Option<&Serving>| {
        let join =
            join.map(|other| format!("--start-join-addrs {}", nodes_address(other))).unwrap_or_default();
        site.serve(name, &format!("{TLS} {PEER} --acl-policy-file {name}.csv {join}"))
    };
    let root = |serving: &Serving| format!("{ROOT} --server {}", serving.server);
    let shop = |serving: &Serving| root(serving).replace("root", "shop");
    for name in ["one", "two", "three"] {
        site.write(&format!("{name}.csv"), &format!("{ADMIN}p, shop, default, produce"));
    }
    let one = start("one", None);
    let (two, three) = (start("two", Some(&one)), start("three", Some(&one)));
    let is_whole =
        || crate::command::text(&site.run(&format!("cluster status --json {}", root(&two))).stdout);
    wait("three copies", || {
        Some(is_whole()).is_some_and(|said| said.contains("may_fail") && !said.contains("\"may_fail\":0"))
    });
    site.ok(&format!("produce default {}", shop(&three)));
    site.ok(&format!("acl add shop default consume {}", root(&three)));
    site.write("two.csv", ADMIN);
    for node in [&one, &two, &three] {
        wait("the new policy", || !site.ok(&format!("acl list {}", root(node))).contains("produce"));
    }
    site.fails(&format!("acl remove root * admin {}", root(&one)), "is of the policy file");
    site.ok(&format!("user add last {}", root(&one)));
    drop(one);
    site.wait_for_event(&root(&two), &json!({"event": "user.add", "user": "last", "principal": "root"}));
    site.wait_for_event(&root(&two), &json!({"event": "member.add", "name": "three", "member": 3}));
    site.wait_for_event(
        &root(&two),
        &json!({"event": "acl.policy", "removed": ["p, shop, topic:default, produce"]}),
    );

    // Its old file does not come back with it.
    let one = start("one", Some(&two));
    wait("its return", || site.works(&format!("acl list {}", root(&one))));
    for node in [&one, &two, &three] {
        site.fails(&format!("produce default {}", shop(node)), "TOPIC_AUTHORIZATION_FAILED");
        assert_eq!(site.ok(&format!("consume default {}", shop(node))), "a line\n");
    }
    drop((one, two, three));
    // Whatever its flags are, a node that may have missed a rule lets nobody in.
    let alone = site.serve("three", "");
    site.fails(&format!("topic list --server {}", alone.server), "does not know yet who may do what");
    site.fails(&format!("consume default --server {}", alone.server), "closed");
}

#[tokio::test]
async fn only_a_servers_certificate_of_the_ca_opens_the_port_for_nodes() {
    let site = Site::new();
    let one = site.serve("one", PEER);
    let address = nodes_address(&one);
    issue(&site, "aimless", Some("node"), (2001, 2202));
    let pem = |name: String| Pem { bytes: site.read(&name).into_bytes(), name };
    for shown in [None, Some("root"), Some("aimless"), Some("other/node")] {
        let own = shown.map(|name| (pem(format!("{name}.pem")), pem(format!("{name}-key.pem"))));
        let tls =
            ClientTls::new(&pem("ca.pem".into()), own.as_ref().map(|(certificate, key)| (certificate, key)))
                .unwrap();
        let socket = TcpStream::connect(address).await.unwrap();
        let refused = tls.connect(address, socket).await.unwrap().read_u8().await.unwrap_err();
        assert!(refused.to_string().contains("alert"), "{shown:?}: {refused}");
    }
    let mut plain = site.server("two", &format!("--start-join-addrs {address}")).spawn().unwrap();
    site.wait_for_log("two", "it speaks TLS, and this node does not");
    plain.kill().unwrap();
    plain.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn there_are_no_rules_while_a_node_would_not_know_them() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("first"), "first", &[]).await;
    let join = async |level, name: &str| {
        Running::join_with_level(level, "127.0.0.1:0", &dir.path().join(name), name, &[&first.nodes_address])
            .await
    };
    let set_policy = async || first.node.set_policy(Policy::parse(ADMIN).unwrap()).await;
    let old = join(1, "old").await.unwrap();
    assert_eq!(set_policy().await, Err(MetaError::Refused(Refused::Level(1))));
    old.stop().await;
    let _upgraded = join(2, "old").await.unwrap();
    until("the rules are taken", async || set_policy().await.is_ok()).await;
    let refused = join(1, "late").await.err().expect("it would let everybody in").to_string();
    assert!(refused.contains("upgrade all nodes first"), "{refused}");
}

#[test]
fn a_node_takes_only_certificates_that_name_it() {
    let site = Site::new();
    site.ok("cert server --out . --name far --san far.example");
    // Renewed, it names the same.
    site.ok("cert server --out . --name far --replace");
    site.fails(&format!("serve --rpc-port 0 {}", PEER.replace("node", "far")), "does not name 127.0.0.1");
    let _one = site.serve("one", PEER);
    for file in [".pem", "-key.pem"] {
        site.write(&format!("node{file}"), &site.read(&format!("far{file}")));
    }
    site.wait_for_log("one", "does not name 127.0.0.1");
}

/// Asks for a token of root at a node that stands still while something changes, and returns the answer.
async fn ask_for_token(node: &Serving, headers: &str, change: impl FnOnce()) -> String {
    let signal = |signal| kill_process(Pid::from_child(&node.process), signal).unwrap();
    let (mut stream, mut answer) = (TcpStream::connect(&node.server).await.unwrap(), Vec::new());
    stream.write_all(format!("HEAD /v1/users HTTP/1.1\r\n{headers}\r\n").as_bytes()).await.unwrap();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    signal(Signal::STOP);
    change();
    let rest = "Connection: close\r\nContent-Type: application/json\r\nContent-Length: 15\r\n\r\n{\"name\":\"root\"}";
    stream.write_all(format!("POST /v1/users HTTP/1.1\r\n{headers}{rest}").as_bytes()).await.unwrap();
    signal(Signal::CONT);
    answer.clear();
    stream.read_to_end(&mut answer).await.unwrap();
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn who_has_lost_its_right_changes_nothing_at_a_node_that_stood_still() {
    let site = Site::new();
    let one = site.serve("one", "--bind-addr 127.0.0.1:0");
    let join = format!("--bind-addr 127.0.0.1:0 --start-join-addrs {}", nodes_address(&one));
    let (_two, three) = (site.serve("two", &join), site.serve("three", &join));
    let nobody = format!("--server {}", one.server);
    let root = format!("{nobody} --token-file token");
    site.ok(&format!("cluster status --wait 60 --nodes 3 {nobody}"));
    let first_rule = || {
        site.write("token", &site.ok(&format!("user add root {nobody}")));
        site.ok(&format!("acl add * * admin {root}"));
    };
    let answer = ask_for_token(&three, "Host: x\r\n", first_rule).await;
    assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    for _ in 0..2 {
        let token = site.ok(&format!("user add gone --server {} --token-file token", three.server));
        let headers = format!("Host: x\r\nAuthorization: Bearer {}\r\n", token.trim());
        let answer =
            ask_for_token(&three, &headers, || drop(site.ok(&format!("user remove gone {root}")))).await;
        assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    }
    site.ok(&format!("cluster remove three --if-member {root}"));
    assert!(site.ok(&format!("cluster remove three --if-member {root}")).contains("is no member"));
    site.fails(&format!("cluster remove three {root}"), "three");
    for event in ["member.leave", "member.remove"] {
        site.wait_for_event(&root, &json!({"event": event, "name": "three", "member": 3}));
    }
}
