//! The promises of all replicas of a node, and how its peers notice that it has gone back in time.
//!
//! Each promise is in a page before anybody hears of it, and all are saved about once a second. With each save that follows a
//! change, the node counts a tick for each peer. A peer that remembers a later tick has known a newer directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use lsfs::Env;
use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};

use super::notes::Notes;
use super::promise::{Page, Promise, Promised, Trust};
use crate::raft::planted::Bug;

/// In the directory of a node.
pub const PROMISES_DIR: &str = "promises";
pub const SAVED_DIR: &str = "saved";
/// How long an unsure replica waits for the last ones, once most are there.
const PATIENCE: Duration = Duration::from_secs(60);

/// What two nodes remember of each other, also after one is removed: it may still answer a greeting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticks {
    /// The own one. It is durable before the other node hears it.
    told: u64,
    /// The greatest of the other node.
    heard: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Saved {
    logs: BTreeMap<u64, Promised>,
    peers: BTreeMap<u64, Ticks>,
    /// A peer has known a newer directory, and not all replicas have recovered from that. The saved ticks no longer show it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_old: bool,
}

#[derive(Default)]
struct Book {
    logs: BTreeMap<u64, Arc<Promise>>,
    peers: BTreeMap<u64, Ticks>,
    /// Peers of an earlier life that have not greeted this one.
    unmet: BTreeSet<u64>,
    /// The last tick that each peer is known to have. Ticks never run ahead, or they would hide a step back.
    confirmed: BTreeMap<u64, u64>,
    /// Peers that have had no tick since a promise was made.
    due: BTreeSet<u64>,
    /// The saved notes are gone, but the pages show that this directory is no copy.
    has_lost_ticks: bool,
    /// A peer has known a newer directory.
    is_old: bool,
}

fn page_in(dir: &Path, group: u64) -> PathBuf {
    dir.join(format!("{group}.page"))
}

/// The logs for which the directory of a node has a promise. Takes no lock.
pub fn promised_groups(env: &Env, node_dir: &Path) -> std::io::Result<BTreeSet<u64>> {
    let dir = node_dir.join(PROMISES_DIR);
    if !env.disk.exists(&dir) {
        return Ok(BTreeSet::new());
    }
    groups_in(env, &dir, &Notes::peek(env, &dir.join(SAVED_DIR)).unwrap_or_default())
}

/// For each log, the index after the committed entries that it had at the last save. No leader takes those back. Takes no lock.
pub fn promised_ends(env: &Env, node_dir: &Path) -> BTreeMap<u64, u64> {
    let saved: Saved = Notes::peek(env, &node_dir.join(PROMISES_DIR).join(SAVED_DIR)).unwrap_or_default();
    saved
        .logs
        .into_iter()
        .map(|(group, promised)| (group, promised.held.next.min(promised.committed.next)))
        .collect()
}

/// Whether a log's promise was written into this very file since the machine has started. Takes no lock.
pub fn has_exact_promise(env: &Env, node_dir: &Path, group: u64) -> bool {
    let path = page_in(&node_dir.join(PROMISES_DIR), group);
    let page = env.disk.shared_page(&path, false).ok().zip(env.disk.cache_id(&path).ok());
    page.is_some_and(|(words, cache_id)| Page { words, cache_id }.read().is_some())
}

fn groups_in(env: &Env, dir: &Path, saved: &Saved) -> std::io::Result<BTreeSet<u64>> {
    let files = env.disk.list(dir)?;
    let pages = files.iter().filter_map(|page| page.name.strip_suffix(".page")?.parse().ok());
    Ok(pages.chain(saved.logs.keys().copied()).collect())
}

/// The default has no files, and so takes each log as it finds it.
#[derive(Default)]
pub struct Ledger {
    place: Option<(Env, PathBuf)>,
    saved: Mutex<Option<(Notes, Saved)>>,
    book: Mutex<Book>,
    /// How many have asked for a save, and how many of them the last one has served.
    asked: AtomicU64,
    served: AtomicU64,
    patience: OnceLock<Duration>,
}

// `LocalGroups` is unwind safe. All that changes here is behind a mutex.
impl std::panic::RefUnwindSafe for Ledger {}

impl Ledger {
    pub(crate) fn open(env: &Env, node_dir: &Path) -> lsfs::Result<Ledger> {
        let dir = node_dir.join(PROMISES_DIR);
        let (notes, saved) = Notes::open::<Saved>(env, dir.join(SAVED_DIR))?;
        let groups = env.disk.create_dir_all(&dir).and_then(|()| groups_in(env, &dir, &saved));
        let groups = groups.map_err(|source| lsfs::Error::io("list", &dir, source))?;
        let ledger = Ledger { place: Some((env.clone(), dir)), ..Ledger::default() };
        let load =
            |group: u64| (group, ledger.load(group, saved.logs.get(&group).copied().unwrap_or_default()));
        let logs: BTreeMap<_, _> = groups.into_iter().map(load).collect();
        *lock(&ledger.book) = Book {
            has_lost_ticks: saved.logs.is_empty() && logs.values().any(|promise| promise.get().serial > 0),
            logs,
            peers: saved.peers.clone(),
            unmet: saved.peers.keys().copied().collect(),
            is_old: saved.is_old,
            ..Book::default()
        };
        *lock(&ledger.saved) = Some((notes, saved));
        Ok(ledger)
    }

