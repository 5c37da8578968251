//! Questions and answers, and connections that are refused or break.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proglog_wire::parts::Parts;
use proglog_wire::socket::BoxStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::frame::Frame;
use super::memory::Memory;
use super::{Answers, Contact, Hello, Lane, Net, Peers, Reply, serve};

/// Says back what it hears, but for `nothing`. A number comes back after as many seconds.
struct Echo;

impl Answers for Echo {
    fn take<'a>(&'a mut self, question: Frame, reply: Reply) -> BoxFuture<'a, ()> {
        let body = question.into_body();
        if let Some(seconds) = str::from_utf8(&body).ok().and_then(|text| text.parse().ok()) {
            tokio::spawn(sleep(Duration::from_secs(seconds)).map(|()| reply.send(body)));
        } else if body != "nothing" {
            reply.send(body);
        }
        std::future::ready(()).boxed()
    }
}

fn contact(address: &str, since_ms: u64) -> Contact {
    Contact { nodes: address.to_string(), since_ms, ..Contact::default() }
}

/// Node 2 of cluster `c` listens, and node 1 knows where.
fn two_nodes(cluster: &'static str) -> (Memory, Peers) {
    let net = Memory::default();
    let mut accepted = net.listen("two");
    tokio::spawn(async move {
        while let Some(stream) = accepted.recv().await {
            tokio::spawn(async { serve(stream, ("c", 2), |_| Ok(Box::new(Echo))).await });
        }
    });
    let peers = Peers::new(Arc::new(net.clone()), cluster, 1, 1);
    peers.learn(2, contact("two", 1));
    (net, peers)
}

