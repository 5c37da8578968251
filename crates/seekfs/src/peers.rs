//! Other machines with a cache: a miss asks the one to which its content falls, so that the store is asked once for all.
//!
//! Each server has a random name, which it keeps with its disk cache. A content falls to the server for which a hash of both is
//! greatest. So it does not matter how addresses are spelled, or whether a server is in its own list, and few contents move when one
//! comes or goes. A peer is never needed: after any failure the store is asked.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Client, RequestBuilder, Response, StatusCode, redirect};
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::chance::random;
use crate::error::{Error, Result};
use crate::source::{Origin, Source};
use crate::store::{Pieces, client_of, pieces_of};

/// A peer that has failed is left out for this long.
const AWAY_TIME: Duration = Duration::from_secs(60);
/// It must take a connection, and tell its name, within this time.
const GREETING_TIME: Duration = Duration::from_secs(1);
/// The file with the name, in the directory of a cache.
const NAME_FILE: &str = "name";

/// What is asked of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Bytes,
    /// Those of the extents of a range.
    Checksums,
}

/// The servers that this process may ask.
pub(crate) struct Peers {
    pub(crate) own_name: u64,
    /// Whether others can ask this process. Only then do contents fall to it.
    pub(crate) serves: AtomicBool,
    /// The server that has the disk cache of this machine. Everything is asked of it.
    owner: Option<Arc<Peer>>,
    others: Vec<Arc<Peer>>,
}

/// Another server.
pub(crate) struct Peer {
    url: String,
    client: Client,
    token: Option<String>,
    greeted: OnceCell<()>,
    state: Mutex<State>,
}

#[derive(Clone, Copy)]
enum State {
    Named(u64),
    AwayUntil(Instant),
}

/// The peer for a content.
pub(crate) struct Chosen {
    peer: Arc<Peer>,
    /// The name for which it was chosen. None for the server of this machine, which may ask peers itself.
    name: Option<u64>,
}

/// The name that lies with a cache, or a new one.
fn own_name(cache: Option<&Path>) -> u64 {
    let file = cache.map(|dir| dir.join(NAME_FILE));
    let kept = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
    kept.unwrap_or_else(|| {
        let name = random();
        // Without the file, other contents fall to it after a restart, and that is all.
        let _unwritten = file.map(|file| std::fs::write(file, format!("{name}\n")));
        name
    })
}

fn weight(name: u64, content: u128) -> [u8; 32] {
    Sha256::new().chain_update(name.to_le_bytes()).chain_update(content.to_le_bytes()).finalize().into()
}

impl Peers {
    /// `cache` is the directory of the disk cache if this process has it, and `owner` the server that has it instead.
    pub(crate) fn new(
        urls: &[String],
        token: Option<&str>,
        cache: Option<&Path>,
        owner: Option<&str>,
    ) -> Peers {
        let client = (owner.is_some() || !urls.is_empty()).then(|| {
            let client = client_of(|| {
                Client::builder().no_proxy().redirect(redirect::Policy::none()).connect_timeout(GREETING_TIME)
            });
            client.inspect_err(|error| tracing::warn!(%error, "no peer can be asked")).ok()
        });
        let client = client.flatten();
        let peer = |url: &str| {
            Some(Arc::new(Peer {
                url: url.trim_end_matches('/').to_string(),
                client: client.clone()?,
                token: token.map(str::to_string),
                greeted: OnceCell::new(),
                state: Mutex::new(State::AwayUntil(Instant::now())),
            }))
        };
        Peers {
            own_name: own_name(cache),
            serves: AtomicBool::new(false),
            owner: owner.and_then(peer),
            others: urls.iter().filter_map(|url| peer(url)).collect(),
        }
    }

    /// The address of the server that has the disk cache, if that is another process.
    pub(crate) fn owner(&self) -> Option<&str> {
        self.owner.as_ref().map(|owner| owner.url.as_str())
    }

