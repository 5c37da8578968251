//! Stores of `kvs` for the console, which that library cannot serve itself: it knows no network. docs/http.md has the fields.
//!
//! The node lets only its admins in. Stores are read beside their writers, without a lock, and never changed.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use console::Shown;
use futures_util::stream;
use kvs::{Feed, FeedStart, KvReader, end_of_prefix};
use proglog::doors::Signers;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Semaphore;

const KEYS_MAX: usize = 100;
const FEEDS_MAX: usize = 16;
/// What a list shows of a key or a value, and what is shown of one that was opened.
const LISTED_BYTES: usize = 256;
const OPENED_BYTES: usize = 256 << 10;
/// A feed looks for changes this often, shows this many of them, and jumps to the end if it has more than it can read in this time.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const CHANGES_MAX: usize = 50;
const LOOK_TIME: Duration = Duration::from_millis(20);

struct Stores {
    /// Each has its reader once somebody has looked: the first listing sorts all keys.
    by_name: BTreeMap<String, (PathBuf, Mutex<Option<KvReader>>)>,
    /// One thing is read at a time.
    turn: Arc<Semaphore>,
    feeds: Arc<Semaphore>,
    signers: Signers,
}

type Shared = State<Arc<Stores>>;

pub(crate) fn router(stores: BTreeMap<String, PathBuf>, signers: Signers) -> Router {
    let by_name = stores.into_iter().map(|(name, dir)| (name, (dir, Mutex::default()))).collect();
    Router::new()
        .route("/v1/keys", get(names))
        .route("/v1/keys/{name}", get(list))
        .route("/v1/keys/{name}/value", get(value))
        .route("/v1/keys/{name}/changes", get(changes))
        .with_state(Arc::new(Stores {
            by_name,
            turn: Arc::new(Semaphore::new(1)),
            feeds: Arc::new(Semaphore::new(FEEDS_MAX)),
            signers,
        }))
}

struct Failed(StatusCode, String);

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        (self.0, Json(json!({"error": self.1}))).into_response()
    }
}

impl Stores {
    /// Reads a store on another thread.
    async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        read: impl FnOnce(&KvReader) -> kvs::Result<T> + Send + 'static,
    ) -> Result<T, Failed> {
        if !self.by_name.contains_key(name) {
            return Err(Failed(
                StatusCode::NOT_FOUND,
                format!("no store is called {name}; --keys NAME=DIR names one"),
            ));
        }
        let (stores, name, turn) =
            (Arc::clone(self), name.to_string(), Arc::clone(&self.turn).acquire_owned().await);
        let reading = tokio::task::spawn_blocking(move || {
            let (_turn, (dir, kept)) = (turn, &stores.by_name[&name]);
            let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            let reader = kept.take().map_or_else(|| KvReader::open(dir), Ok)?;
            // After an error it is opened again: the store may have been replaced.
            read(&reader).inspect(|_| *kept = Some(reader))
        });
        let read = reading
            .await
            .map_err(|ended| ended.to_string())
            .and_then(|read| read.map_err(|error| error.to_string()));
        read.map_err(|reason| Failed(StatusCode::SERVICE_UNAVAILABLE, reason))
    }
}

