//! Starts, watches and stops the observers of a node.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proglog_kafka::client::Start;
use proglog_node::api::{ObserverInfo, ObserverState};
use proglog_node::node::{Node, PartitionFault, stored_restores};
use proglog_wire::threads::blocking;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::cursor::{Cursor, ObserverError};
use super::life::{LogObserver, Make, live};
use super::progress::{ObserverOptions, Post, STOP_TIME};
use super::saved::Saved;
use super::source;

/// The pause before a new life doubles with each failure in a row.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A thread that hangs cannot be ended. So many may hang for one observer, and then no other is started.
const THREADS_MAX: usize = 4;
/// Without the ends of a topic after this time, the lag is not known.
const LAG_TIME: Duration = Duration::from_secs(1);
const NAME_BYTES_MAX: usize = 100;

/// Why the publisher does not do something.
#[derive(Debug, thiserror::Error)]
pub enum PublisherError {
    /// Names are those of directories, and parts of paths.
    #[error("{0:?} is no name: use up to {NAME_BYTES_MAX} letters, digits, '_' and '-'")]
    Name(String),
    /// The name is taken.
    #[error("there is an observer {0} already")]
    Exists(String),
    /// No observer has the name.
    #[error("this node has no observer {0}")]
    NoObserver(String),
    /// The topic or the disk does not allow it now.
    #[error("observer {name}: {reason}")]
    Unavailable {
        /// The observer.
        name: String,
        /// What has failed.
        reason: String,
    },
}

/// The observers of a node. Give it to [`ServerOptions`](crate::doors::ServerOptions), and stop it before the node.
pub struct LogEventPublisher {
    node: Arc<Node>,
    observers: Mutex<BTreeMap<String, Arc<Observer>>>,
}

impl fmt::Debug for LogEventPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.observers().keys()).finish()
    }
}

struct Observer {
    post: Arc<Post>,
    make: Arc<Make>,
    threads: Arc<Semaphore>,
    /// `None` once it is stopped for good. It is locked while that changes.
    watcher: tokio::sync::Mutex<Option<Watcher>>,
}

/// The task that gives an observer one life after the other.
struct Watcher {
    post: Arc<Post>,
    stop: Arc<Stop>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Stop {
    asked: Arc<OnceLock<Instant>>,
    /// Ends a pause.
    wake: Notify,
}

impl LogEventPublisher {
    /// One without observers.
    pub fn new(node: Arc<Node>) -> Arc<LogEventPublisher> {
        Arc::new(LogEventPublisher { node, observers: Mutex::default() })
    }

