//! A server in this process, on a free port.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use lsfs::Env;
use proglog::batch::NewRecord;
use proglog::client::Client;
use proglog::cluster::{Contact, Tcp, accept};
use proglog::doors::{Server, ServerOptions};
use proglog::node::{ClusterOptions, Node, NodeError, NodeOptions};
use proglog::threads::Threads;
use proglog::tier::StoreOptions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Nothing in these tests takes longer, unless it hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A loopback address that nothing else listens on. A port of 127.0.0.1 goes to another test as soon as it is closed, so a node
/// could not come back at it.
fn own_host() -> Ipv4Addr {
    static HOSTS: AtomicU16 = AtomicU16::new(1);
    let [high, low] = HOSTS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    Ipv4Addr::new(127, 128 | std::process::id() as u8 & 63, high, low)
}

pub(crate) struct Running {
    pub(crate) node: Arc<Node>,
    pub(crate) server: Server,
    /// Where other nodes reach it.
    pub(crate) nodes_address: String,
}

impl Running {
    pub(crate) async fn start(dir: &Path) -> Running {
        Running::start_with(dir, ServerOptions::default()).await
    }

    pub(crate) async fn start_with(dir: &Path, options: ServerOptions) -> Running {
        Running::start_node(dir, None, None, options, None).await.unwrap()
    }

    /// One with so much memory for requests and answers.
    pub(crate) async fn with_memory(dir: &Path, memory_bytes: usize) -> Running {
        Running::start_with(dir, ServerOptions { memory_bytes, ..ServerOptions::default() }).await
    }

    /// A node of a cluster. It asks these to take it in, or begins a new cluster if there are none.
    pub(crate) async fn join(dir: &Path, name: &str, join: &[&str]) -> Running {
        Running::join_at(&format!("{}:0", own_host()), dir, name, join).await.unwrap()
    }

    /// The same, where other nodes reach it at this address.
    pub(crate) async fn join_at(
        address: &str,
        dir: &Path,
        name: &str,
        join: &[&str],
    ) -> Result<Running, NodeError> {
        Running::join_with_level(proglog::meta::LEVEL, address, dir, name, join).await
    }

    /// The same for a node that says that it knows only formats up to this level.
    pub(crate) async fn join_with_level(
        level: u32,
        address: &str,
        dir: &Path,
        name: &str,
        join: &[&str],
    ) -> Result<Running, NodeError> {
        let cluster = Running::cluster(level, address, join).await;
        Running::start_node(dir, Some(name.to_string()), Some(cluster), ServerOptions::default(), None).await
    }

    /// The same for a node that may have a store.
    pub(crate) async fn with_store(
        dir: &Path,
        name: &str,
        join: &[&str],
        store: Option<StoreOptions>,
    ) -> Result<Running, NodeError> {
        Running::with_store_and_level(proglog::meta::LEVEL, dir, name, join, store).await
    }

    pub(crate) async fn with_store_and_level(
        level: u32,
        dir: &Path,
        name: &str,
        join: &[&str],
        store: Option<StoreOptions>,
    ) -> Result<Running, NodeError> {
        let cluster = Running::cluster(level, "127.0.0.1:0", join).await;
        Running::start_node(dir, Some(name.to_string()), Some(cluster), ServerOptions::default(), store).await
    }

    async fn cluster(level: u32, address: &str, join: &[&str]) -> (ClusterOptions, TcpListener) {
        let clients = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Who had the port may still be ending.
        let begun = Instant::now();
        let nodes = loop {
            match TcpListener::bind(address).await {
                Err(_) if begun.elapsed() < PATIENCE => tokio::time::sleep(Duration::from_millis(5)).await,
                bound => break bound.unwrap(),
            }
        };
        let contact = Contact {
            nodes: nodes.local_addr().unwrap().to_string(),
            clients: clients.local_addr().unwrap().to_string(),
            level,
            ..Contact::default()
        };
        let cluster = ClusterOptions {
            // Whoever calls at a port that the system has chosen belongs to another test.
            may_be_missed: !address.ends_with(":0"),
            net: Arc::new(Tcp(None)),
            accepted: accept(nodes, None),
            contact,
            remove_after: None,
            join: join.iter().map(ToString::to_string).collect(),
        };
        (cluster, clients)
    }

    async fn start_node(
        dir: &Path,
        name: Option<String>,
        cluster: Option<(ClusterOptions, TcpListener)>,
        options: ServerOptions,
        store: Option<StoreOptions>,
    ) -> Result<Running, NodeError> {
        let (cluster, listener) = cluster.unzip();
        let nodes_address = cluster.as_ref().map(|cluster| cluster.contact.nodes.clone()).unwrap_or_default();
        let (env, dir, threads) = (Env::default(), dir.to_path_buf(), Threads::here());
        let node = Node::open(NodeOptions { env, dir, name, threads, scrub_days: 7, cluster, store }).await?;
        let listener = match listener {
            Some(listener) => listener,
            None => TcpListener::bind("127.0.0.1:0").await.unwrap(),
        };
        let server = Server::start(Arc::clone(&node), listener, options).await.unwrap();
        Ok(Running { node, server, nodes_address })
    }

    pub(crate) fn address(&self) -> String {
        self.server.address().to_string()
    }

    /// A new connection to the port for clients, on which these bytes were sent.
    pub(crate) async fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.server.address()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream
    }

    /// Sends a request of HTTP after which the server closes the connection, and returns all of the answer.
    pub(crate) async fn http(&self, request: &str) -> String {
        let mut answer = String::new();
        self.send(request.as_bytes()).await.read_to_string(&mut answer).await.unwrap();
        answer
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(&self.address()).await.unwrap()
    }

    /// Ends it in good order.
    pub(crate) async fn stop(self) {
        self.node.hand_over().await;
        self.server.stop().await;
        self.node.stop().await.unwrap();
    }
}

/// Ends nodes in good order, one after the other.
pub(crate) async fn stop_all(nodes: impl IntoIterator<Item = Running>) {
    for node in nodes {
        node.stop().await;
    }
}

/// A record that has only this value.
pub(crate) fn record_of(value: &[u8]) -> NewRecord<'_> {
    NewRecord { timestamp: 1000, value: Some(value), ..NewRecord::default() }
}

/// Waits until something is so.
pub(crate) async fn until<F: Future<Output = bool>>(what: &str, mut is_so: impl FnMut() -> F) {
    let begun = Instant::now();
    while !is_so().await {
        assert!(begun.elapsed() < PATIENCE, "{what} did not happen");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The portable backend takes each restart for a possible rollback, and skips ids, unless the operator rules that out.
pub(crate) fn rule_out_snapshots_if_portable(dir: &std::path::Path) {
    if lsfs::io::process::IS_PORTABLE {
        std::fs::write(dir.join("no-snapshots"), "").unwrap();
    }
}
