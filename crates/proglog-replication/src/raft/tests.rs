//! A group on several nodes: what one has acknowledged, all have, whoever goes and comes back.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use lsfs::io::{DiskFault, FaultKind, SimDisk};
use lsfs::{Env, StreamOptions};
use lsfs_raft::{EntryKind, LogOptions, NewEntry, RaftLog};
use proglog_wire::socket::BoxStream;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::group::Group;
use super::recovery::promise::Trust;
use super::recovery::rescue::put_members;
use super::state::machine::{Applied, STOPPED, Shared};
use super::{GroupError, GroupOptions, LocalGroups, Replication, State, WriteError};
use crate::cluster::memory::Memory;
use crate::cluster::{CATCH_UP_BYTES, Contact, Net, Peers, Tcp, serve};

/// Nothing here takes longer, unless it hangs.
const PATIENCE: Duration = Duration::from_secs(60);
/// On 127.0.0.1, any connection could take a port while its node is stopped.
const HOST: &str = "127.18.0.1";

/// All commands in their order. `cut` says that the log is not needed before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Words {
    pub(super) words: Vec<Bytes>,
    base_index: u64,
    before_base: usize,
}

impl State for Words {
    const NEEDS_ALL: bool = false;

    fn apply(&mut self, index: u64, command: &Bytes) -> io::Result<Bytes> {
        assert_ne!(command, "panic");
        if command == "cut" {
            (self.base_index, self.before_base) = (index, self.words.len());
        }
        self.words.push(command.clone());
        Ok(Bytes::new())
    }

    fn takes(_: &Bytes) -> bool {
        true
    }

    fn skip(&mut self, _: u64) {}

    fn base_index(&self) -> u64 {
        self.base_index
    }

    fn log_bytes(&self) -> u64 {
        self.words.iter().map(|word| word.len() as u64).sum()
    }

    fn at_base(&self) -> Vec<u8> {
        let words = self.words[..self.before_base].to_vec();
        Words { words, ..self.clone() }.encode()
    }

    fn encode(&self) -> Vec<u8> {
        let places = [self.base_index, self.before_base as u64].map(u64::to_le_bytes).concat();
        let words = self.words.iter().map(|word| [&(word.len() as u32).to_le_bytes()[..], word].concat());
        [places].into_iter().chain(words).collect::<Vec<_>>().concat()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let place = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
        let (mut rest, mut words) = (&bytes[16..], Vec::new());
        while let Some((length, after)) = rest.split_first_chunk() {
            let (word, after) = after.split_at(u32::from_le_bytes(*length) as usize);
            words.push(Bytes::copy_from_slice(word));
            rest = after;
        }
        Ok(Words { words, base_index: place(0), before_base: place(8) as usize })
    }
}

struct Node {
    group: Group<Words>,
    listening: JoinHandle<()>,
}

/// Where three nodes are.
#[derive(Clone)]
enum Place {
    Memory(Memory),
    /// On these ports of this machine.
    Tcp([u16; 3]),
}

impl Place {
    fn in_memory() -> Place {
        Place::Memory(Memory::default())
    }

    async fn on_this_machine() -> Place {
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(TcpListener::bind((HOST, 0)).await.unwrap());
        }
        Place::Tcp(std::array::from_fn(|at| listeners[at].local_addr().unwrap().port()))
    }

    fn net(&self) -> Arc<dyn Net> {
        match self {
            Place::Memory(net) => Arc::new(net.clone()),
            Place::Tcp(_) => Arc::new(Tcp(None)),
        }
    }

    fn address(&self, node: u64) -> String {
        match self {
            Place::Memory(_) => format!("node {node}"),
            Place::Tcp(ports) => format!("{HOST}:{}", ports[node as usize - 1]),
        }
    }

    /// Takes connections to a node until the receiver is dropped.
    async fn listen(&self, node: u64) -> mpsc::UnboundedReceiver<BoxStream> {
        let address = self.address(node);
        if let Place::Memory(net) = self {
            return net.listen(&address);
        }
        let listener = TcpListener::bind(address).await.unwrap();
        let (connections, accepted) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            loop {
                let stream = tokio::select! {
                    stream = listener.accept() => stream.unwrap().0,
                    () = connections.closed() => return,
                };
                stream.set_nodelay(true).unwrap();
                let _closed = connections.send(Box::new(stream) as BoxStream);
            }
        });
        accepted
    }
}