    #[doc(hidden)]
    pub fn check_name(name: &str) -> Result<(), PublisherError> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        match is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
            true => Ok(()),
            false => Err(PublisherError::Name(name.to_string())),
        }
    }

    fn observers(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Observer>>> {
        self.observers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn all(&self) -> Vec<Arc<Observer>> {
        self.observers().values().cloned().collect()
    }

    fn named(&self, name: &str) -> Result<Arc<Observer>, PublisherError> {
        self.observers().get(name).cloned().ok_or_else(|| PublisherError::NoObserver(name.to_string()))
    }

    /// Starts an observer. It goes on where one of this name and topic has stopped. `make` is given the last state, for each life.
    ///
    /// # Errors
    /// If the name is none, or is taken.
    pub fn add<O: LogObserver + 'static>(
        &self,
        name: &str,
        options: ObserverOptions,
        make: impl Fn(&[u8]) -> Result<O, ObserverError> + Send + Sync + 'static,
    ) -> Result<(), PublisherError> {
        LogEventPublisher::check_name(name)?;
        let mut observers = self.observers();
        if observers.contains_key(name) {
            return Err(PublisherError::Exists(name.to_string()));
        }
        let mut observer = Observer {
            post: Arc::new(Post::new(Arc::clone(&self.node), name.to_string(), options)),
            make: Arc::new(move |state| Ok(Box::new(make(state)?))),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            watcher: tokio::sync::Mutex::default(),
        };
        observer.watcher = Some(observer.start()).into();
        observers.insert(name.to_string(), Arc::new(observer));
        Ok(())
    }

    /// Stops an observer, and deletes its cursor and its state.
    ///
    /// # Errors
    /// If there is none, or its files cannot be removed.
    pub async fn remove(self: &Arc<Self>, name: &str) -> Result<(), PublisherError> {
        let (publisher, observer) = (Arc::clone(self), self.named(name)?);
        self.to_its_end(name, async move {
            let mut watcher = observer.watcher.lock().await;
            watcher.take().ok_or("it was stopped")?.stop().await;
            let (dir, disk) = (observer.post.dir(), Arc::clone(&publisher.node.env().disk));
            let removed =
                blocking(move || if disk.exists(&dir) { disk.remove_dir_all(&dir) } else { Ok(()) }).await;
            publisher.observers().remove(&observer.post.name);
            Ok(removed?)
        })
        .await
    }

    /// Lets an observer go on elsewhere, earlier or later, and without its state.
    ///
    /// # Errors
    /// If there is none, or the leaders of its topic do not answer.
    pub async fn replay(&self, name: &str, from: Start) -> Result<(), PublisherError> {
        let (node, observer) = (Arc::clone(&self.node), self.named(name)?);
        self.to_its_end(name, async move {
            let (post, mut watcher) = (Arc::clone(&observer.post), observer.watcher.lock().await);
            let name = post.options.topic.clone();
            let topic = source::find(&node, &name)?.ok_or_else(|| PartitionFault::NoTopic(name.clone()))?;
            let (cluster_id, topic_id) = (node.identity().cluster_id.clone(), Some(topic.id));
            let offsets = source::offsets_of(node, topic, from).await?;
            watcher.take().ok_or("it was stopped")?.stop().await;
            let saved = blocking(move || -> Result<(), ObserverError> {
                let life = post.next_life();
                let former = post
                    .load(life)
                    .map_or_else(|_| Saved { topic: name, ..Saved::default() }, |(saved, _)| saved);
                let restores = stored_restores(post.node.env(), post.node.dir())?.into_iter().collect();
                let cursor = Cursor { cluster_id, topic_id, offsets, restores, ..Cursor::default() };
                let saved = former.replayed(cursor, post.node.now_ms());
                post.save(life, &saved, &[])?;
                let mut seen = post.seen();
                (seen.saved, seen.report, seen.series, seen.failure) =
                    (saved, serde_json::Value::Null, Vec::new(), None);
                Ok(())
            })
            .await;
            *watcher = Some(observer.start());
            saved
        })
        .await
    }

    /// Does all of a change, also if its caller goes away.
    async fn to_its_end(
        &self,
        name: &str,
        change: impl Future<Output = Result<(), ObserverError>> + Send + 'static,
    ) -> Result<(), PublisherError> {
        let changed =
            self.node.threads().next().spawn(change).await.unwrap_or_else(|error| Err(error.into()));
        changed.map_err(|error| PublisherError::Unavailable {
            name: name.to_string(),
            reason: error.to_string(),
        })
    }

    /// Stops all observers. Each has some seconds to save its cursor.
    pub async fn stop(&self) {
        let stopping = self.all().into_iter().map(|observer| async move {
            if let Some(watcher) = observer.watcher.lock().await.take() {
                watcher.stop().await;
            }
        });
        join_all(stopping).await;
    }

    /// How an observer is, as of its last save, with its report.
    ///
    /// # Errors
    /// If there is none.
    pub async fn describe(&self, name: &str) -> Result<ObserverInfo, PublisherError> {
        let post = Arc::clone(&self.named(name)?.post);
        let info = with_lag(&post).await;
        Ok(ObserverInfo { report: post.seen().report.clone(), ..info })
    }

    /// How all observers are, without their reports.
    pub async fn list(&self) -> Vec<ObserverInfo> {
        join_all(self.all().iter().map(|observer| with_lag(&observer.post))).await
    }

    /// The names of those that fail.
    pub(crate) fn failing(&self) -> Vec<String> {
        let infos = self.all().into_iter().map(|observer| observer.post.info());
        infos.filter(|info| info.state == ObserverState::Failing).map(|info| info.name).collect()
    }

    /// The counters of each observer.
    pub(crate) fn series(&self) -> Vec<(String, Vec<(String, u64)>)> {
        self.all()
            .iter()
            .map(|observer| (observer.post.name.clone(), observer.post.seen().series.clone()))
            .collect()
    }
}

