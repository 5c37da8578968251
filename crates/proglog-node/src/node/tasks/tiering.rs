//! What a node does for its store, turn by turn: it starts the moves that are due, checks some files, and keeps the namespace in
//! order if it leads the meta log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use lsfs::Env;
use proglog_partition::partition::Partition;
use proglog_partition::tier::{Needed, Tier, TierError, first_offset_of, topic_of};
use proglog_wire::threads::lock;
use seekfs::View;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::garbage::{COLLECT_EVERY, Collector};
use super::unshared_store::prune;
use super::upload_delay::UploadDelay;
use crate::api::NodeFigures;
use crate::meta::{IdSkip, MetaLog, MetaState};
use crate::node::admin::Admin;
use crate::node::clock::now_ms;
use crate::node::membership::Membership;
use crate::node::replicas::Replicas;
use crate::node::replicas::moving::{MoveFault, Moving};
use crate::node::routing::Router;

/// Turns between two copies of the meta log's state, and between two checks of files. A turn is a second.
const COPY_EVERY: u32 = 60;
/// Turns between two looks at an own object store that the cluster has outgrown.
const PRUNE_EVERY: u32 = 6;
/// What has failed waits no more turns.
const PAUSE_MAX: u32 = 16;
/// Files that a node checks at a time, and the turns after which it takes no more.
const CHECKS_MAX: usize = 100;
const CHECK_TURNS: u32 = 2;
/// What troubles are of that are of no partition or file.
const CLUSTER: &str = "";
const PRUNING: &str = "pruning";

pub(super) struct Tiering {
    pub(super) membership: Arc<Membership>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    pub(super) admin: Arc<Admin>,
    pub(super) env: Env,
    pub(super) meta: Arc<MetaLog>,
}

/// Work that is started again and again, never twice at the same time, and later each time that it fails.
struct Job<T> {
    running: Option<JoinHandle<Result<T, MoveFault>>>,
    pause: u32,
    turns_left: u32,
}

impl<T> Default for Job<T> {
    fn default() -> Self {
        Job { running: None, pause: 0, turns_left: 0 }
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.running.iter().for_each(JoinHandle::abort);
    }
}

impl<T: Send + 'static> Job<T> {
    /// Lets a turn pass. Returns what the work has led to, if it has succeeded since the last one.
    async fn turn(&mut self, tier: &Tier, what: &str) -> Option<T> {
        self.turns_left = self.turns_left.saturating_sub(1);
        let ended = self.running.take_if(|running| running.is_finished())?.await;
        let ended =
            ended.unwrap_or_else(|panic| Err(TierError::Refused(format!("report this: {panic}")).into()));
        match &ended {
            Err(MoveFault::Store(error)) => {
                tier.troubles.note(what, error);
                self.pause = (self.pause * 2).clamp(1, PAUSE_MAX);
                self.turns_left = self.pause;
            }
            Err(MoveFault::Changed) => {}
            Ok(_) => self.forget(tier, what),
        }
        ended.ok()
    }

    fn is_free(&self) -> bool {
        self.running.is_none() && self.turns_left == 0
    }

    fn start(&mut self, work: impl Future<Output = Result<T, MoveFault>> + Send + 'static) {
        self.running = Some(tokio::spawn(work));
    }

    /// What has failed is done, or not needed any more.
    fn forget(&mut self, tier: &Tier, what: &str) {
        if std::mem::take(&mut self.pause) > 0 {
            tier.troubles.end(what);
        }
    }
}

/// What is known of a partition from turn to turn.
#[derive(Default)]
struct Followed {
    /// Its key among the troubles of uploads, and of local retention.
    names: (String, String),
    publishing: Job<(u64, i64, Instant)>,
    releasing: Job<()>,
    /// The term in which this node has last published, the start offset that the store knows since, and when that was.
    published: Option<(u64, i64, Instant)>,
    delay: UploadDelay,
}