    /// The peer to ask for a file. `None` if that is the store.
    pub(crate) async fn choose(&self, source: &Source) -> Option<Chosen> {
        if source.is_for_peer {
            return None;
        }
        if let Some(owner) = &self.owner
            && owner.name().await.is_some()
        {
            return Some(Chosen { peer: Arc::clone(owner), name: None });
        }
        let names = join_all(self.others.iter().map(Peer::name)).await;
        let named = self.others.iter().zip(names).filter_map(|(peer, name)| Some((peer, name?)));
        let (peer, name) = named.max_by_key(|(_, name)| weight(*name, source.content))?;
        let is_own = weight(self.own_name, source.content) >= weight(name, source.content);
        let is_own = is_own && self.serves.load(Ordering::Relaxed);
        (!is_own).then(|| Chosen { peer: Arc::clone(peer), name: Some(name) })
    }
}

impl Peer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, path: &str) -> RequestBuilder {
        let request = self.client.get(format!("{}{path}", self.url));
        self.token.iter().fold(request, RequestBuilder::bearer_auth)
    }

    /// Its name, unless it is away. Readers wait for the first greeting only.
    async fn name(self: &Arc<Self>) -> Option<u64> {
        self.greeted.get_or_init(|| Arc::clone(self).greet()).await;
        let mut state = self.state();
        match *state {
            State::Named(name) => return Some(name),
            State::AwayUntil(end) if end > Instant::now() => {}
            State::AwayUntil(_) => {
                *state = State::AwayUntil(Instant::now() + AWAY_TIME);
                tokio::spawn(Arc::clone(self).greet());
            }
        }
        None
    }

    async fn greet(self: Arc<Self>) {
        let answer = self.request("/peer/name").timeout(GREETING_TIME).send().await;
        match answer.map_err(Error::http("/peer/name")).map(|answer| name_in(&answer)) {
            Ok(Some(name)) => *self.state() = State::Named(name),
            Ok(None) => self.leave_out(&"it is no seekfs server"),
            Err(error) => self.leave_out(&error),
        }
    }

    fn leave_out(&self, reason: &dyn std::fmt::Display) {
        let (mut state, now) = (self.state(), Instant::now());
        if !matches!(*state, State::AwayUntil(end) if end > now) {
            tracing::warn!(peer = self.url, %reason, "the peer is left out for a minute");
        }
        *state = State::AwayUntil(now + AWAY_TIME);
    }
}

fn name_in(answer: &Response) -> Option<u64> {
    answer.headers().get(PEER_NAME_HEADER)?.to_str().ok()?.parse().ok()
}

/// The header in which a server tells its name.
pub const PEER_NAME_HEADER: &str = "x-seekfs-peer";

impl Chosen {
    /// Asks for a range of a file. What comes is not verified yet.
    pub(crate) async fn get(&self, source: &Source, part: Part, range: Range<u64>) -> Result<Pieces> {
        let mut query = vec![
            ("ns", source.origin.name().to_string()),
            ("path", source.file.path.to_string()),
            ("hash", source.file.hash.to_string()),
            ("start", range.start.to_string()),
            ("end", range.end.to_string()),
        ];
        query.extend(self.name.map(|name| ("name", name.to_string())));
        if let Origin::Published { version, .. } = source.origin {
            query.push(("v", version.0.to_string()));
        }
        let path = match part {
            Part::Bytes => "/peer/bytes",
            Part::Checksums => "/peer/checksums",
        };
        let answer = self.peer.request(path).query(&query).send().await.map_err(Error::http(source.key()))?;
        match answer.status() {
            StatusCode::OK => Ok(pieces_of(answer, source.key())),
            StatusCode::UNAUTHORIZED => Err(Error::broken(source.key(), "it wants another cache.peer_token")),
            status => {
                // It has started again, without a disk cache.
                if let Some(name) = name_in(&answer) {
                    *self.peer.state() = State::Named(name);
                }
                Err(Error::Peer(format!("{} answers {status}", self.peer.url)))
            }
        }
    }

    /// Notes a failure. A peer that only cannot give this file is asked for others.
    pub(crate) fn has_failed(&self, error: &Error) {
        match error {
            Error::Peer(_) => tracing::debug!(%error, "the store is asked instead"),
            _ => self.peer.leave_out(error),
        }
    }
}