async fn with_lag(post: &Post) -> ObserverInfo {
    let mut info = post.info();
    let topic_id = post.seen().saved.cursor.topic_id;
    if let Ok(Some(topic)) = source::find(&post.node, &info.topic) {
        let offsets = if topic_id == Some(topic.id) { &info.offsets[..] } else { &[] };
        let ends = timeout(LAG_TIME, source::ends(Arc::clone(&post.node), topic.id, topic.partitions)).await;
        let lag_of = |(partition, ends): (usize, source::Ends)| {
            let (start, end) = ends.ok()?;
            Some((end - offsets.get(partition).map_or(start, |offset| start.max(*offset))).max(0) as u64)
        };
        info.lag = ends.ok().and_then(|ends| ends.into_iter().enumerate().map(lag_of).sum());
    }
    info
}

impl Observer {
    fn start(&self) -> Watcher {
        let (post, stop) = (Arc::clone(&self.post), Arc::<Stop>::default());
        let watching =
            watch(Arc::clone(&post), Arc::clone(&self.make), Arc::clone(&self.threads), Arc::clone(&stop));
        let task = post.node.threads().next().spawn(watching);
        Watcher { post, stop, task }
    }
}

impl Watcher {
    async fn stop(mut self) {
        self.stop.asked.get_or_init(Instant::now);
        self.stop.wake.notify_one();
        if timeout(STOP_TIME, &mut self.task).await.is_err() {
            tracing::warn!(
                observer = self.post.name,
                "an observer does not stop; its last saved cursor counts"
            );
        }
        let post = Arc::clone(&self.post);
        drop(self);
        blocking(move || post.close_file()).await;
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
        self.post.next_life();
    }
}

async fn watch(post: Arc<Post>, make: Arc<Make>, threads: Arc<Semaphore>, stop: Arc<Stop>) {
    let mut pause = PAUSE_MIN;
    while stop.asked.get().is_none() {
        let lived = match Arc::clone(&threads).try_acquire_owned() {
            Ok(thread) => one_life(&post, Arc::clone(&make), thread, Arc::clone(&stop)).await,
            Err(_) => Err(format!("{THREADS_MAX} of its threads hang; it goes on when one of them returns")),
        };
        let Err(reason) = lived else { return };
        if stop.asked.get().is_some() {
            tracing::warn!(observer = post.name, reason, "an observer has failed while it was stopping");
            return;
        }
        post.next_life();
        let before = {
            let mut seen = post.seen();
            seen.restarts += 1;
            seen.failure.replace(reason.clone())
        };
        pause = if before.is_some() { PAUSE_MAX.min(pause * 2) } else { PAUSE_MIN };
        if before.as_ref() != Some(&reason) {
            tracing::warn!(observer = post.name, reason, "an observer has failed, and is started again");
        }
        let _woken = timeout(pause, stop.wake.notified()).await;
    }
}

/// Returns when a life has stopped, has failed, or has not got on for too long.
async fn one_life(
    post: &Arc<Post>,
    make: Arc<Make>,
    thread: OwnedSemaphorePermit,
    stop: Arc<Stop>,
) -> Result<(), String> {
    let ((sender, mut ended), life, its_post) = (oneshot::channel(), post.next_life(), Arc::clone(post));
    let run = move || {
        let lived = catch_unwind(AssertUnwindSafe(|| {
            live(its_post, life, &*make, Arc::clone(&stop.asked)).map_err(|error| error.to_string())
        }));
        drop(thread);
        let _given_up = sender.send(lived.unwrap_or_else(|panic| {
            let text =
                panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            Err(format!("it has panicked: {}", text.unwrap_or("without a message")))
        }));
    };
    let spawned = std::thread::Builder::new().name(format!("observer-{}", post.name)).spawn(run);
    spawned.map_err(|error| format!("it gets no thread: {error}"))?;
    // It steps only so often while it waits for its node.
    let patience = post.options.patience.max(PAUSE_MIN * 4);
    let (mut steps, mut still) = (post.steps.load(Ordering::Relaxed), 0);
    while still < 4 {
        tokio::select! {
            lived = &mut ended => return lived.unwrap_or_else(|_| Err("its thread has ended".to_string())),
            () = sleep(patience / 4) => {}
        }
        let now = post.steps.load(Ordering::Relaxed);
        (steps, still) = (now, if now == steps { still + 1 } else { 0 });
    }
    Err(format!("one of its calls has taken more than {patience:?}"))
}
