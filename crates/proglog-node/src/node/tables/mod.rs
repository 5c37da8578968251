//! Topics as tables: docs/design/0033-tables.md.
//!
//! The leader of a topic's first partition writes its table. `tasks/tables.rs` decides when, `tending` whether there is work, `update`
//! makes one publication, and `writing` its files. This file has what clients and other nodes ask.

mod catalog;
mod direct;
mod divergence;
mod error;
mod holds;
mod misfits;
mod progress;
mod reading;
mod rebuild;
mod schemas;
mod scrub;
mod settings;
mod stored;
mod sweep;
mod tending;
mod update;
mod upsert;
mod workshop;
mod writing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_partition::tier::{StoreOptions, Tier};
use proglog_table::{Notice, format_types};
use proglog_wire::threads::lock;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::admin::Admin;
use super::layout::{META_GROUP, group_of};
use super::replicas::Replicas;
use super::routing::{ENDS_AT_ONCE, Router};
use super::rpc::messages::{Glance, Rebuild};
use super::rpc::{PulseRpc, TablesRpc, UpdateTableRpc};
use crate::api::{TableColumn, TableInfo};
use crate::meta::{MetaState, TABLE_HISTORY_LEVEL, TABLE_TYPES, Topic};
use crate::node::clock::now_ms;
use error::{Fallible, TableError};
use progress::Decided;
use workshop::Workshop;

pub(super) use holds::ConfirmedCursors;
pub(super) use progress::Progress;

/// The time for the lags of all tables. Other nodes wait twice as long.
const LAG_TIME: Duration = Duration::from_secs(1);
/// A request waits so long for its update, which then goes on. The timeout of `UpdateTableRpc` must be longer.
const UPDATE_TIME: Duration = Duration::from_secs(45);
/// And so long for a writer, or for the columns.
const WRITER_TIME: Duration = Duration::from_secs(10);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Each update leaves several objects behind, and garbage collection lists them all.
const GRACE_MAX: Duration = Duration::from_secs(15 * 60);
/// Updates that run together have states of at most this size.
const STATE_BYTES: usize = 4 << 20;
/// The status mentions a notice for this long.
const NOTICE_MS: i64 = 60 * 60 * 1000;
const NO_WRITER: &str = "no node writes it now: partition 0 has no leader that answers";

/// Somebody waits for an update.
pub(super) struct Wish {
    pub(super) topic: u32,
    pub(super) rebuild: Option<Rebuild>,
    pub(super) answer: oneshot::Sender<TableInfo>,
}

pub struct Tables {
    pub(super) replicas: Arc<Replicas>,
    router: Arc<Router>,
    admin: Arc<Admin>,
    namespace: String,
    tier: OnceLock<Result<Arc<Tier>, String>>,
    /// Whoever holds it may have a file in memory.
    workshop: tokio::sync::Mutex<Workshop>,
    /// Whoever holds it may have a row group in memory. Readers of misfits do not hold up updates.
    misfit_decoder: tokio::sync::Mutex<Workshop>,
    state_bytes: Semaphore,
    /// Of the tables that this node writes, by the ids of their topics.
    pub(super) progress: Mutex<BTreeMap<u32, Progress>>,
    pub(super) wishes: Mutex<Vec<Wish>>,
    pub(super) wished: Notify,
}

impl Tables {
    pub(super) fn new(replicas: &Arc<Replicas>, router: &Arc<Router>, admin: &Arc<Admin>) -> Tables {
        let namespace =
            replicas.tier().map_or("tables".to_string(), |tier| tier.options().tables_namespace());
        let (tier, workshop, progress, wishes, wished) = Default::default();
        let (replicas, router, admin) = (Arc::clone(replicas), Arc::clone(router), Arc::clone(admin));
        Tables {
            replicas,
            router,
            admin,
            namespace,
            tier,
            workshop,
            misfit_decoder: Default::default(),
            state_bytes: Semaphore::new(STATE_BYTES),
            progress,
            wishes,
            wished,
        }
    }

    /// Whether the tables are in this namespace. Until a cluster has had one, its users may have that name for their own files.
    pub fn are_in(&self, namespace: &str) -> bool {
        namespace == self.namespace && self.replicas.meta.read(MetaState::has_had_tables)
    }

    /// The namespace of the tables.
    pub fn tier(&self) -> Result<&Arc<Tier>, String> {
        let tier = self.tier.get_or_init(|| {
            let usual = self.replicas.tier().ok_or("the node has no object store")?.options().clone();
            let options = StoreOptions {
                namespace: self.namespace.clone(),
                cache_bytes: 4 << 20,
                disk_cache: None,
                grace: usual.grace.min(GRACE_MAX),
                ..usual
            };
            Tier::new(options, Some(self.replicas.membership.identity.owner()), self.replicas.env.clone())
                .map_err(|error| error.to_string())
        });
        tier.as_ref().map_err(String::clone)
    }

