//! A network in memory with delays, cuts and machines that vanish.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lsfs_proof::Choices;
use proglog_replication::cluster::Net;
use proglog_wire::socket::BoxStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// What a connection holds that nobody has read.
const WINDOW_BYTES: usize = 256 << 10;
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// What arrives at once.
const CHUNK_BYTES: usize = 64 << 10;
/// A connection that gets nothing through for this long breaks.
const BROKEN_AFTER: Duration = Duration::from_secs(8);

/// A machine in one of its lives.
pub(super) type Life = (u64, u64);

struct State {
    choices: Choices,
    listeners: BTreeMap<String, (Life, mpsc::Sender<BoxStream>)>,
    alive: BTreeSet<Life>,
    /// From whom to whom nothing arrives.
    cut: BTreeSet<(u64, u64)>,
    /// All bytes are this long on their way, at least.
    distance: Duration,
    /// What carries the bytes, whatever the machines do.
    wires: Handle,
}

/// The network of all machines.
#[derive(Clone)]
pub(super) struct SimNet(Arc<Mutex<State>>);

/// The network as one machine sees it.
pub(super) struct From {
    net: SimNet,
    life: Life,
}

impl SimNet {
    pub(super) fn new(seed: u64, wires: Handle) -> SimNet {
        SimNet(Arc::new(Mutex::new(State {
            choices: Choices::new(seed),
            listeners: BTreeMap::new(),
            alive: BTreeSet::new(),
            cut: BTreeSet::new(),
            distance: Duration::ZERO,
            wires,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a life of a machine, which listens at an address.
    pub(super) fn begin(&self, life: Life, address: &str) -> (From, mpsc::Receiver<BoxStream>) {
        let (connections, accepted) = mpsc::channel(16);
        let mut state = self.state();
        state.alive.insert(life);
        state.listeners.insert(address.to_string(), (life, connections));
        (From { net: self.clone(), life }, accepted)
    }

    /// Ends it: all its connections break.
    pub(super) fn end(&self, life: Life) {
        self.state().alive.remove(&life);
    }

    /// Lets nothing arrive from one machine at another.
    pub(super) fn cut(&self, from: u64, to: u64) {
        self.state().cut.insert((from, to));
    }

    pub(super) fn set_distance(&self, distance: Duration) {
        self.state().distance = distance;
    }

    pub(super) fn heal(&self) {
        self.state().cut.clear();
    }

    fn is_alive(&self, life: Life) -> bool {
        self.state().alive.contains(&life)
    }

    fn is_cut(&self, from: Life, to: Life) -> bool {
        self.state().cut.contains(&(from.0, to.0))
    }

    /// Most of what is sent arrives at once, and some of it late.
    fn delay(&self) -> Duration {
        let choices = &mut self.state().choices;
        match choices.below(1000) {
            0 => Duration::from_millis(choices.below(300)),
            1..=20 => Duration::from_millis(choices.below(20)),
            _ => Duration::from_micros(50 + choices.below(300)),
        }
    }

    /// Carries bytes in one direction until the connection breaks.
    async fn carry(
        self,
        (from, to): (Life, Life),
        mut reader: ReadHalf<DuplexStream>,
        mut writer: WriteHalf<DuplexStream>,
    ) {
        let mut chunk = vec![0; CHUNK_BYTES];
        while self.is_alive(from) && self.is_alive(to) {
            // A process that ends is noticed at once, also where nothing is sent.
            let count = match timeout(LOOK_EVERY, reader.read(&mut chunk)).await {
                Ok(Ok(count @ 1..)) => count,
                Ok(_ended) => break,
                Err(_silent) => continue,
            };
            let distance = self.state().distance;
            sleep(distance + self.delay()).await;
            let mut waited = Duration::ZERO;
            while self.is_cut(from, to) && waited < BROKEN_AFTER {
                let step = Duration::from_millis(10);
                sleep(step).await;
                waited += step;
            }
            let is_whole = waited < BROKEN_AFTER && self.is_alive(from) && self.is_alive(to);
            if !is_whole || writer.write_all(&chunk[..count]).await.is_err() {
                break;
            }
        }
        let _gone = writer.shutdown().await;
    }
}

impl Net for From {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            sleep(self.net.delay()).await;
            let listener = self.net.state().listeners.get(address).cloned();
            let Some((there, connections)) = listener.filter(|(there, _)| self.net.is_alive(*there)) else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            if !self.net.is_alive(self.life) {
                return Err(io::ErrorKind::NetworkDown.into());
            }
            if self.net.is_cut(self.life, there) || self.net.is_cut(there, self.life) {
                sleep(Duration::from_secs(2)).await;
                return Err(io::ErrorKind::TimedOut.into());
            }
            let ((here, near), (far, other)) = (duplex(WINDOW_BYTES), duplex(WINDOW_BYTES));
            let ((near_reader, near_writer), (far_reader, far_writer)) = (split(near), split(far));
            let wires = self.net.state().wires.clone();
            wires.spawn(self.net.clone().carry((self.life, there), near_reader, far_writer));
            wires.spawn(self.net.clone().carry((there, self.life), far_reader, near_writer));
            let sent = connections.send(Box::new(other)).await;
            sent.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
            Ok(Box::new(here) as BoxStream)
        })
    }
}