    /// Takes a promise from its page. What was saved may be a second old.
    fn load(&self, group: u64, saved: Promised) -> Arc<Promise> {
        let page = self.place.as_ref().and_then(|(env, dir)| {
            let path = page_in(dir, group);
            Some(Page {
                words: env.disk.shared_page(&path, true).ok()?,
                cache_id: env.disk.cache_id(&path).ok()?,
            })
        });
        let exact = page.as_ref().and_then(Page::read).filter(|exact| exact.serial >= saved.serial);
        let trust = match self.place {
            None => Trust::Sure,
            Some(_) if Bug::TrustsSavedPromises.is_planted() => saved.trust,
            Some(_) => saved.trust.min(Trust::Unsure),
        };
        Arc::new(Promise::new(exact.unwrap_or(Promised { trust, ..saved }), page))
    }

    /// The promise of a log, which may be a new one. It can wait for the disk.
    pub(crate) fn promise(&self, group: u64) -> Arc<Promise> {
        let known = lock(&self.book).logs.get(&group).cloned();
        known.unwrap_or_else(|| {
            let trust = if lock(&self.book).is_old { Trust::Blind } else { Trust::Unsure };
            let new = self.load(group, Promised { trust, ..Promised::default() });
            Arc::clone(lock(&self.book).logs.entry(group).or_insert(new))
        })
    }

    /// Durably notes that these logs may have lost their last writes. An exact promise shows such a loss by itself, but one that was
    /// saved before a power failure may be too old for that.
    pub fn suspect_loss(&self, groups: impl IntoIterator<Item = u64>) -> lsfs::Result<()> {
        for promise in groups.into_iter().map(|group| self.promise(group)) {
            if promise.get().trust == Trust::Unsure {
                promise.change(|promised| promised.trust = Trust::Blind);
            }
        }
        self.save()
    }

    /// The logs that have a promise.
    pub(crate) fn groups(&self) -> Vec<u64> {
        lock(&self.book).logs.keys().copied().collect()
    }

    /// Forgets logs that this node does not have any more. Before that, `clean_up` gets each of them with its last term.
    pub(crate) fn forget(&self, is_gone: impl Fn(u64) -> bool, clean_up: impl Fn(&Env, u64, u64)) {
        for group in self.groups().into_iter().filter(|group| is_gone(*group)) {
            let term = lock(&self.book).logs.get(&group).map(|promise| promise.get().term);
            if let Some(((env, _), term)) = self.place.as_ref().zip(term) {
                clean_up(env, group, term);
            }
            if self.place.iter().all(|(env, dir)| env.disk.remove_if_there(&page_in(dir, group)).is_ok()) {
                lock(&self.book).logs.remove(&group);
            }
        }
    }

    /// Makes all of it durable. An idle node writes nothing.
    pub fn save(&self) -> lsfs::Result<()> {
        let turn = self.asked.fetch_add(1, SeqCst);
        let mut saved = lock(&self.saved);
        let Some((notes, last)) = saved.as_mut().filter(|_| self.served.load(SeqCst) <= turn) else {
            return Ok(());
        };
        let asked = self.asked.load(SeqCst);
        // The ticks first: one that was taken over from a peer must not be saved without the doubts that came with it.
        let (mut peers, logs, is_old) = {
            let book = lock(&self.book);
            (book.peers.clone(), book.logs.clone(), book.is_old)
        };
        let logs: BTreeMap<_, _> =
            logs.into_iter().map(|(group, promise)| (group, promise.publish())).collect();
        let is_old = is_old && logs.values().any(|promised| promised.trust == Trust::Blind);
        {
            let book = &mut *lock(&self.book);
            if last.logs != logs {
                book.due.extend(peers.keys());
            }
            for (peer, ticks) in &mut peers {
                ticks.told +=
                    u64::from(book.confirmed.get(peer) == Some(&ticks.told) && book.due.remove(peer));
            }
        }
        let now = Saved { logs, peers, is_old };
        if now != *last {
            notes.save(&now)?;
            for (peer, ticks) in &mut lock(&self.book).peers {
                ticks.told = ticks.told.max(now.peers.get(peer).map_or(0, |saved| saved.told));
            }
            *last = now;
        }
        self.served.store(asked, SeqCst);
        Ok(())
    }

    /// Saves it for the last time.
    pub(crate) fn close(&self) -> lsfs::Result<()> {
        let saved = self.save();
        saved.and(lock(&self.saved).take().map_or(Ok(()), |(mut notes, _)| notes.close()))
    }

