//! A server that keeps a `kvs` store as a view of a topic: the last value of each key, and how often it was written.
//!
//! Values and cursor are written in one atomic batch. So each record counts exactly once, also after `kill -9`.
//!
//! ```text
//! cargo run -p lsfs-cli --example kvs_view -- view-data 127.0.0.1:8400
//! echo 'user7:signed in' | lsfs produce -K : events
//! kvs get --dir view-data/view value/user7
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kvs::{Batch, KvStore};
use proglog::doors::{Server, ServerOptions};
use proglog::filter::Candidate;
use proglog::node::{Node, NodeOptions};
use proglog::observers::{Cursor, LogEventPublisher, LogObserver, ObserverError, ObserverOptions, Progress};
use proglog::threads::Threads;

const CURSOR: &[u8] = b"cursor";

struct View {
    store: KvStore,
    cursor: Cursor,
    /// Since the last flush: the last value of each key, and its records.
    changes: BTreeMap<Vec<u8>, (Option<Vec<u8>>, u64)>,
}

impl View {
    fn open(dir: &Path) -> Result<View, ObserverError> {
        let store = KvStore::open(dir)?;
        let cursor = store.get_bytes(CURSOR)?.map(|bytes| Cursor::decode(&bytes)).transpose()?;
        Ok(View { store, cursor: cursor.unwrap_or_default(), changes: BTreeMap::new() })
    }
}

impl LogObserver for View {
    fn observe(&mut self, record: &Candidate<'_>, _: &mut Progress) -> Result<(), ObserverError> {
        if let Some(key) = record.key {
            let (value, writes) = self.changes.entry(key.to_vec()).or_default();
            (*value, *writes) = (record.value.map(<[u8]>::to_vec), *writes + 1);
        }
        Ok(())
    }

    fn flush(&mut self, progress: &mut Progress) -> Result<(), ObserverError> {
        if self.cursor == *progress.cursor() {
            return Ok(());
        }
        if self.cursor != Cursor::default() && self.cursor.replays() != progress.cursor().replays() {
            return Err("a replay would count records twice; remove the view's directory".into());
        }
        let mut batch = Batch::new();
        for (key, (value, writes)) in std::mem::take(&mut self.changes) {
            let [value_key, writes_key] = [&b"value/"[..], b"writes/"].map(|prefix| [prefix, &key].concat());
            let before: u64 =
                String::from_utf8(self.store.get_bytes(&writes_key)?.unwrap_or(vec![b'0']))?.parse()?;
            batch.put(writes_key, (before + writes).to_string());
            match value {
                Some(value) => batch.put(value_key, value),
                None => batch.delete(value_key),
            };
        }
        self.cursor = progress.cursor().clone();
        self.store.write(batch.put(CURSOR, self.cursor.encode()))?;
        Ok(self.store.sync()?)
    }

    fn cursor(&self) -> Option<Cursor> {
        Some(self.cursor.clone())
    }

    fn change_topic(&mut self) -> Result<(), ObserverError> {
        Err("the view is of a topic that was deleted; remove its directory".into())
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "it says where it listens")]
async fn serve(dir: PathBuf, address: &str) -> anyhow::Result<()> {
    let (env, threads) = (lsfs::Env::default(), Threads::here());
    let options = NodeOptions {
        env,
        dir: dir.join("node"),
        name: None,
        threads,
        scrub_days: 7,
        cluster: None,
        store: None,
    };
    let node = Node::open(options).await?;
    let observers = LogEventPublisher::new(node.clone());
    observers.add("view", ObserverOptions::of("events"), move |_| View::open(&dir.join("view")))?;
    let options = ServerOptions { observers: Some(observers), ..ServerOptions::default() };
    let server = Server::start(node, tokio::net::TcpListener::bind(address).await?, options).await?;
    println!("\nlistening on {}", server.address());
    std::future::pending().await
}

fn main() -> anyhow::Result<()> {
    match &std::env::args().collect::<Vec<_>>()[..] {
        [_, dir, address] => serve(dir.into(), address),
        _ => anyhow::bail!("usage: kvs_view DIR HOST:PORT"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Child, Stdio};
    use std::time::{Duration, Instant};

    use proglog::batch::NewRecord;
    use proglog::client::{Client, ProducerOptions};

    use super::*;

    /// In the process that is killed, the test is the server.
    const SERVES: &str = "KVS_VIEW_SERVES";

    struct Killed(Child);

    impl Drop for Killed {
        fn drop(&mut self) {
            let _ended = (self.0.kill(), self.0.wait());
        }
    }

    fn lag(address: &str) -> Option<u64> {
        let mut socket = std::net::TcpStream::connect(address).unwrap();
        socket.write_all(b"GET /v1/observers/view HTTP/1.0\r\n\r\n").unwrap();
        let answer = std::io::read_to_string(socket).unwrap();
        serde_json::from_str::<serde_json::Value>(answer.split_once("\r\n\r\n")?.1).ok()?["lag"].as_u64()
    }

    #[test]
    fn the_view_is_exact_after_kills() {
        if let Some(dir) = std::env::var_os(SERVES) {
            return serve(dir.into(), "127.0.0.1:0").unwrap();
        }
        let (dir, mut choices) = (tempfile::tempdir().unwrap(), lsfs_proof::Choices::new(1));
        let (runtime, mut model) =
            (tokio::runtime::Runtime::new().unwrap(), BTreeMap::<String, (Option<String>, u64)>::new());
        for life in (0..8).rev() {
            let mut command = lsfs_proof::command(std::env::current_exe().unwrap());
            let mut server = Killed(
                command.arg("--nocapture").env(SERVES, dir.path()).stdout(Stdio::piped()).spawn().unwrap(),
            );
            let mut lines = BufReader::new(server.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
            let address =
                lines.find_map(|line| Some(line.strip_prefix("listening on ")?.to_string())).unwrap();
            // The view is written ten times a second, and the server's cursor once. Most kills fall between the two.
            let end = Instant::now() + Duration::from_millis(100 + choices.below(600));
            runtime.block_on(async {
                let client = Client::connect(&address).await.unwrap();
                let mut producer = client.producer("events", ProducerOptions::default()).await.unwrap();
                while Instant::now() < end {
                    let (key, value) = (
                        choices.below(50).to_string(),
                        (choices.below(5) > 0).then(|| choices.next().to_string()),
                    );
                    let record = NewRecord {
                        key: Some(key.as_bytes()),
                        value: value.as_ref().map(String::as_bytes),
                        ..NewRecord::default()
                    };
                    producer.append(&record).await.unwrap();
                    let known = model.entry(key).or_default();
                    *known = (value, known.1 + 1);
                }
            });
            while life == 0 && lag(&address) != Some(0) {
                assert!(end.elapsed() < Duration::from_secs(60), "the view does not catch up");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        let store = KvStore::open(dir.path().join("view")).unwrap();
        for (key, (value, writes)) in model {
            let found = [format!("value/{key}"), format!("writes/{key}")].map(|key| store.get(key).unwrap());
            assert_eq!(found, [value, Some(writes.to_string())], "key {key}");
        }
    }
}