/// Opens one of three nodes.
async fn open(place: &Place, dir: &Path, node: u64) -> Node {
    let peers = Arc::new(Peers::new(place.net(), "c", node, node));
    (1..=3).for_each(|other| {
        peers.learn(other, Contact { nodes: place.address(other), ..Contact::default() });
    });
    let local_groups = Arc::<LocalGroups>::default();
    let mut accepted = place.listen(node).await;
    let serving = Arc::clone(&local_groups);
    let listening = tokio::spawn(async move {
        // They end with it.
        let mut connections = tokio::task::JoinSet::new();
        while let Some(stream) = accepted.recv().await {
            let groups = Arc::clone(&serving);
            connections
                .spawn(async move { serve(stream, ("c", node), |_| Ok(Box::new(groups.session()))).await });
        }
    });
    let options = GroupOptions {
        env: Env::default(),
        node_id: node,
        stream: StreamOptions::default(),
        metrics: Arc::default(),
    };
    let replication = Replication {
        group: 1,
        begins_with: vec![1, 2, 3],
        has_others: true,
        heartbeat_ms: 50,
        peers,
        local_groups,
    };
    let group = Group::open(&dir.join(node.to_string()), options, Some(replication)).await.unwrap();
    Node { group, listening }
}

impl Node {
    async fn stop(self) {
        self.listening.abort();
        self.group.stop().await.unwrap();
    }
}

async fn open_all(place: &Place, dir: &Path) -> Vec<Node> {
    vec![open(place, dir, 1).await, open(place, dir, 2).await, open(place, dir, 3).await]
}

async fn stop_all(nodes: Vec<Node>) {
    for node in nodes {
        node.stop().await;
    }
}