    /// What this node says to its peers.
    pub fn ticks(&self) -> BTreeMap<u64, Ticks> {
        lock(&self.book).peers.clone()
    }

    /// Hears what a peer remembers. If that is more than this node does, none of its replicas knows what it has promised.
    pub fn meet(&self, peer: u64, theirs: Ticks) {
        let book = &mut *lock(&self.book);
        let told = if book.has_lost_ticks { theirs.heard } else { 0 };
        let ours = book.peers.entry(peer).or_insert(Ticks { told, heard: 0 });
        if theirs.heard > ours.told && !Bug::IgnoresTicks.is_planted() {
            tracing::error!(
                peer,
                "this directory is an old copy: another node has known a newer one. Its replicas wait for the others"
            );
            book.is_old = true;
            for promise in book.logs.values() {
                promise.change(|promised| promised.trust = Trust::Blind);
                promise.trouble.notify_one();
            }
        }
        *ours = Ticks { told: ours.told.max(theirs.heard), heard: ours.heard.max(theirs.told) };
        book.confirmed.insert(peer, theirs.heard);
        book.unmet.remove(&peer);
    }

    /// Whether a replica has entries from an old copy of the directory, and has not yet compared them with the other replicas.
    pub(crate) fn is_restored(&self, promised: &Promised) -> bool {
        promised.trust == Trust::Blind && promised.held.next > 0 && lock(&self.book).is_old
    }

    /// Also true until the first peer has had the chance to say so.
    pub(crate) fn may_be_restored(&self, promised: &Promised) -> bool {
        self.is_restored(promised) || promised.trust != Trust::Sure && lock(&self.book).confirmed.is_empty()
    }

    /// Whether a peer has had the chance to say that this directory is old.
    pub fn has_met(&self, peer: u64) -> bool {
        !lock(&self.book).unmet.contains(&peer)
    }

    /// The oldest write of each log that waits for the disk: the log, and the write's number.
    pub fn waiting_writes(&self) -> Vec<(u64, u64)> {
        let book = lock(&self.book);
        book.logs.iter().filter_map(|(group, promise)| Some((*group, promise.writes().next()?))).collect()
    }

    pub(crate) fn patience(&self) -> Duration {
        self.patience.get().copied().unwrap_or(PATIENCE)
    }

    pub fn set_patience(&self, patience: Duration) {
        self.patience.get_or_init(|| patience);
    }
}

#[cfg(test)]
mod tests {
    use lsfs::io::{Disk, SimDisk};
    use lsfs_proof::sim_env;

    use super::*;

    #[test]
    fn the_stored_json_has_is_old_only_while_it_is_set() {
        for (is_old, golden) in [
            (false, r#"{"logs":{},"peers":{"2":{"told":4,"heard":3}}}"#),
            (true, r#"{"logs":{},"peers":{"2":{"told":4,"heard":3}},"is_old":true}"#),
        ] {
            let peers = BTreeMap::from([(2, Ticks { told: 4, heard: 3 })]);
            let saved = Saved { peers, is_old, ..Saved::default() };
            assert_eq!(serde_json::to_string(&saved).unwrap(), golden);
            assert!(serde_json::from_str::<Saved>(golden).unwrap() == saved, "{golden}");
        }
    }

    #[test]
    fn a_restore_is_remembered_across_restarts_until_all_replicas_have_recovered() {
        let disk = SimDisk::new(1);
        let open = || Ledger::open(&sim_env(&disk, 1), "/node".as_ref()).unwrap();
        let restart = |ledger: Ledger| {
            ledger.close().unwrap();
            drop(ledger);
            open()
        };
        let ledger = open();
        ledger.promise(7).change(|promised| promised.held.next = 5);
        assert!(ledger.may_be_restored(&ledger.promise(7).get()));
        ledger.meet(2, Ticks { told: 4, heard: 3 });

        let ledger = restart(restart(ledger));
        assert!(ledger.is_restored(&ledger.promise(7).get()));
        ledger.promise(7).change(|promised| promised.trust = Trust::Sure);

        let ledger = restart(ledger);
        ledger.promise(7).change(|promised| promised.trust = Trust::Blind);
        assert!(!ledger.is_restored(&ledger.promise(7).get()), "later damage is no restore");
    }

    #[test]
    fn a_directory_without_ticks_is_old_unless_its_pages_are_exact() {
        for (lost, trust) in [("/node/promises/saved", Trust::Sure), ("/node/promises", Trust::Blind)] {
            let disk = SimDisk::new(1);
            let open = || Ledger::open(&sim_env(&disk, 1), "/node".as_ref()).unwrap();
            let ledger = open();
            ledger.promise(7).change(|promised| promised.trust = Trust::Sure);
            ledger.close().unwrap();
            drop(ledger);
            disk.remove_dir_all(lost.as_ref()).unwrap();

            let ledger = open();
            ledger.meet(2, Ticks { told: 4, heard: 3 });
            assert_eq!(ledger.promise(7).get().trust, trust, "{lost}");
        }
    }
}