    fn store(&self) -> Fallible<&Arc<Tier>> {
        self.tier().map_err(TableError::NoStore)
    }

    async fn catch_up(&self) -> Fallible<()> {
        self.replicas.membership.hear_all_together().await.then_some(()).ok_or(TableError::NoMetadataLeader)
    }

    /// The names and ids of the topics that have tables.
    fn all(&self) -> Vec<(String, u32)> {
        self.replicas.meta.read(|state| {
            state
                .topics()
                .filter(|(_, it)| it.settings.has_table())
                .map(|(name, it)| (name.to_string(), it.id))
                .collect()
        })
    }

    pub(super) fn written_here(&self) -> Vec<(String, u32)> {
        self.all()
            .into_iter()
            .filter(|(_, id)| self.writer_of(*id) == Some(self.replicas.membership.identity.id))
            .collect()
    }

    fn writer_of(&self, topic: u32) -> Option<u64> {
        self.router.leader_of(topic, 0).map(|(node, _)| node)
    }

    /// Looks at a topic, if it has a table.
    pub(super) fn with_topic<T>(&self, id: u32, look: impl FnOnce(&str, &Topic) -> T) -> Option<T> {
        self.replicas.meta.read(|state| {
            let name = state.name_of(id)?;
            state.topic(name).filter(|topic| topic.settings.has_table()).map(|topic| look(name, topic))
        })
    }

    /// As the nearest replicas have them.
    async fn glance(&self, id: u32) -> Option<Decided> {
        let asked = stream::iter(0..self.with_topic(id, |_, topic| topic.partitions)?)
            .map(|number| self.admin.glance((id, number), Glance::Ends));
        asked.buffered(ENDS_AT_ONCE).map_ok(|(start, end)| start..end).try_collect().await.ok()
    }

    fn unknown(&self, name: &str, error: Option<&str>) -> TableInfo {
        TableInfo {
            name: name.to_string(),
            namespace: self.namespace.clone(),
            error: error.map(str::to_string),
            ..TableInfo::default()
        }
    }

    fn info(&self, name: &str, id: u32, decided: Option<&Decided>) -> TableInfo {
        let mut info = self.unknown(name, self.tier().err().as_deref());
        info.writer = Some(self.replicas.membership.identity.name.clone());
        let settings = self.settings_of(id);
        lock(&self.progress)
            .get(&id)
            .inspect(|progress| progress.fill(&mut info, decided, settings.as_ref()));
        info
    }

    /// The tables that this node writes.
    pub async fn list_here(&self) -> Vec<TableInfo> {
        let deadline = Instant::now() + LAG_TIME;
        let infos = stream::iter(self.written_here()).map(|(name, id)| async move {
            self.info(&name, id, timeout_at(deadline, self.glance(id)).await.ok().flatten().as_ref())
        });
        infos.buffered(ENDS_AT_ONCE).collect().await
    }

    /// Names the tables whose last update on this node has failed, or that have a damaged file.
    pub(super) fn alarm(&self) -> Option<String> {
        let (name, problem, others) = self.first_of(|progress| match progress.error {
            Some(_) => Some("is not updated"),
            None => (!progress.damaged.is_empty()).then_some("has a damaged file"),
        })?;
        Some(format!("The table {name} {problem}{others}"))
    }

    /// Names the tables whose sums have lately begun to leave values out.
    pub(super) fn warning(&self) -> Option<String> {
        let since_ms = now_ms(&self.replicas.env) - NOTICE_MS;
        let (name, notice, others) =
            self.first_of(|progress| progress.summary.as_ref()?.notice_since(since_ms))?;
        let problem = match notice {
            Notice::Misfits => "has new misfits",
            Notice::Split => "has put a field into a second column",
        };
        Some(format!("The table {name} {problem}{others}"))
    }

    /// The first table with a problem, that problem, and words for the number of others.
    fn first_of<T>(&self, problem: impl Fn(&Progress) -> Option<T>) -> Option<(String, T, String)> {
        let found =
            Vec::from_iter(lock(&self.progress).iter().filter_map(|(id, it)| Some((*id, problem(it)?))));
        let mut named = found
            .into_iter()
            .filter_map(|(id, problem)| Some((self.with_topic(id, |name, _| name.to_string())?, problem)));
        let ((name, problem), others) = (named.next()?, named.count());
        Some((name, problem, if others == 0 { String::new() } else { format!(" (and {others} more)") }))
    }