async fn names(State(stores): Shared) -> Json<serde_json::Value> {
    let stores =
        stores.by_name.iter().map(|(name, (dir, _))| json!({"name": name, "dir": dir.display().to_string()}));
    Json(json!({"stores": stores.collect::<Vec<_>>()}))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Wanted {
    prefix: String,
    /// Both are the `id` of a key.
    after: Option<String>,
    id: String,
    save: bool,
}

fn key_of(id: &str) -> Result<Vec<u8>, Failed> {
    let wrong = |_| {
        Failed(
            StatusCode::BAD_REQUEST,
            "a key is named by its id: its bytes in base64url, without padding".to_string(),
        )
    };
    BASE64_URL_SAFE_NO_PAD.decode(id).map_err(wrong)
}

#[derive(Serialize)]
struct Pair {
    id: String,
    key: Shown,
    /// `None` for a key that was removed.
    value: Option<Shown>,
}

impl Pair {
    fn of(key: &[u8], value: Option<&[u8]>, most_bytes: usize) -> Pair {
        let shown = |bytes| Shown::of(bytes, most_bytes);
        Pair { id: BASE64_URL_SAFE_NO_PAD.encode(key), key: shown(key), value: value.map(shown) }
    }
}

async fn list(
    State(stores): Shared,
    Path(name): Path<String>,
    Query(wanted): Query<Wanted>,
) -> Result<Response, Failed> {
    let (prefix, after) = (wanted.prefix.into_bytes(), wanted.after.as_deref().map(key_of).transpose()?);
    let upper = end_of_prefix(&prefix).map_or(Bound::Unbounded, Bound::Excluded);
    let lower =
        after.filter(|after| after.starts_with(&prefix)).map_or(Bound::Included(prefix), Bound::Excluded);
    let listed = stores.read(&name, |store| {
        let pairs = store.range::<Vec<u8>>((lower, upper))?.take(KEYS_MAX + 1);
        pairs
            .map(|pair| pair.map(|(key, value)| Pair::of(&key, Some(&value), LISTED_BYTES)))
            .collect::<kvs::Result<Vec<_>>>()
    });
    let mut keys = listed.await?;
    let next = (keys.len() > KEYS_MAX).then(|| keys[KEYS_MAX - 1].id.clone());
    keys.truncate(KEYS_MAX);
    Ok(Json(json!({"keys": keys, "next": next})).into_response())
}

async fn value(
    State(stores): Shared,
    Path(name): Path<String>,
    Query(wanted): Query<Wanted>,
) -> Result<Response, Failed> {
    let key = key_of(&wanted.id)?;
    let (value, key) = stores.read(&name, |store| Ok((store.get_bytes(&key)?, key))).await?;
    let value = value.ok_or_else(|| Failed(StatusCode::NOT_FOUND, format!("{name} has no such key")))?;
    Ok(match wanted.save {
        true => console::download(&String::from_utf8_lossy(&key[..key.len().min(100)]), value.into()),
        false => Json(Pair::of(&key, Some(&value), OPENED_BYTES)).into_response(),
    })
}

#[derive(Default, Serialize)]
struct News {
    changes: Vec<Pair>,
    /// Whether there were more than are shown.
    has_passed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

fn news_of(store: &KvReader, mut feed: Feed, prefix: &[u8]) -> kvs::Result<(News, Feed)> {
    let (mut news, begun) = (News::default(), Instant::now());
    while let Some(change) = feed.next_change()? {
        if change.key.starts_with(prefix) {
            news.changes.push(Pair::of(&change.key, change.value.as_deref(), LISTED_BYTES));
        }
        if news.changes.len() > CHANGES_MAX || begun.elapsed() > LOOK_TIME {
            news.changes.truncate(CHANGES_MAX);
            let end = store.changes(FeedStart::Now)?;
            return Ok((
                News {
                    has_passed: end.position() != feed.position() || news.changes.len() == CHANGES_MAX,
                    ..news
                },
                end,
            ));
        }
    }
    Ok((news, feed))
}

async fn changes(
    State(stores): Shared,
    Path(name): Path<String>,
    Query(wanted): Query<Wanted>,
    request: Request,
) -> Result<Response, Failed> {
    let feed = stores.read(&name, |store| store.changes(FeedStart::Now)).await?;
    let too_many =
        |_| Failed(StatusCode::TOO_MANY_REQUESTS, format!("{FEEDS_MAX} feeds are open: close some pages"));
    let (caller, seat) =
        (request.into_parts().0.extensions, Arc::clone(&stores.feeds).try_acquire_owned().map_err(too_many)?);
    let look = move |feed: Option<Feed>| {
        let _seat = &seat;
        let (stores, name, prefix, caller) =
            (Arc::clone(&stores), name.clone(), wanted.prefix.clone(), caller.clone());
        async move {
            let feed = feed?;
            tokio::time::sleep(LOOK_EVERY).await;
            let next = match stores.read(&name, move |store| news_of(store, feed, prefix.as_bytes())).await {
                Ok((news, feed)) => (news, Some(feed)),
                Err(Failed(_, error)) => (News { error: Some(error), ..News::default() }, None),
            };
            // After the read, which may have found changes that were made after a deny.
            stores.signers.may_stream(&caller).then_some(next)
        }
    };
    Ok(console::events(stream::unfold(Some(feed), look)))
}