impl Followed {
    async fn turn(&mut self, tiering: &Arc<Tiering>, tier: &Tier, moving: Moving) {
        let moving = Arc::new(moving);
        if let Some(published) = self.publishing.turn(tier, &self.names.0).await {
            self.published = Some(published);
        }
        self.releasing.turn(tier, &self.names.1).await;
        let Moving { partition, settings, .. } = &*moving;
        // Now and then a leader looks without a reason: it may find damage.
        self.published.take_if(|(.., at)| at.elapsed() >= tier.options().pace * COLLECT_EVERY);
        if self.publishing.is_free() {
            match self.due(&moving) {
                Some((term, due)) => {
                    let (moving, meta) = (Arc::clone(&moving), Arc::clone(&tiering.meta));
                    if tier.options().is_own {
                        tiering.replicas.room.need();
                    }
                    self.publishing.start(async move {
                        let published = moving.publish(&meta, term, due).await;
                        let start = published.inspect_err(|_| moving.folder.tier().expect_garbage())?;
                        Ok((term, start, Instant::now()))
                    });
                }
                None => self.publishing.forget(tier, &self.names.0),
            }
        }
        if self.releasing.is_free() {
            let retained = moving.retained_offset();
            let wanted = partition.group().with_state(|state| {
                let wanted = retained.min(state.tiered().offset);
                // The store's files are compacted from the log, so the log has all records.
                (settings.is_tiered() && !settings.compacts() && wanted > state.local_start_offset())
                    .then_some(wanted)
            });
            match wanted.filter(|_| !tiering.replicas.is_held_for_backup(&moving.partition)) {
                Some(wanted) => {
                    self.releasing.start(release(Arc::clone(tiering), Arc::clone(&moving), wanted))
                }
                None => self.releasing.forget(tier, &self.names.1),
            }
        }
    }

    /// If this node leads and has something to publish: its term, and the offset before which all records are due.
    fn due(&mut self, moving: &Moving) -> Option<(u64, i64)> {
        let Moving { partition, folder, settings, room_bytes, .. } = moving;
        let (start, moved, next) = partition.group().with_state(|state| {
            (state.start_offset(), state.tiered().offset.max(state.start_offset()), state.stable_offset())
        });
        // Followers count, too: a new leader does not begin again.
        let is_late = self.delay.is_over(moved..next, settings.remote_delay(folder.tier().options().is_own));
        let term = partition.group().leading_term().ok()?;
        let uploads = settings.is_tiered() && *room_bytes > 0;
        let has_files = uploads && (is_late || moving.uploads_early(moved));
        let has_compacted = uploads && partition.reupload(term).done != partition.compacted();
        (has_files || has_compacted || self.published.is_none_or(|known| (known.0, known.1) != (term, start)))
            .then_some((term, if is_late { next } else { 0 }))
    }

    fn forget(mut self, tier: &Tier) {
        if self.publishing.running.is_some() {
            tier.expect_garbage();
        }
        self.publishing.forget(tier, &self.names.0);
        self.releasing.forget(tier, &self.names.1);
    }
}

fn needed(partition: &Partition) -> Option<Needed> {
    let (offsets, version) = partition.only_stored()?;
    Some(Needed { partition: partition.folder().ok()?.name().to_string(), end: offsets.end, version })
}

/// Gives up this node's records before an offset, as far as the store has them.
async fn release(tiering: Arc<Tiering>, moving: Arc<Moving>, wanted: i64) -> Result<(), MoveFault> {
    let local_start = || moving.partition.group().with_state(|state| state.local_start_offset());
    let (before, found) = (local_start(), moving.find_stored(wanted).await);
    if found.is_err() && local_start() != before {
        // The files may have been deleted and collected during the check.
        return Err(MoveFault::Changed);
    }
    let Some(end) = found? else { return Ok(()) };
    let _nobody_joins = tiering.membership.admitting.lock().await;
    tiering.replicas.check_reach(moving.folder.tier())?;
    tiering.replicas.room.need();
    moving.partition.group().release(|state| state.begin_locally_at(end));
    Ok(())
}

/// What the upkeep of the namespace remembers.
#[derive(Clone, Default)]
struct Upkeep {
    /// [`MetaState::changes`] and the term, when this node last copied the state as the leader.
    copied: Option<(u64, u64)>,
    /// The last file that was checked.
    checked: String,
    due_at: Option<Instant>,
    /// Shared by the loop, which polls it, and the upkeep, which starts it.
    collector: Arc<Mutex<Collector>>,
}

impl Upkeep {
    fn is_due(&self) -> bool {
        self.due_at.is_none_or(|at| at <= Instant::now())
    }
}

