//! Several nodes: they find each other, and what one has acknowledged is read from all, whoever goes and comes back.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use lsfs::Env;
use proglog::client::{Client, ProducerOptions, Start};
use proglog::meta::{MetaCommand, MetaError, Refused};
use proglog::node::{AppendFault, Node};
use proglog::partition::{FetchError, ProduceError};
use proglog::raft::WriteError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::clients::{read_all, value};
use super::node::batch;
use super::running::{PATIENCE, Running, stop_all, until};

/// Nodes in folders of one directory, the first of which has begun the cluster.
pub(crate) async fn start(dir: &Path, count: usize) -> Vec<Running> {
    let mut nodes = vec![Running::join(&dir.join("1"), "n1", &[]).await];
    let first = nodes[0].nodes_address.clone();
    for number in 2..=count {
        nodes.push(Running::join(&dir.join(number.to_string()), &format!("n{number}"), &[&first]).await);
    }
    ready(&nodes).await;
    nodes
}

/// Waits until each node says of all that they can take another one's place.
pub(crate) async fn ready(nodes: &[Running]) {
    let is_ready = |running: &Running| {
        let known = running.node.nodes("");
        known.len() == nodes.len() && known.iter().all(|node| node.is_ready)
    };
    let begun = Instant::now();
    while !nodes.iter().all(is_ready) {
        assert!(
            begun.elapsed() < PATIENCE,
            "not all are ready:\n{}",
            nodes.iter().map(view_of).collect::<String>()
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// What a node knows of the others and of its logs.
fn view_of(Running { node, .. }: &Running) -> String {
    let (meta, members) = (node.meta().group(), node.meta().read(|state| state.nodes().clone()));
    let mut view = format!("{}: {:?}\n  {members:?}\n", node.identity().name, node.nodes(""));
    view += &format!("  meta: {:?}\n", (meta.status(), meta.promised(), meta.fault()));
    for (name, topic) in node.replicas().topics() {
        for number in 0..topic.partitions {
            let here = node.replicas().partition_of(topic.id, number);
            let log = here.map(|here| (here.group().status(), here.group().promised(), here.fault()));
            view += &format!("  {name}/{number}: {log:?}\n");
        }
    }
    view
}

/// Lets other nodes lead the partitions that this one leads.
pub(crate) async fn hand_partitions_over(running: &Running) {
    let topics = running.node.meta().read(|state| {
        state.topics().map(|(name, topic)| (name.to_string(), topic.partitions)).collect::<Vec<_>>()
    });
    for (topic, partitions) in topics {
        for number in 0..partitions {
            if let Ok(partition) = running.node.partition(&topic, number as i32).await {
                partition.group().hand_over(None).await;
            }
        }
    }
}

/// Appends to partition 0. Its lead may be on its way to another node, and then nothing is written.
pub(crate) async fn append_when_led(node: &Node, topic: &str, value: &[u8]) -> Result<i64, AppendFault> {
    let appending = async {
        loop {
            match node.append_at_leader(topic, 0, batch(value)).await {
                Err(
                    AppendFault::Partition(_)
                    | AppendFault::Produce(ProduceError::Write(WriteError::NotLeader { .. })),
                ) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                appended => return appended,
            }
        }
    };
    timeout(PATIENCE, appending).await.expect("it gets a leader")
}

async fn append(client: &Client, topic: &str, texts: impl IntoIterator<Item = String>) -> Vec<i64> {
    let mut producer = client.producer(topic, ProducerOptions::default()).await.unwrap();
    let mut offsets = Vec::new();
    for text in texts {
        let appended = timeout(PATIENCE, producer.append(&value(&text))).await;
        offsets.push(appended.expect("some node takes it").unwrap().offset);
    }
    offsets
}

async fn texts(client: &Client, topic: &str) -> Vec<String> {
    let mut consumer = client.consumer(topic, Start::Beginning).await.unwrap();
    let records = timeout(PATIENCE, read_all(&mut consumer)).await.expect("all is read");
    records.into_iter().map(|record| String::from_utf8(record.value.unwrap()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_stays_whoever_goes_and_comes_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    let mut written = Vec::new();
    for round in 0..6 {
        let new: Vec<String> = (0..20).map(|at| format!("{round}-{at}")).collect();
        written.extend(new.clone());
        append(&nodes[round % 3].client().await, "orders", new).await;
        // One after the other goes, and comes back at other addresses.
        let gone = nodes.remove(0);
        let name = gone.node.identity().name.clone();
        gone.stop().await;
        let late = format!("{round} without {name}");
        written.push(late.clone());
        append(&nodes[0].client().await, "orders", [late]).await;
        nodes.push(Running::join(&dir.path().join(&name[1..]), &name, &[]).await);
        ready(&nodes).await;
        for node in &nodes {
            assert_eq!(texts(&node.client().await, "orders").await, written, "round {round}");
        }
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_remembers_addresses_that_the_metadata_log_lacks() {
    let dir = tempfile::tempdir().unwrap();
    // Two of four nodes cannot write to that log.
    stop_all(start(dir.path(), 4).await).await;
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    let second = Running::join(&dir.path().join("2"), "n2", &[&first.nodes_address]).await;
    let knows_second = |node: &Node| {
        node.membership().others_known().iter().any(|(_, contact)| contact.nodes == second.nodes_address)
    };
    until("it is greeted", async || knows_second(&first.node)).await;
    first.stop().await;
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    until("it finds the other one", async || knows_second(&first.node)).await;
    stop_all([first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_may_come_back_elsewhere_if_one_can_be_found() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    append(&nodes[0].client().await, "orders", ["kept".to_string()]).await;
    stop_all(nodes).await;
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    let at = first.nodes_address.clone();
    let second = Running::join(&dir.path().join("2"), "n2", &[&at]).await;
    let third = Running::join(&dir.path().join("3"), "n3", &[&at]).await;
    let nodes = [first, second, third];
    ready(&nodes).await;
    assert_eq!(texts(&nodes[2].client().await, "orders").await, ["kept"]);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_address_to_join_may_have_been_another_members() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    append(&nodes[0].client().await, "orders", ["kept".to_string()]).await;
    let at = nodes[2].nodes_address.clone();
    stop_all(nodes).await;
    let nodes = [
        Running::join_at(&at, &dir.path().join("1"), "n1", &[]).await.unwrap(),
        Running::join(&dir.path().join("2"), "n2", &[&at]).await,
    ];
    until("they have met", async || nodes[1].node.membership().is_alive(1)).await;
    assert_eq!(texts(&nodes[1].client().await, "orders").await, ["kept"]);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_may_come_back_at_each_others_addresses() {
    for count in [2, 3] {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = start(dir.path(), count).await;
        append(&nodes[0].client().await, "orders", ["kept".to_string()]).await;
        let mut addresses: Vec<_> = nodes.iter().map(|running| running.nodes_address.clone()).collect();
        stop_all(nodes.drain(..)).await;
        addresses.rotate_left(1);
        for (number, at) in (1..).zip(&addresses) {
            let own = dir.path().join(format!("{number}"));
            // Each of two remembers only what is its own address now, so they need the list.
            let join: Vec<_> = addresses.iter().filter(|_| count == 2).map(String::as_str).collect();
            nodes.push(Running::join_at(at, &own, &format!("n{number}"), &join).await.unwrap());
        }
        ready(&nodes).await;
        assert_eq!(texts(&nodes[1].client().await, "orders").await, ["kept"]);
        stop_all(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, alone"]
async fn a_fourth_node_serves_what_the_others_have_and_takes_the_place_of_one_that_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 4).await;
    let client = nodes[3].client().await;
    nodes[3].node.create_topic("orders", 8, Vec::new(), false).await.unwrap();
    append(&client, "orders", (0..40).map(|at| at.to_string())).await;
    let mut all = texts(&client, "orders").await;
    all.sort_by_key(|text| text.parse::<u32>().unwrap());
    assert!(all.iter().map(|text| text.parse::<u32>().unwrap()).eq(0..40));
    let replicas = nodes[0].node.meta().read(|state| state.topic("orders").unwrap().replicas.clone());
    assert!(replicas.iter().all(|replicas| replicas.len() == 3));
    assert!((1..=4).all(|id| replicas.iter().any(|replicas| replicas.contains(&id))));

    // Node 2 leaves: the others get what it has, and then it is not in the cluster any more.
    let meta = nodes[1].node.meta();
    let mut leaving = meta.read(|state| state.nodes()[&2].clone());
    leaving.is_leaving = true;
    meta.write(&MetaCommand::SetNode { id: 2, node: leaving }).await.unwrap();
    until("node 2 has left", async || nodes[0].node.meta().read(|state| !state.nodes().contains_key(&2)))
        .await;
    let mut nodes = nodes;
    let gone = nodes.remove(1);
    until("it knows that it has left", async || gone.node.has_left()).await;
    // Whoever still uses it is not held up.
    let _passed_on = gone.node.create_topic("late", 2, Vec::new(), false).await;
    let _unknown_there = gone.client().await.consumer("late", Start::Beginning).await;

    gone.stop().await;
    ready(&nodes).await;
    assert_eq!(texts(&nodes[0].client().await, "orders").await.len(), 40);
    append(&nodes[2].client().await, "orders", ["more".to_string()]).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_through_any_node_outlast_a_change_of_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    // One of them has no replica.
    let nodes = start(dir.path(), 4).await;
    append(&nodes[0].client().await, "default", ["only".to_string()]).await;
    let has_read = [const { Cell::new(false) }; 4];
    let read_beyond_the_end = async |(running, has_read): (&Running, &Cell<bool>)| {
        let router = running.node.router();
        let reader = router.reader("default", 0).await.unwrap();
        loop {
            let read = match router.wait_for_offset(&reader, ("default", 0), 7).await {
                Ok(()) => reader.fetch(7, 0, 0).await,
                Err(error) => Err(error),
            };
            assert!(matches!(read, Err(FetchError::OutOfRange { next: 1, .. })), "{read:?}");
            has_read.set(true);
        }
    };
    let changing = async {
        until("twelve terms have passed", async || {
            for running in &nodes {
                hand_partitions_over(running).await;
                has_read.iter().for_each(|it| it.set(false));
                until("each node has read", async || has_read.iter().all(Cell::get)).await;
            }
            nodes[0].node.router().leader_of(0, 0).is_some_and(|(_, term)| term > 12)
        })
        .await;
    };
    tokio::select! {
        _never = futures_util::future::join_all(nodes.iter().zip(&has_read).map(read_beyond_the_end)) => {}
        () = changing => {}
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_gets_its_share_when_somebody_asks_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    nodes[0].node.create_topic("orders", 3, Vec::new(), false).await.unwrap();
    append(&nodes[0].client().await, "orders", (0..30).map(|at| at.to_string())).await;
    nodes.push(Running::join(&dir.path().join("4"), "n4", &[&nodes[0].nodes_address]).await);
    until("it has three of twelve copies, and nobody else has these", async || {
        nodes[1].node.rebalance().await.unwrap();
        let seen = &nodes[1].node.cluster_partitions().await.partitions[1..];
        let copies: Vec<_> = seen.iter().flat_map(|partition| &partition.replicas).collect();
        copies.len() == 12 && copies.iter().filter(|copy| copy.node == 4 && copy.lag == Some(0)).count() == 3
    })
    .await;
    assert_eq!(texts(&nodes[3].client().await, "orders").await.len(), 30);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_are_used_once_and_who_asks_again_gets_the_same_number() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 2).await;
    let meta = nodes[0].node.meta();
    let node = meta.read(|state| state.nodes()[&2].clone());
    let again = meta.write(&MetaCommand::AddNode { is_named: true, node: node.clone() }).await;
    assert_eq!(again.unwrap(), proglog::meta::MetaAnswer::Node(2));
    let mut other = node;
    other.key += 1;
    let refused = meta.write(&MetaCommand::AddNode { is_named: true, node: other }).await.unwrap_err();
    assert!(matches!(refused, MetaError::Refused(Refused::NodeName { id: 2, .. })), "{refused}");
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_most_nodes_nothing_is_acknowledged_and_nothing_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    let client = nodes[0].client().await;
    append(&client, "orders", ["first".to_string()]).await;
    nodes.pop().unwrap().stop().await;
    nodes.pop().unwrap().stop().await;
    let mut producer = client.producer("orders", ProducerOptions::default()).await;
    if let Ok(producer) = &mut producer {
        let appended = timeout(Duration::from_secs(2), producer.append(&value("alone"))).await;
        assert!(
            appended.is_err() || appended.unwrap().is_err(),
            "one of three nodes has acknowledged a record"
        );
    }
    drop(producer);
    let address = nodes[0].nodes_address.clone();
    for number in 2..=3 {
        let name = format!("n{number}");
        nodes.push(Running::join(&dir.path().join(number.to_string()), &name, &[&address]).await);
    }
    ready(&nodes).await;
    append(&nodes[1].client().await, "orders", ["last".to_string()]).await;
    let all = texts(&nodes[2].client().await, "orders").await;
    assert_eq!((all[0].as_str(), all[all.len() - 1].as_str()), ("first", "last"));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn topics_are_made_while_any_node_is_away() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    for round in 0..3 {
        let topic = format!("t{round}");
        let gone = nodes.remove(0);
        let name = gone.node.identity().name.clone();
        gone.stop().await;
        nodes[0].node.create_topic(&topic, 6, Vec::new(), false).await.unwrap();
        append(&nodes[1].client().await, &topic, (0..12).map(|at| at.to_string())).await;
        nodes.push(Running::join(&dir.path().join(&name[1..]), &name, &[]).await);
        until("all have it", async || {
            let topic = nodes[2].node.meta().read(|state| state.topic(&topic).cloned());
            topic.is_some_and(|topic| topic.replicas.iter().all(|nodes| nodes.len() == 3))
        })
        .await;
        ready(&nodes).await;
        assert_eq!(texts(&nodes[2].client().await, &topic).await.len(), 12);
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_everything_begins_no_second_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    append(&nodes[1].client().await, "orders", ["kept".to_string()]).await;
    let gone = nodes.remove(0);
    let at = gone.nodes_address.clone();
    gone.stop().await;
    let own = dir.path().join("1");
    std::fs::remove_dir_all(&own).unwrap();
    let refused =
        Running::join_at(&at, &own, "stranger", &[]).await.err().expect("the others miss n1").to_string();
    assert!(refused.contains("lsfs cluster remove 1"), "{refused}");
    let refused = Running::join_at("127.0.0.1:0", &own, "n3", &[&nodes[0].nodes_address]).await;
    let refused = refused.err().expect("two have one name").to_string();
    assert!(refused.contains("run `lsfs cluster remove 3` first"), "{refused}");
    // With its old name and address, it finds them by their calls.
    nodes.push(Running::join_at(&at, &own, "n1", &[]).await.unwrap());
    ready(&nodes).await;
    assert_eq!(nodes[2].node.identity().id, 4);
    assert_eq!(texts(&nodes[2].client().await, "orders").await, ["kept"]);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_in_the_wrong_cluster_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let fault = async |running: &Running| {
        until("it knows", async || running.node.fault().is_some()).await;
        running.node.fault().unwrap()
    };
    // All were off when the first one came back without its data.
    let nodes = start(dir.path(), 2).await;
    let at = nodes[0].nodes_address.clone();
    stop_all(nodes).await;
    std::fs::remove_dir_all(dir.path().join("1")).unwrap();
    let first = Running::join_at(&at, &dir.path().join("1"), "n1", &[]).await.unwrap();
    let second = Running::join(&dir.path().join("2"), "n2", &[]).await;
    assert!(fault(&first).await.contains("lsfs cluster remove 1"));
    second.stop().await;
    first.stop().await;

    // One that was started without an address to join is a cluster of its own.
    let (own, other) = (dir.path().join("own"), Running::join(&dir.path().join("other"), "n1", &[]).await);
    Running::join(&own, "n2", &[]).await.stop().await;
    let late = Running::join(&own, "n2", &[&other.nodes_address]).await;
    assert!(fault(&late).await.contains("a cluster of its own"));
    late.stop().await;
    other.stop().await;
}

/// Changes the largest file in a directory. `change` also gets the position of the last byte that is not zero.
fn change_largest(dir: &Path, change: impl FnOnce(&mut [u8], usize)) {
    let files =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let largest = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&largest).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    change(&mut bytes, used);
    std::fs::write(largest, bytes).unwrap();
}

/// Damages that file after this many percent of its bytes.
fn damage(dir: &Path, percent: usize) {
    change_largest(dir, |bytes, used| {
        bytes[used * percent / 100..][..64].iter_mut().for_each(|byte| *byte ^= 0x55)
    });
}

/// Its last bytes become zeros, as if they had never been written.
fn lose_end(dir: &Path) {
    change_largest(dir, |bytes, used| bytes[used.saturating_sub(3000)..=used].fill(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn what_one_node_has_lost_comes_back_from_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    let written: Vec<String> = (0..200).map(|at| format!("{at} ").repeat(200)).collect();
    append(&nodes[0].client().await, "orders", written.clone()).await;
    // Once its entries, and once the state with its vote: then it comes back as a new member. The cluster's log is no different.
    for part in ["meta", "entries", "state"] {
        let gone = nodes.remove(0);
        let name = gone.node.identity().name.clone();
        gone.stop().await;
        let own = dir.path().join(&name[1..]);
        match part {
            "meta" => damage(&own.join("meta/entries"), 50),
            "entries" => damage(&own.join("topics/orders-1/0/entries"), 50),
            _ => {
                for file in std::fs::read_dir(own.join("topics/orders-1/0/state")).unwrap() {
                    std::fs::write(file.unwrap().path(), "damaged").unwrap();
                }
            }
        }
        nodes.push(Running::join(&own, &name, &[]).await);
        ready(&nodes).await;
        let partition = nodes[2].node.partition("orders", 0).await.unwrap();
        until("it has all", async || partition.next_offset() == 200).await;
        let log = partition.group().log().clone();
        let known = log.clone();
        let lost = tokio::task::spawn_blocking(move || log.check()).await.unwrap().unwrap();
        assert_eq!(lost.is_empty(), part != "entries", "{part}: {lost:?}");
        until("it is mended", async || known.lost().unwrap().is_empty()).await;
        assert_eq!(texts(&nodes[0].client().await, "orders").await, written);
    }
    let seen = nodes[0].node.cluster_partitions().await;
    assert!(
        seen.partitions.iter().all(|partition| partition.replicas.iter().all(|replica| !replica.differs))
    );
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_has_the_same_rules_at_every_node() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    let settings = [("max.message.bytes", "2000"), ("message.timestamp.type", "LogAppendTime")];
    let settings = settings.map(|(name, value)| (name.to_string(), value.to_string())).to_vec();
    nodes[0].node.create_topic("small", 1, settings, false).await.unwrap();
    for running in &nodes {
        let refused = append_when_led(&running.node, "small", &[7; 3000]).await.unwrap_err();
        assert!(refused.to_string().contains("max.message.bytes"), "{refused}");
        append_when_led(&running.node, "small", b"v").await.unwrap();
    }
    let mut consumer = nodes[0].client().await.consumer("small", Start::Beginning).await.unwrap();
    let records = timeout(PATIENCE, read_all(&mut consumer)).await.expect("all is read");
    assert!(records.len() == 3 && records.iter().all(|record| record.timestamp > 1_000_000));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_topics_leave_no_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    let files_of_topics = || {
        let files = std::fs::read_dir("/proc/self/fd").unwrap();
        let paths = files.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok());
        paths.filter(|path| path.starts_with(dir.path()) && path.to_str().unwrap().contains("/gone-")).count()
    };
    for running in &nodes {
        running.node.create_topic("gone", 4, Vec::new(), false).await.unwrap();
        append(&running.client().await, "gone", (0..40).map(|at| at.to_string())).await;
        assert!(files_of_topics() > 0);
        running.node.delete_topic("gone").await.unwrap();
        until("all files are closed", async || files_of_topics() == 0).await;
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_repair_has_left_of_a_single_node_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::join(dir.path(), "n1", &[]).await;
    let written: Vec<String> = (0..60).map(|at| format!("{at} ").repeat(2000)).collect();
    append(&running.client().await, "orders", written.clone()).await;
    running.stop().await;
    let partition = dir.path().join("topics/orders-1/0");
    damage(&partition.join("entries"), 50);
    let lost = lsfs_raft::repair(&Env::default(), &partition).unwrap().lost;
    assert!(!lost.is_empty());
    let running = Running::join(dir.path(), "n1", &[]).await;
    let client = running.client().await;
    let left = texts(&client, "orders").await;
    assert!((40..60).contains(&left.len()) && left.iter().all(|text| written.contains(text)), "{lost:?}");
    assert_eq!(append(&client, "orders", ["more".to_string()]).await, [60]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn fewer_copies_take_less_room() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    let client = nodes[0].client().await;
    append(&client, "orders", ["kept".to_string()]).await;
    let copies =
        || (1..=3).filter(|node| dir.path().join(format!("{node}/topics/orders-1/0")).exists()).count();
    for count in [1, 3] {
        let settings = vec![("replication.factor".to_string(), Some(count.to_string()))];
        nodes[0].node.set_topic("orders", settings, false).await.unwrap();
        until("there are as many copies", async || copies() == count).await;
        ready(&nodes).await;
        assert_eq!(texts(&client, "orders").await, ["kept"]);
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_the_end_of_its_logs_does_not_take_itself_for_the_only_one() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    let written: Vec<String> = (0..20).map(|at| at.to_string()).collect();
    append(&first.client().await, "default", written[..10].to_vec()).await;
    let at = first.nodes_address.clone();
    let mut nodes = vec![first];
    for name in ["n2", "n3"] {
        nodes.push(Running::join(&dir.path().join(&name[1..]), name, &[&at]).await);
    }
    ready(&nodes).await;
    append(&nodes[1].client().await, "default", written[10..].to_vec()).await;
    nodes.remove(0).stop().await;
    for log in ["1/meta/entries", "1/topics/default-0/0/entries"] {
        lose_end(&dir.path().join(log));
    }
    nodes.push(Running::join(&dir.path().join("1"), "n1", &[]).await);
    ready(&nodes).await;
    for running in &nodes {
        assert_eq!(texts(&running.client().await, "default").await, written);
        assert_eq!(running.node.nodes("").len(), 3);
    }
    stop_all(nodes).await;
}

fn frame(kind: u8, number: u32, group: u64, body: &[u8]) -> Vec<u8> {
    let mut content = vec![kind];
    content.extend(number.to_le_bytes());
    content.extend(group.to_le_bytes());
    content.extend(body);
    let mut frame = (content.len() as u32).to_le_bytes().to_vec();
    let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &content) as u32;
    frame.extend(checksum.to_le_bytes());
    frame.extend(content);
    frame
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_strangers_say_stops_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    append(&nodes[0].client().await, "orders", ["kept".to_string()]).await;
    let cluster = nodes[0].node.identity().cluster_id.clone();
    for running in &nodes {
        let mut stream = TcpStream::connect(&running.nodes_address).await.unwrap();
        let mut hello = 1u16.to_le_bytes().to_vec();
        [55, running.node.identity().id, 7]
            .iter()
            .for_each(|number: &u64| hello.extend(number.to_le_bytes()));
        hello.push(0);
        hello.extend(cluster.as_bytes());
        stream.write_all(&frame(2, 0, 0, &hello)).await.unwrap();
        assert!(stream.read(&mut [0; 1000]).await.unwrap() > 0);
        let groups = [0, (1 << 32) + 1];
        for (number, (kind, group)) in (1..).zip((16..60).flat_map(|kind| groups.map(|group| (kind, group))))
        {
            for body in [&[0; 8][..], &[0xFF; 40], b"{}"] {
                stream.write_all(&frame(kind, number, group, body)).await.unwrap();
            }
        }
        // Each question has an answer, if only that there is none.
        let last = 0x7EDC_BA98u32;
        stream.write_all(&frame(40, last, 0, b"")).await.unwrap();
        let mut heard = Vec::new();
        while !heard.windows(4).any(|bytes| bytes == last.to_le_bytes()) {
            let read = timeout(PATIENCE, stream.read_buf(&mut heard)).await;
            assert!(read.expect("it answers").unwrap() > 0, "the connection has ended");
        }
    }
    append(&nodes[1].client().await, "orders", ["more".to_string()]).await;
    ready(&nodes).await;
    for running in &nodes {
        assert_eq!(running.node.fault(), None);
        assert_eq!(texts(&running.client().await, "orders").await, ["kept", "more"]);
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn copies_that_are_all_damaged_in_different_places_repair_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), 3).await;
    let written: Vec<String> = (0..200).map(|at| format!("{at} ").repeat(500)).collect();
    append(&nodes[0].client().await, "orders", written.clone()).await;
    for (number, node) in (1..).zip(nodes) {
        node.stop().await;
        let log = dir.path().join(format!("{number}/topics/orders-1/0"));
        damage(&log.join("entries"), 20 * number);
        // As after a kill, the entries are read at the start.
        std::fs::remove_dir_all(log.join("checkpoint")).unwrap();
    }
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    // It cannot know what the others have made meanwhile.
    let client = first.client().await.with_patience(Duration::ZERO);
    assert!(!client.consumer("later", Start::Beginning).await.err().unwrap().is_not_found());
    let second = Running::join(&dir.path().join("2"), "n2", &[&first.nodes_address]).await;
    let third = Running::join(&dir.path().join("3"), "n3", &[&first.nodes_address]).await;
    let nodes = [first, second, third];
    ready(&nodes).await;
    assert_eq!(texts(&nodes[0].client().await, "orders").await, written);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_is_read_to_its_end_does_not_hold_up_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("orders", 2, Vec::new(), false).await.unwrap();
    let client = running.client().await;
    append(&client, "orders", (0..4).map(|at| at.to_string())).await;
    let mut consumer = client.consumer("orders", Start::Beginning).await.unwrap();
    consumer.stop_at([(0, 0)].into());
    let records = consumer.fetch().await.unwrap().records().unwrap();
    assert_eq!(records.iter().map(|record| record.partition).collect::<Vec<_>>(), [1, 1]);
    running.stop().await;
}