/// Waits until no log begins before this index.
async fn until_purged(nodes: &[Node], index: u64) {
    let begun = Instant::now();
    while nodes.iter().any(|node| node.group.log().first_index().unwrap() < Some(index)) {
        assert!(begun.elapsed() < PATIENCE, "the logs are not purged");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Writes a command to whoever leads, as often as it takes.
async fn write(nodes: &[Node], command: &Bytes) {
    let begun = Instant::now();
    loop {
        for node in nodes {
            match timeout(Duration::from_secs(2), node.group.write(command.clone())).await {
                Ok(Ok(_)) => return,
                Ok(Err(WriteError::Stopped(reason))) => panic!("{reason}"),
                _ => {}
            }
        }
        assert!(begun.elapsed() < PATIENCE, "nobody takes {command:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until a node has applied a command, and returns all that it has.
async fn words_with(node: &Node, last: &Bytes) -> Words {
    let mut progress = node.group.progress();
    let applied = progress.wait_for(|_| node.group.with_state(|words| words.words.last() == Some(last)));
    timeout(PATIENCE, applied).await.expect("it hears of all commands").unwrap();
    node.group.with_state(Words::clone)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_agree_whoever_is_away() {
    go_and_come_back(&Place::in_memory()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_do_so_over_real_connections() {
    go_and_come_back(&Place::on_this_machine().await).await;
}

async fn go_and_come_back(place: &Place) {
    let temporary = tempfile::tempdir().unwrap();
    let mut nodes = open_all(place, temporary.path()).await;
    let mut written = Vec::new();
    for round in 0..6u64 {
        for number in 0..20 {
            // Some are sent from where they lie.
            let command =
                Bytes::from(format!("{round} {number} ").repeat(if number % 5 == 0 { 3000 } else { 1 }));
            write(&nodes, &command).await;
            written.push(command);
        }
        // One after the other goes away, the leader among them, and comes back. Two go on meanwhile.
        let away = round % 3 + 1;
        nodes.remove(0).stop().await;
        let command = Bytes::from(format!("{round} without {away}"));
        write(&nodes, &command).await;
        written.push(command.clone());
        nodes.push(open(place, temporary.path(), away).await);
        for node in &nodes {
            let words = words_with(node, &command).await.words;
            // A writer without an answer writes again: a command can be there twice, one after the other.
            let mut seen = words.clone();
            seen.dedup();
            assert!(seen == written, "{} commands, and {} were written", words.len(), written.len());
        }
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_away_for_long_gets_a_snapshot_first() {
    let temporary = tempfile::tempdir().unwrap();
    let place = &Place::in_memory();
    let mut nodes = open_all(place, temporary.path()).await;
    write(&nodes, &Bytes::from_static(b"first")).await;
    nodes.remove(2).stop().await;
    // More than one part.
    for number in 0..30 {
        write(&nodes, &Bytes::from(format!("{number} ").repeat(30_000))).await;
    }
    write(&nodes, &Bytes::from_static(b"cut")).await;
    let last = Bytes::from_static(b"last");
    write(&nodes, &last).await;
    until_purged(&nodes, 21).await;
    nodes.push(open(place, temporary.path(), 3).await);
    let all = words_with(&nodes[0], &last).await;
    assert_eq!(words_with(&nodes[2], &last).await.words.len(), all.words.len());
    assert!(nodes[2].group.log().first_index().unwrap() > Some(20));
    let has_noted_progress =
        |node: &Node| node.group.consensus.snapshots_sent.lock().unwrap().contains_key(&3);
    assert!(nodes.iter().any(has_noted_progress));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_catches_up_on_entries_beyond_the_budget_of_its_link() {
    let temporary = tempfile::tempdir().unwrap();
    let place = &Place::in_memory();
    let mut nodes = open_all(place, temporary.path()).await;
    write(&nodes, &Bytes::from_static(b"first")).await;
    nodes.remove(2).stop().await;
    nodes.iter().for_each(|node| node.group.set_cache_bytes(0));
    let last = Bytes::from_static(b"last");
    for command in [vec![1; 3 << 20].into(), vec![2; CATCH_UP_BYTES + 1].into(), last.clone()] {
        write(&nodes, &command).await;
    }
    nodes.push(open(place, temporary.path(), 3).await);
    assert!(words_with(&nodes[2], &last).await == words_with(&nodes[0], &last).await);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_hears_nobody_lets_no_writer_wait() {
    let temporary = tempfile::tempdir().unwrap();
    let place = &Place::in_memory();
    let mut nodes = open_all(place, temporary.path()).await;
    write(&nodes, &Bytes::from_static(b"first")).await;
    let leader = nodes.iter().position(|node| node.group.leading_term().is_ok()).expect("one has written");
    // Its own port, too: else one of the others gets its vote, and it names that one as the leader.
    nodes.iter().for_each(|node| node.listening.abort());
    let leader = nodes.remove(leader);
    // Their connections end a moment later.
    let refused = async { while leader.group.write_here(Bytes::from_static(b"lost")).await.is_ok() {} };
    timeout(PATIENCE, refused).await.expect("it answers");
    // A write is refused once the lease has ended, which may be before the leader gives the others up.
    let given_up = async {
        while leader.group.leader().is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, given_up).await.expect("it stops saying that it leads");
    nodes.push(leader);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_that_nobody_answers_is_aborted() {
    let temporary = tempfile::tempdir().unwrap();
    let mut nodes = open_all(&Place::in_memory(), temporary.path()).await;
    write(&nodes, &Bytes::from_static(b"first")).await;
    let leader = loop {
        match nodes.iter().position(|node| node.group.leading_term().is_ok()) {
            Some(leader) => break nodes.remove(leader),
            None => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    };
    // It must not hear of a later term.
    leader.listening.abort();
    stop_all(nodes).await;
    let consensus = &leader.group.consensus;
    consensus.step(|replica| replica.transfer_to(replica.node() % 3 + 1)).unwrap();
    assert!(!consensus.read(|replica| replica.takes_proposals()));
    let resumed = consensus.wait_for(|replica| replica.transferee().is_none().then_some(()));
    timeout(PATIENCE, resumed).await.expect("the transfer ends").unwrap();
    leader.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_pauses_add_up_to_a_checkpoint() {
    let temporary = tempfile::tempdir().unwrap();
    let nodes = open_all(&Place::in_memory(), temporary.path()).await;
    // So much needs three idle periods, and no pause has more than two.
    let (large, begun) = (Bytes::from(vec![7; 2100]), Instant::now());
    write(&nodes, &large).await;
    words_with(&nodes[0], &large).await;
    let next_index = *nodes[0].group.progress().borrow();
    while nodes[0].group.shared.saved_index.load(Ordering::SeqCst) < next_index {
        assert!(begun.elapsed() < PATIENCE, "no checkpoint is written");
        tokio::time::sleep(Duration::from_millis(2100)).await;
        write(&nodes, &Bytes::from_static(b".")).await;
    }
    stop_all(nodes).await;
}

/// Changes a byte of the only file below a directory that has this text.
fn damage(dir: &Path, text: &[u8]) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            return damage(&path, text);
        }
        let mut bytes = std::fs::read(&path).unwrap();
        let Some(at) = bytes.windows(text.len()).position(|window| window == text) else { return false };
        bytes[at] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        true
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_survivor_is_rescued_with_what_verifies() {
    // The second one goes on with a command, so nothing after the gap may count.
    for next in [None, Some(&b"next"[..])] {
        let temporary = tempfile::tempdir().unwrap();
        let place = &Place::in_memory();
        let nodes = open_all(place, temporary.path()).await;
        let word = |number: usize| Bytes::from(format!("word {number} ").repeat(3000));
        for number in 0..30 {
            write(&nodes, &word(number)).await;
        }
        words_with(&nodes[1], &word(29)).await;
        stop_all(nodes).await;
        let dir = temporary.path().join("2");
        std::fs::remove_dir_all(dir.join("checkpoint")).unwrap();
        assert!(damage(&dir.join("entries"), b"word 15 "));
        let env = Env::default();
        let log = RaftLog::open(&dir, LogOptions { first_index: 0, ..LogOptions::default() }).unwrap();
        super::rescue(&env, &log, 2, next).unwrap();
        log.stop().unwrap();

        let rescued = open(place, temporary.path(), 2).await;
        rescued.group.write(Bytes::from_static(b"more")).await.expect("it leads alone");
        let mut words = rescued.group.with_state(|words| words.words.clone());
        words.dedup();
        assert!(!words.contains(&word(15)) && words.contains(&word(0)));
        assert_eq!(words.contains(&word(29)), next.is_none());
        assert_eq!(words.contains(&Bytes::from_static(b"next")), next.is_some());
        rescued.stop().await;
    }
}

/// How fast three nodes in one process take commands: `PROGLOG_COMMANDS=500000 cargo xtask test full many_writers -- --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_writers_get_their_answers() {
    let temporary = tempfile::tempdir().unwrap();
    let place = Place::on_this_machine().await;
    let nodes = open_all(&place, temporary.path()).await;
    write(&nodes, &Bytes::from_static(b"first")).await;
    let count = lsfs_proof::budget("PROGLOG_COMMANDS", 1_000, 10_000);
    let begun = Instant::now();
    let writers = (0..64).map(async |_| {
        for _ in 0..count / 64 {
            write(&nodes, &vec![7; 256].into()).await;
        }
    });
    futures_util::future::join_all(writers).await;
    eprintln!("{:.0} commands of 256 bytes a second", count as f64 / begun.elapsed().as_secs_f64());
    let last = Bytes::from_static(b"last");
    write(&nodes, &last).await;
    // A writer without an answer writes again.
    let all = words_with(&nodes[0], &last).await;
    assert!(all.words.len() as u64 >= count / 64 * 64 + 2);
    for node in &nodes {
        assert!(words_with(node, &last).await == all);
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_replaces_a_short_log_whose_last_entry_has_a_later_term() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, place) = (temporary.path(), Place::in_memory());
    // The third node has led for a moment in term 2, without the entries of term 1.
    for (node, term, commands) in
        [(1, 1, &["a", "b", "c", "cut"][..]), (2, 1, &["a", "b", "c", "cut"]), (3, 2, &["never"])]
    {
        let options = LogOptions { first_index: 0, ..LogOptions::default() };
        let log = RaftLog::open_in(Env::default(), dir.join(node.to_string()), options).unwrap();
        log.set_term(2).unwrap();
        put_members(&log, 0, 1..=3).unwrap();
        for command in commands.iter().map(|command| command.as_bytes()) {
            log.append(&NewEntry { term, leader: 0, serial: 0, kind: EntryKind::Command, command }).unwrap();
        }
        log.stop().unwrap();
    }
    let (nodes, last) = ([open(&place, dir, 1).await, open(&place, dir, 2).await], Bytes::from("last"));
    write(&nodes, &last).await;
    until_purged(&nodes, 4).await;
    let third = open(&place, dir, 3).await;
    assert_eq!(words_with(&third, &last).await.words, words_with(&nodes[0], &last).await.words);
}

#[test]
fn damage_in_the_middle_of_a_snapshot_lets_a_node_ask_for_help() {
    use std::io::{Read, Write};

    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("snapshot");
    let mut data = lsfs::DataStream::open(&dir, lsfs::DataStreamOptions::default()).unwrap();
    data.write_all(&[&[1; 1 << 20][..], b"the middle", &[1; 1 << 20]].concat()).unwrap();
    data.mark().unwrap();
    data.close().unwrap();
    assert!(damage(&dir, b"the middle"));
    let source = lsfs::DataReader::open(&dir).unwrap().read_to_end(&mut Vec::new()).unwrap_err();
    assert!(GroupError::State { dir, source }.is_damage());
}

#[test]
fn an_entry_that_is_applied_late_does_not_undo_a_stop() {
    let shared = Shared::new(Applied::<Words>::default());
    shared.advance(7);
    assert_eq!(shared.progress.send_replace(STOPPED), 7);
    shared.advance(8);
    assert_eq!(*shared.progress.borrow(), STOPPED);
}

#[tokio::test]
async fn an_empty_directory_without_a_promise_may_have_been_a_log() {
    for (has_dir, trust) in [(false, Trust::Sure), (true, Trust::Unsure)] {
        let env = Env { disk: Arc::new(SimDisk::new(1)), ..Env::default() };
        let local_groups = Arc::new(LocalGroups::open(&env, "/node".as_ref()).unwrap());
        if has_dir {
            env.disk.create_dir_all("/node/log".as_ref()).unwrap();
        }
        let peers = Arc::new(Peers::new(Place::in_memory().net(), "c", 1, 1));
        let replication = Replication {
            group: 1,
            begins_with: vec![1, 2, 3],
            has_others: true,
            heartbeat_ms: 50,
            peers,
            local_groups,
        };
        let options =
            GroupOptions { env, node_id: 1, stream: StreamOptions::default(), metrics: Arc::default() };
        let group = Group::<Words>::open("/node/log".as_ref(), options, Some(replication)).await.unwrap();
        assert_eq!(group.promised().trust, trust);
        group.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_failed_write_or_a_panic_of_the_state_stops_the_log_for_good() {
    for word in ["fails", "panic"] {
        let disk = SimDisk::new(1);
        let env = Env { disk: Arc::new(disk.clone()), ..Env::default() };
        let options =
            GroupOptions { env, node_id: 1, stream: StreamOptions::default(), metrics: Arc::default() };
        let group = Group::<Words>::open("/log".as_ref(), options, None).await.unwrap();
        group.write("kept".into()).await.unwrap();
        if word == "fails" {
            disk.inject(DiskFault::nth(0, "", FaultKind::Eio).forever());
        }
        for word in [word, "later"] {
            let written = group.write(word.into()).await;
            assert!(matches!(written, Err(WriteError::Stopped(_))), "{word}: {written:?}");
        }
        assert!(group.fault().is_some() && group.confirm_lead().await.is_err());
        assert_eq!(group.with_state(|state| state.words.clone()), ["kept"]);
        let _failed = group.stop().await;
    }
}