/// Moves records to the store as long as the node is open.
pub(super) async fn keep_tiering(tiering: Arc<Tiering>, tier: Arc<Tier>) {
    let mut followed = BTreeMap::<(u32, u32), Followed>::new();
    let (mut upkeep, mut upkeeping, mut has_opened) = (Upkeep::default(), Job::default(), false);
    let mut pruning = Job::<()>::default();
    loop {
        sleep(tier.options().pace).await;
        tiering.replicas.load.begin_turn(tiering.replicas.room.free_bytes());
        let open = tiering.replicas.partitions.all();
        // Only when they are open is it known which records the store must have.
        has_opened = has_opened || tiering.replicas.has_opened(open.len());
        if !has_opened {
            continue;
        }
        tier.set_needed(open.iter().filter_map(|(_, partition)| needed(partition)).collect());
        let mut before = std::mem::take(&mut followed);
        pruning.turn(&tier, PRUNING).await;
        if tiering.replicas.check_reach(&tier).is_ok() {
            pruning.forget(&tier, PRUNING);
            let room_bytes = tiering.replicas.room_in_store();
            for (place, partition) in open {
                let Some(moving) = tiering.replicas.moving(place, &partition, room_bytes) else { continue };
                let names = || (moving.folder.name().to_string(), format!("{} here", moving.folder.name()));
                let one = before
                    .remove(&place)
                    .unwrap_or_else(|| Followed { names: names(), ..Followed::default() });
                followed.entry(place).or_insert(one).turn(&tiering, &tier, moving).await;
            }
        } else if pruning.is_free() {
            pruning.start(prune(
                Arc::clone(&tiering.replicas),
                Arc::clone(&tiering.admin),
                Arc::clone(&tier),
            ));
            pruning.turns_left = PRUNE_EVERY;
        }
        before.into_values().for_each(|gone| gone.forget(&tier));
        let was_failing = upkeeping.pause > 0;
        if let Some(done) = upkeeping.turn(&tier, CLUSTER).await {
            upkeep = done;
            if was_failing {
                lock(&upkeep.collector).note_end_of_outage(&tier);
            }
        }
        let leading = tiering.meta.leading_term().map(|term| (tiering.meta.read(MetaState::changes), term));
        let mut collector = lock(&upkeep.collector);
        collector.poll(&tier);
        if leading.is_none() {
            collector.clear_failures(&tier);
        }
        if collector.is_retry_due() {
            upkeep.due_at = None;
        }
        if upkeeping.is_free()
            && (upkeep.is_due()
                || upkeeping.pause > 0
                || leading.is_some() && (leading != upkeep.copied || collector.is_urgent(&tier)))
        {
            upkeeping.start(keep_up(Arc::clone(&tiering), Arc::clone(&tier), upkeep.clone(), leading));
        }
    }
}

/// Looks whether the store answers, and checks some files. The leader of the meta log also copies its state, and starts garbage collections.
async fn keep_up(
    tiering: Arc<Tiering>,
    tier: Arc<Tier>,
    mut upkeep: Upkeep,
    leading: Option<(u64, u64)>,
) -> Result<Upkeep, MoveFault> {
    let (options, is_wanted) = (tier.options(), tiering.replicas.needs_copy_of_state());
    let has_changed = std::mem::replace(&mut upkeep.copied, leading) != leading;
    let only_collects = !has_changed && !upkeep.is_due() && lock(&upkeep.collector).is_urgent(&tier);
    if !only_collects {
        upkeep.due_at = Some(Instant::now() + options.pace * COPY_EVERY);
        tier.drop_spare_memory();
    }
    let seen = match tiering.replicas.check_reach(&tier) {
        Ok(()) => tier.present().await,
        Err(error) => Err(error),
    };
    // Nobody has asked for a store.
    if !is_wanted && seen.as_ref().map_or(options.is_own, Option::is_none) {
        lock(&upkeep.collector).clear_failures(&tier);
        return Ok(upkeep);
    }
    let view = seen?;
    // Only the node that was rescued or recovered knows that it may take the namespace over.
    if !tiering.membership.identity.former_ids.is_empty() {
        tier.begin().await?;
    }
    if leading.is_some() {
        let collects = lock(&upkeep.collector).is_due(&tier);
        if tier.is_collection_urgent() {
            tiering.replicas.room.need();
        }
        copy_state(&tiering, &tier, has_changed || collects).await?;
        if collects {
            let check = check_nothing_lacks(Arc::clone(&tiering), Arc::clone(&tier));
            lock(&upkeep.collector).start(Arc::clone(&tier), check);
        }
    }
    if let Some(view) = view.filter(|_| !only_collects) {
        check_files(&tiering, &tier, &view, &mut upkeep.checked).await?;
    }
    Ok(upkeep)
}

