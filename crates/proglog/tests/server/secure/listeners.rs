//! Named listeners, the PROXY protocol, and connection limits.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeTopicPartitionsRequest, FindCoordinatorRequest, MetadataRequest,
};
use serde_json::json;

use super::{ROOT, Site, TLS, wait};
use crate::command::{Serving, text};
use crate::kafka::wire::{ask, call, name};
use crate::running::{PATIENCE, until};

const OUT: &str = "--listener name=out,bind=127.0.0.1:0";

/// The address after a label in the start message.
fn address<'a>(serving: &'a Serving, label: &str) -> &'a str {
    serving.said.split_once(label).unwrap().1.split(',').next().unwrap()
}

fn send(address: &str, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    stream
}

fn get(address: &str, proxy_header: &str, path: &str) -> String {
    let request =
        format!("{proxy_header}GET {path} HTTP/1.1\r\nHost: localhost:7\r\nConnection: close\r\n\r\n");
    let mut response = String::new();
    let _may_be_reset = send(address, &request).read_to_string(&mut response);
    response
}

fn proxied(client: u8) -> String {
    format!("PROXY TCP4 192.0.2.{client} 192.0.2.100 5 6\r\n")
}

/// The response to gRPC's `GetServers`, in which the addresses are plain text.
fn grpc_servers(address: &str) -> String {
    let request = "POST /log.v1.Log/GetServers HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
        Content-Type: application/grpc\r\nContent-Length: 5\r\n\r\n\0\0\0\0\0";
    let mut response = Vec::new();
    let _may_be_reset = send(address, request).read_to_end(&mut response);
    text(&response)
}

/// The leader and the error code of `default/0`.
async fn leader(address: &str, version: i16) -> Option<(i32, i16)> {
    let topics = call(address, version, MetadataRequest::default().with_topics(None)).await.topics;
    let topic = topics.iter().find(|topic| topic.name == Some(name("default")))?;
    topic.partitions.first().map(|partition| (partition.leader_id.0, partition.error_code))
}

async fn brokers(address: &str) -> Vec<String> {
    let brokers = call(address, 9, MetadataRequest::default()).await.brokers;
    let mut brokers: Vec<_> = brokers.iter().map(|it| format!("{}:{}", it.host.as_str(), it.port)).collect();
    brokers.sort();
    brokers
}

#[tokio::test]
async fn nodes_are_named_by_their_addresses_on_the_listener_of_the_client() {
    let site = Site::new();
    let flags = |id: u8| {
        format!(
            "--bind-addr 127.0.0.1:0 --advertise-peer-addr 127.0.0.1 --advertise-addr in.invalid:{id} \
             {OUT},advertise=out.invalid:{id}"
        )
    };
    let one = site.serve("one", &flags(1));
    let more =
        format!("--start-join-addrs {} --listener name=solo,bind=127.0.0.1:0", address(&one, "nodes     "));
    let two = site.serve("two", &format!("{} {more}", flags(2)));
    for node in [&one, &two] {
        let out = address(node, "out on ");
        for (address, host) in [(node.server.as_str(), "in.invalid"), (out, "out.invalid")] {
            let expected = [1, 2].map(|id| format!("{host}:{id}"));
            until("both nodes", || async { brokers(address).await == expected }).await;
            let described = call(address, 0, DescribeClusterRequest::default()).await;
            assert!(described.brokers.iter().all(|broker| broker.host.as_str() == host));
            until("a coordinator", || async {
                call(address, 1, FindCoordinatorRequest::default().with_key(name("g"))).await.host.as_str()
                    == host
            })
            .await;
            wait("both nodes by gRPC", || expected.iter().all(|it| grpc_servers(address).contains(it)));
            wait("both nodes by HTTP", || {
                expected.iter().all(|it| get(address, "", "/v1/cluster").contains(it))
            });
        }
    }
    let solo = address(&two, "solo on ");
    assert_eq!(brokers(solo).await, [solo]);
}

