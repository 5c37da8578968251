//! Servers that share their caches.

use std::net::TcpListener;

use crate::store::{Fault, Line};
use crate::support::{Place, Running, body};

const FILES: usize = 24;
/// So large that checksums are fetched, too.
const BYTES: usize = 1_200_000;
const TOKENS: &str = "--api-tokens {'*'='reader'} --cache-peer-token peers";

fn publish(place: &Place) {
    (0..FILES).for_each(|number| place.write(&format!("in/{number}"), body(number, BYTES)));
    place.ok("seekfs publish in --ns data");
}

fn read_all(server: &Running) {
    for number in 0..FILES {
        let answer =
            server.ask(&format!("GET /blob?ns=data&path={number}"), &["Authorization: Bearer reader"], b"");
        assert!(answer.body == body(number, BYTES), "file {number}: {}", answer.status);
    }
}

/// Requests that were repeated because this machine was slow.
fn made_twice(servers: &[Running]) -> usize {
    servers.iter().map(|server| server.metric("made_twice_total") as usize).sum()
}

/// Starts three servers. Each must know the others' addresses before, so they have them on a loopback address of this test alone.
fn start_three(place: &Place, host: u8, lists_itself: bool, arguments: &str) -> Vec<Running> {
    let free = [(); 3].map(|()| TcpListener::bind(format!("127.17.0.{host}:0")).unwrap());
    let addresses = free.map(|listener| listener.local_addr().unwrap());
    let start = |own| {
        let peers = addresses.iter().filter(|address| lists_itself || *address != own);
        let peers: Vec<String> = peers.map(|address| format!("http://{address}")).collect();
        place.start(&format!("serve --api-listen {own} --cache-peers {} {arguments}", peers.join(",")))
    };
    addresses.iter().map(start).collect()
}

#[test]
#[ignore = "slow"]
fn three_servers_ask_the_store_once_for_each_file() {
    let (place, store) = Place::on_s3();
    publish(&place);
    for lists_itself in [true, false] {
        let servers = start_three(&place, 1, lists_itself, TOKENS);
        store.take_requests();
        servers.iter().for_each(read_all);
        let requests = store.take_requests();
        // The bytes, and their checksums.
        let count = requests.iter().filter(|request| request.contains("/files/")).count();
        assert!((2 * FILES..=2 * FILES + made_twice(&servers)).contains(&count), "{requests:#?}");
        assert!(
            servers.iter().all(|server| server.metric("peer_bytes_total") > 0 && server.log().is_empty())
        );
    }
}

#[test]
fn objects_that_nobody_has_published_are_shared_too() {
    let (place, store) = Place::on_s3();
    (0..FILES).for_each(|number| place.write(&format!("store/raw/{number}"), body(number, BYTES)));
    let servers = start_three(&place, 2, true, "--api-objects raw");
    for (server, number) in servers.iter().flat_map(|server| (0..FILES).map(move |number| (server, number))) {
        assert!(server.get(&format!("/raw/{number}")).body == body(number, BYTES));
    }
    let count = store.take_requests().iter().filter(|request| request.starts_with("GET")).count();
    assert!((FILES..=FILES + made_twice(&servers)).contains(&count), "{count}");
}

#[test]
fn an_object_of_which_a_peer_has_the_beginning_is_replaced() {
    let (place, _store) = Place::on_s3();
    let servers = start_three(&place, 3, true, "--api-objects raw --cache-head-ttl 1h");
    for number in 0..FILES {
        place.write(&format!("store/raw/{number}"), body(number, BYTES));
        assert_eq!(servers[0].ask(&format!("GET /raw/{number}"), &["Range: bytes=0-70000"], b"").status, 206);
        assert_eq!(servers[1].ask(&format!("HEAD /raw/{number}"), &[], b"").status, 200);
        place.write(&format!("store/raw/{number}"), body(number + 1, BYTES));
        assert!(servers[1].get(&format!("/raw/{number}")).body == body(number + 1, BYTES));
    }
    assert!(servers.iter().all(|server| server.log().is_empty()));
}

#[test]
fn a_peer_asks_no_third_one() {
    let place = Place::new();
    publish(&place);
    let third = place.serve(TOKENS);
    let second = place.serve(&format!("{TOKENS} --cache-peers http://{}", third.address()));
    read_all(&place.serve(&format!("{TOKENS} --cache-peers http://{}", second.address())));
    assert!(second.metric("store_bytes_total") > 0);
    assert_eq!(third.metric("store_bytes_total"), 0);
    let asked = format!("GET /peer/bytes?ns=data&v=1&path=0&hash={}&start=0&end=9", "0".repeat(64));
    assert_eq!(second.ask(&asked, &[], b"").status, 401);
    assert_eq!(second.ask(&asked, &["Authorization: Bearer peers"], b"").status, 409);
}

#[test]
fn a_server_that_reads_through_another_one_is_no_peer() {
    let place = Place::new();
    place.write("in/a", "one");
    place.ok("seekfs publish in --ns data");
    let [owner, second, third] = [(); 3].map(|()| place.serve("--cache-l2-segment-path cache"));
    for other in [&second, &third] {
        assert!(
            other.said.contains(&format!("it reads through http://{},", owner.address())),
            "{}",
            other.said
        );
        assert_eq!(other.get("/blob?ns=data&path=a").text(), "one");
    }
    assert_eq!((second.metric("peer_bytes_total"), second.metric("store_bytes_total")), (3, 0));
    // If the owner asked it, it would ask the owner, and both would wait.
    let wanted = format!("?ns=data&v=1&path=a&hash={}&start=0&end=3", "0".repeat(64));
    for (route, status) in [("name", 200), ("bytes", 409), ("checksums", 409)] {
        let statuses = [&owner, &second].map(|server| server.get(&format!("/peer/{route}{wanted}")).status);
        assert_eq!(statuses, [status, 404], "{route}");
    }
}

#[test]
fn a_peer_that_fails_is_left_out() {
    let place = Place::new();
    publish(&place);
    let peer = place.serve(TOKENS);
    for (fault, token, hint) in [
        (Fault::Lying, "peers", "is damaged"),
        (Fault::Away, "peers", "left out"),
        (Fault::Silent, "peers", "timed out"),
        (Fault::None, "wrong", "cache.peer_token"),
    ] {
        let line = Line::to(peer.address().parse().unwrap());
        line.set(fault);
        let server = place.serve(&format!("--cache-peers {} --cache-peer-token {token}", line.url));
        read_all(&server);
        assert!(
            server.log().contains(hint) && server.log().lines().count() == 1,
            "{fault:?}: {}",
            server.log()
        );
        assert!(server.metric("peer_failures_total") <= 1);
    }
}