async fn ask(peers: &Peers, to: u64, text: &'static str) -> Result<Bytes, String> {
    let link = peers.link(to, Lane::Votes).ok_or("unknown")?;
    let asked = link.ask(20, 7, Bytes::from_static(text.as_bytes()).into()).await;
    asked.map_err(|error| error.to_string())?.wait().await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn each_question_gets_its_answer() {
    let (_, peers) = two_nodes("c");
    let asked = ["a", "b", "nothing", "c"].map(|text| ask(&peers, 2, text));
    let answers = futures_util::future::join_all(asked).await;
    assert_eq!(answers[0].as_ref().unwrap(), "a");
    assert_eq!(answers[1].as_ref().unwrap(), "b");
    assert_eq!(answers[2].as_ref().unwrap_err(), "node 2 does not answer this now");
    assert_eq!(answers[3].as_ref().unwrap(), "c");
    assert_eq!(ask(&peers, 3, "a").await.unwrap_err(), "unknown");
}

#[tokio::test]
async fn a_node_of_another_cluster_is_refused_in_words() {
    let (_, peers) = two_nodes("other");
    let refused = ask(&peers, 2, "a").await.unwrap_err();
    assert!(refused.contains("node 1 is of cluster other, and node 2 of cluster c"), "{refused}");
}

/// Nodes below level 10 recognise this refusal by its words.
#[tokio::test]
async fn another_member_at_an_address_is_told_from_other_failures() {
    let failure = async |cluster, address: &str| {
        let link = two_nodes(cluster).1.link_at(address.to_string(), 3, Lane::Votes);
        link.ask(20, 7, Parts::default()).await.err().unwrap()
    };
    let refused = failure("c", "two").await;
    assert!(refused.to_string().ends_with("node 1 wants node 3, and this is node 2"), "{refused}");
    assert_eq!(refused.address_of_other_member().unwrap(), "two");
    assert_eq!(failure("other", "two").await.address_of_other_member(), None);
    assert_eq!(failure("c", "nowhere").await.address_of_other_member(), None);
}

#[tokio::test]
async fn who_cannot_be_reached_is_tried_again_a_little_later() {
    let (net, peers) = two_nodes("c");
    peers.learn(2, contact("elsewhere", 2));
    peers.learn(2, contact("an old address", 1));
    assert!(ask(&peers, 2, "a").await.unwrap_err().contains("node 2 at elsewhere cannot be reached"));
    let mut accepted = net.listen("elsewhere");
    tokio::spawn(async move {
        let stream = accepted.recv().await.unwrap();
        serve(stream, ("c", 2), |_| Ok(Box::new(Echo))).await
    });
    while ask(&peers, 2, "a").await.is_err() {
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_changed_byte_ends_the_connection() {
    let (net, _) = two_nodes("c");
    let mut sound = Parts::default();
    Frame { kind: 20, number: 1, group: 7, body: Bytes::from_static(b"text").into() }.put(&mut sound);
    let sound = sound.into_bytes();
    assert_eq!(Frame::read(&mut &sound[..], 4).await.unwrap().unwrap().into_body(), "text");
    for at in 0..sound.len() {
        let mut changed = sound.to_vec();
        changed[at] ^= 1;
        assert!(Frame::read(&mut &changed[..], 4).await.is_err(), "byte {at}");
        let mut stream = net.connect("two").await.unwrap();
        stream.write_all(&changed).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0);
    }
}

/// Says hello to node 2, as node 1 or as nobody yet.
async fn greet(net: &Memory, from: u64) -> BoxStream {
    let mut stream = net.connect("two").await.unwrap();
    let hello = Hello { cluster: "c".to_string(), from, to: 2, incarnation: 1, lane: Lane::Votes };
    super::hello::say_hello(&mut stream, &hello).await.unwrap();
    stream
}

fn question(bytes: usize) -> Bytes {
    let mut parts = Parts::default();
    Frame { kind: 20, number: 1, group: 7, body: Bytes::from(vec![7; bytes]).into() }.put(&mut parts);
    parts.into_bytes()
}

#[tokio::test(start_paused = true)]
async fn who_reads_no_answers_gets_no_more_of_them() {
    let (net, _) = two_nodes("c");
    let (mut stream, question) = (greet(&net, 1).await, question(1 << 20));
    let mut taken = 0;
    while let Ok(Ok(())) = timeout(Duration::from_secs(1), stream.write_all(&question)).await {
        taken += 1;
        assert!(taken < 100, "{taken} MiB of answers wait");
    }
    assert!(taken > 10, "{taken}");
}

#[tokio::test]
async fn a_stranger_has_little_to_say() {
    let (net, _) = two_nodes("c");
    let mut stream = greet(&net, 0).await;
    stream.write_all(&question(1000)).await.unwrap();
    assert_eq!(stream.read_u32_le().await.unwrap(), 1013);
    let mut stream = greet(&net, 0).await;
    // It is not read to its end.
    let _broken = stream.write_all(&question(1 << 20)).await;
    assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn silence_counts_from_the_question_on() {
    let (_, peers) = two_nodes("c");
    for idle_ms in [0, 4_900, 9_900] {
        sleep(Duration::from_millis(idle_ms)).await;
        assert_eq!(ask(&peers, 2, "4").await.unwrap(), "4");
    }
    assert!(ask(&peers, 2, "6").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn frames_that_take_long_on_a_slow_link_are_no_silence() {
    async fn trickle(mut from: tokio::io::ReadHalf<BoxStream>, mut to: tokio::io::WriteHalf<BoxStream>) {
        let mut chunk = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut chunk).await
            && to.write_all(&chunk[..count]).await.is_ok()
        {
            sleep(Duration::from_millis(80)).await;
        }
    }

    let (net, peers) = two_nodes("c");
    let mut accepted = net.listen("far");
    tokio::spawn(async move {
        let near = tokio::io::split(accepted.recv().await.unwrap());
        let far = tokio::io::split(net.connect("two").await.unwrap());
        tokio::join!(trickle(near.0, far.1), trickle(far.0, near.1))
    });
    let (link, body) = (peers.link_at("far".to_string(), 2, Lane::Entries), Bytes::from(vec![7; 1 << 20]));
    assert!(link.ask(20, 7, body.clone().into()).await.unwrap().wait().await.unwrap() == body);
    assert!(link.take_transit() > Duration::from_secs(10));
    assert_eq!(link.take_transit(), Duration::ZERO);
}