/// Checks that HEAD names all that partitions have said to be in the store. If a foreign hand has set it back, records look like garbage.
async fn check_nothing_lacks(tiering: Arc<Tiering>, tier: Arc<Tier>) -> Result<(), TierError> {
    // A later version may have had a sound copy.
    let knows_damage =
        |figures: &NodeFigures| figures.store.as_ref().is_some_and(|store| store.damaged_files > 0);
    if let Some(NodeFigures { name, .. }) =
        tiering.admin.cluster_figures().await.nodes.into_iter().find(knows_damage)
    {
        return Err(TierError::Refused(format!(
            "garbage stays in the object store while {name} knows a damaged file there"
        )));
    }
    let is_deleted = |id| tiering.meta.read(|state| state.has_deleted(id));
    let mut said = Vec::new();
    for (name, topic) in tiering.replicas.topics() {
        for number in 0..topic.partitions {
            if is_deleted(topic.id) {
                break;
            }
            let info = match tiering.router.describe(&topic, number).await {
                Ok(info) if info.tiered_offset > info.start_offset => info,
                // Also of a topic that is not tiered: it may have been.
                Err(fault) if !is_deleted(topic.id) => {
                    return Err(TierError::Refused(format!(
                        "garbage stays in the object store while {name}/{number} cannot be asked: {fault}"
                    )));
                }
                _ => continue,
            };
            said.push((tier.folder(&name, topic.id, number), info.tiered_offset));
        }
    }
    let view = tier.begin().await?.view;
    for (folder, tiered) in said {
        let end = folder
            .ends(&view)
            .await?
            .filter(|ends| ends.topic_id == folder.topic_id())
            .map_or(0, |ends| ends.next_offset);
        if end < tiered && !is_deleted(folder.topic_id()) {
            return Err(folder.lacks(end));
        }
    }
    Ok(())
}

/// Publishes the state of the meta log, and removes the files of topics that were deleted if there may be any.
async fn copy_state(tiering: &Tiering, tier: &Arc<Tier>, looks_for_deleted: bool) -> Result<(), MoveFault> {
    let mut publication = tier.begin().await?;
    // Else an older state could replace a newer one.
    tiering.meta.group().confirm_lead().await?;
    let state = tiering.meta.read(MetaState::capture);
    publication
        .put_state(proglog_wire::threads::blocking(move || state.to_parts()).await, now_ms(&tiering.env))
        .await?;
    if looks_for_deleted {
        let view = publication.view.clone();
        for (topic, number, ends) in tier.all_ends(&view, None).await {
            let folder = tier.folder(&topic, 0, number);
            let ends = match ends {
                Err(TierError::Damaged { .. } | TierError::Lacks { .. }) => {
                    folder.ends_by_last_file(&view).await
                }
                ends => ends.map(Some),
            };
            match ends {
                Ok(Some(ends)) if tiering.meta.read(|state| state.has_deleted(ends.topic_id)) => {
                    publication.remove_all(&folder)
                }
                Ok(Some(ends)) if tiering.meta.read(|state| state.may_have_lost(ends.topic_id)) => {
                    // Else a recovery would take it for a topic that is newer than the state.
                    let _next_time = tiering.meta.change(&IdSkip::Topic { id: ends.topic_id }).await;
                }
                Err(error @ TierError::Away { .. }) => return Err(error.into()),
                _ => {}
            }
        }
    }
    if !publication.is_empty() {
        publication.publish().await?;
    }
    Ok(())
}

/// Checks the files that were found damaged, and the next ones after `checked` of the partitions that this node has.
async fn check_files(
    tiering: &Arc<Tiering>,
    tier: &Arc<Tier>,
    view: &View,
    checked: &mut String,
) -> Result<(), MoveFault> {
    let moving_of = |path: &str| {
        let (topic, number) = (topic_of(path)?, path.split('/').nth(1)?.parse().ok()?);
        let place = (tiering.meta.read(|state| state.topic(topic).map(|topic| topic.id))?, number);
        let partition = tiering.replicas.partitions.opened(place.0, place.1).ok()?;
        let moving = tiering.replicas.moving(place, &partition, tiering.replicas.room_in_store())?;
        let base = first_offset_of(path).filter(|_| view.tree().file(path).is_some())?;
        Some((moving, base))
    };
    let later =
        view.tree().files_from(checked).filter(|file| *file.path != **checked && file.path.ends_with(".log"));
    let next: Vec<String> = later.take(CHECKS_MAX).map(|file| file.path.to_string()).collect();
    // After the last file comes the first.
    let is_last_round = next.len() < CHECKS_MAX;
    let (damaged, begun) = (tier.troubles.damaged(), Instant::now());
    for (at, path) in damaged.iter().chain(&next).enumerate() {
        // In a bucket that was copied, each file must be read to be checked. Consumers need the line, too.
        if at > damaged.len() && begun.elapsed() > tier.options().pace * CHECK_TURNS {
            return Ok(());
        }
        if at >= damaged.len() {
            checked.clone_from(path);
        }
        let found = match moving_of(path) {
            Some((moving, base)) => moving.check(view, base).await.err(),
            None => None,
        };
        match found {
            Some(MoveFault::Store(error @ TierError::Away { .. })) => return Err(error.into()),
            Some(MoveFault::Store(ref error @ TierError::Damaged { ref path, .. })) => {
                tier.troubles.note(path, error)
            }
            _ => tier.troubles.end(path),
        }
    }
    if is_last_round {
        checked.clear();
    }
    Ok(())
}