#[tokio::test]
async fn a_missing_listener_is_reported_until_its_node_restarts_with_it() {
    const LEADER_NOT_AVAILABLE: i16 = 5;
    const LISTENER_NOT_FOUND: i16 = 72;

    let site = Site::new();
    let flags = |port: u8, other: &Serving| {
        let join = address(other, "nodes     ");
        format!("--bind-addr 127.0.0.1:0 {OUT},advertise=out.invalid:{port} --start-join-addrs {join}")
    };
    let reports = |node: &Serving| get(&node.server, "", "/v1/status").contains("out is missing on one");
    let one = site.serve("one", "--bind-addr 127.0.0.1:0");
    let two = site.serve("two", &flags(2, &one));
    let out = address(&two, "out on ");
    wait("the alarm on both nodes", || reports(&one) && reports(&two));
    for (version, code) in [(5, LEADER_NOT_AVAILABLE), (6, LISTENER_NOT_FOUND)] {
        until("the error", || async { leader(out, version).await == Some((-1, code)) }).await;
    }
    let page = call(out, 0, DescribeTopicPartitionsRequest::default()).await;
    assert_eq!(page.topics[0].partitions[0].leader_id.0, -1);
    wait("the node with the listener", || grpc_servers(out).contains("out.invalid:2"));
    assert!(!grpc_servers(out).contains(&one.server));

    drop(one);
    let one = site.serve("one", &flags(1, &two));
    wait("the end of the alarm", || !reports(&one) && !reports(&two));
    until("both nodes", || async { brokers(out).await == ["out.invalid:1", "out.invalid:2"] }).await;

    drop(two);
    let two = site.serve("two", &flags(3, &one));
    for out in [&two, &one].map(|node| address(node, "out on ")) {
        until("a leader, and the new address", || async {
            let code = leader(out, 9).await.map(|(_, code)| code);
            assert_ne!(code, Some(LISTENER_NOT_FOUND));
            code == Some(0) && brokers(out).await == ["out.invalid:1", "out.invalid:3"]
        })
        .await;
    }
}

#[tokio::test]
async fn a_full_node_closes_new_kafka_connections_and_answers_probes() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = lsfs_proof::command("sh");
    command.args(["-c", "ulimit -n 200 && exec \"$0\" serve --rpc-port 0", env!("CARGO_BIN_EXE_proglog")]);
    let node = Serving::spawn(command.current_dir(dir.path()));
    let connect = || async {
        let mut stream = tokio::net::TcpStream::connect(&node.server).await.unwrap();
        let response = tokio::time::timeout(PATIENCE, ask(&mut stream, 9, &MetadataRequest::default())).await;
        response.expect("it is answered or closed").map(|_| stream)
    };
    let mut held = Vec::new();
    while let Some(stream) = connect().await {
        held.push(stream);
    }
    wait("a ready node", || get(&node.server, "", "/readyz").starts_with("HTTP/1.1 200"));
    assert!(ask(&mut held[0], 9, &MetadataRequest::default()).await.is_some());
    drop(held);
    until("a free connection", || async { connect().await.is_some() }).await;
}

#[test]
fn each_listener_has_its_own_tls_and_logins() {
    let site = Site::new();
    let listeners = [
        "name=same",
        "name=own,cert=other/node.pem,key=other/node-key.pem,ca=other/ca.pem",
        "name=sasl,auth=scram",
        "name=closed,tls=proxy",
        "name=open,tls=off,auth=anonymous",
    ];
    let flags = listeners.map(|it| format!("--listener {it},bind=127.0.0.1:0")).join(" ");
    let node = site.serve("node", &format!("{TLS} {flags}"));
    let at = |name: &str| address(&node, &format!("{name} on "));
    site.ok(&format!("topic create a {ROOT} --server {}", at("same")));
    site.ok(&format!("topic create b {} --server {}", ROOT.replace("-file ", "-file other/"), at("own")));
    assert!(!site.works(&format!("topic create c {ROOT} --server {}", at("sasl"))));
    assert!(get(at("closed"), "", "/v1/topics").starts_with("HTTP/1.1 401"));
    assert!(get(at("open"), "", "/v1/topics").starts_with("HTTP/1.1 200"));
}