    /// All tables, as their writers see them.
    pub async fn list(&self) -> Vec<TableInfo> {
        let (all, membership) = (self.all(), &self.replicas.membership);
        let mut others = BTreeSet::from_iter(all.iter().filter_map(|(_, id)| self.writer_of(*id)));
        others.remove(&membership.identity.id);
        let asked =
            join_all(others.into_iter().map(|node| membership.rpc.call::<TablesRpc>(node, META_GROUP, ())));
        let (theirs, own) = tokio::join!(asked, self.list_here());
        let mut found = BTreeMap::from_iter(
            theirs.into_iter().flatten().flatten().chain(own).map(|info| (info.name.clone(), info)),
        );
        all.iter()
            .map(|(name, _)| found.remove(name).unwrap_or_else(|| self.unknown(name, Some(NO_WRITER))))
            .collect()
    }

    /// One table, with its columns if the object store answers. `None` if there is none.
    pub async fn describe(&self, name: &str) -> Option<TableInfo> {
        self.replicas.membership.hear_all_together().await;
        let id = self.id_of(name)?;
        let (all, state) = tokio::join!(self.list(), timeout(WRITER_TIME, self.present_state(name, id)));
        let columns = state.iter().flatten().flat_map(|state| state.current.columns.listed());
        let columns = columns.map(|(name, type_name, field)| TableColumn { name, type_name, field });
        Some(TableInfo { columns: columns.collect(), ..all.into_iter().find(|info| info.name == name)? })
    }

    /// The id of a topic, if it has a table.
    fn id_of(&self, name: &str) -> Option<u32> {
        self.replicas
            .meta
            .read(|state| state.topic(name).filter(|topic| topic.settings.has_table()).map(|topic| topic.id))
    }

    /// Has the writer make one update now. `None` if there is no such table.
    pub async fn sync(&self, name: &str, rebuild: Option<Rebuild>) -> Option<TableInfo> {
        let membership = &self.replicas.membership;
        membership.hear_all_together().await;
        let (id, begun) = (self.id_of(name)?, Instant::now());
        if let Some(rebuild) = &rebuild
            && let Err(error) = self.prepare_rebuild(name, id, rebuild).await
        {
            return Some(self.unknown(name, Some(&error.to_string())));
        }
        while begun.elapsed() < WRITER_TIME {
            let answer = match self.writer_of(id) {
                Some(node) if node == membership.identity.id => self.sync_here(id, rebuild.clone()).await,
                Some(node) => self.sync_at(node, id, rebuild.as_ref()).await,
                None => None,
            };
            if answer.is_some() {
                return answer;
            }
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
        Some(self.unknown(name, Some(NO_WRITER)))
    }

    /// Refuses a rebuild that could lose rows, and saves the types that it chooses in `table.types`.
    async fn prepare_rebuild(&self, name: &str, id: u32, rebuild: &Rebuild) -> Fallible<()> {
        let settings = self.settings_of(id).ok_or(TableError::Removed)?;
        if settings.retention_ms.is_some() {
            return Err(TableError::OnlyCopy);
        }
        let mut types = settings.spec.types.clone();
        rebuild.choose(&mut types)?;
        if types != settings.spec.types && self.replicas.meta.read(MetaState::level) >= TABLE_HISTORY_LEVEL {
            let setting = (TABLE_TYPES.to_string(), (!types.is_empty()).then(|| format_types(&types)));
            self.admin.set_topic(name, vec![setting], false).await?;
        }
        Ok(())
    }

    async fn sync_at(&self, node: u64, topic: u32, rebuild: Option<&Rebuild>) -> Option<TableInfo> {
        let rpc = &self.replicas.membership.rpc;
        // A connection on which no answer comes for some seconds is given up.
        let keep_open = async {
            loop {
                tokio::time::sleep(LAG_TIME).await;
                let _counted = rpc.call_within::<PulseRpc>(None, node, META_GROUP, ()).await;
            }
        };
        let asked = rpc.call::<UpdateTableRpc>(node, group_of((topic, 0)), rebuild.cloned());
        tokio::select! {
            biased;
            answer = asked => answer.ok().flatten(),
            never = keep_open => never,
        }
    }

    /// `None` if this node does not write the table.
    pub(super) async fn sync_here(&self, topic: u32, rebuild: Option<Rebuild>) -> Option<TableInfo> {
        let (name, rebuilds) = (self.with_topic(topic, |name, _| name.to_string())?, rebuild.is_some());
        if self.tier().is_ok() {
            let (answer, answered) = oneshot::channel();
            lock(&self.wishes).push(Wish { topic, rebuild, answer });
            self.wished.notify_one();
            if let Ok(answered) = timeout(UPDATE_TIME, answered).await {
                return answered.ok();
            }
        }
        let info = self.info(&name, topic, None);
        let late = rebuilds
            .then(|| "the rebuild has not published its first file yet, and may still do so".to_string());
        Some(TableInfo { error: info.error.or(late), ..info })
    }
}