#[test]
fn the_address_in_a_proxy_header_counts_for_limits() {
    let site = Site::new();
    site.write(
        "node.toml",
        "max-connections-per-ip = 1\n[[listener]]\nname = 'out'\nbind = '127.0.0.1:0'\nproxy-protocol = true",
    );
    let node = site.serve("node", "--config node.toml");
    let out = address(&node, "out on ");
    let mut held = BufReader::new(send(out, &(proxied(1) + "GET /v1/topics HTTP/1.1\r\nHost: a\r\n\r\n")));
    held.read_line(&mut String::new()).unwrap();
    assert!(get(out, &proxied(1), "/v1/topics").starts_with("HTTP/1.1 429"));
    assert!(get(out, &proxied(1), "/healthz").starts_with("HTTP/1.1 200"));
    assert!(get(out, &proxied(2), "/v1/cluster").contains("192.0.2.100:6"));
    site.wait_for_log("node", "192.0.2.1:5");
    wait("the finding", || {
        get(out, &proxied(1), "/v1/topics");
        get(out, &proxied(3), "/v1/status").contains("has refused 192.0.2.1")
    });
    drop(held);
    wait("a free connection", || get(out, &proxied(1), "/v1/topics").starts_with("HTTP/1.1 200"));

    assert_eq!(get(out, "", "/healthz"), "");
    site.wait_for_log("node", "expects a PROXY header");
    assert_eq!(get(&node.server, &proxied(1), "/healthz"), "");
    site.wait_for_log("node", "unexpected PROXY header");
}

#[test]
fn the_address_in_a_proxy_header_counts_for_acls_and_the_audit_log() {
    let site = Site::new();
    site.write("policy.csv", "p, root, *, admin\np, anonymous, default, describe@192.0.2.1\n");
    let mut command = site.server("node", &format!("{TLS} --acl-policy-file policy.csv"));
    command.env(
        "PROGLOG_LISTENER",
        "name=a,bind=127.0.0.1:0; name=out,bind=127.0.0.1:0,tls=proxy,auth=anonymous,proxy-protocol=true",
    );
    let node = Serving::spawn(&mut command);
    assert!(node.said.contains("behind a TLS proxy"), "{}", node.said);
    let describe = |client: u8| get(address(&node, "out on "), &proxied(client), "/v1/topics/default");
    wait("the policy", || describe(1).starts_with("HTTP/1.1 200"));
    assert!(describe(2).starts_with("HTTP/1.1 403"));
    let root = format!("{ROOT} --server {}", node.server);
    site.wait_for_event(&root, &json!({"event": "denied", "address": "192.0.2.2"}));
}

#[tokio::test]
async fn a_probe_sets_the_advertised_address_only_if_that_is_asked_for() {
    let site = Site::new();
    let (usual, mapped) = (site.serve("usual", ""), site.serve("mapped", "--advertise-from-probe"));
    for (node, expected) in [(&usual, usual.server.as_str()), (&mapped, "localhost:7")] {
        get(&node.server, "", "/readyz");
        assert_eq!(brokers(&node.server).await, [expected]);
    }
}

#[test]
fn a_listener_that_cannot_work_is_refused_at_the_start() {
    let site = Site::new();
    for (more, expected) in [
        (",tls=on", "TLS needs cert"),
        (",auth=mtls", "mtls needs"),
        (",advertise=0.0.0.0", "advertise 0.0.0.0"),
        (";name=OUT,bind=127.0.0.1:0", "has this name"),
        (";name=all,bind=0.0.0.0:0", "--insecure"),
    ] {
        site.fails(&format!("serve --rpc-port 0 {OUT}{more}"), expected);
    }
}
