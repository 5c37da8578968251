//! The files of a node that also serves other things: its store is a folder of its own data, or the one that its cluster shares.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::map_request;
use axum::routing::get;
use axum::{Json, Router};
use seekfs::store::{S3Options, S3Url, open_url};
use seekfs::{Limits, Options, SeekFs};
use serde::{Deserialize, Serialize};

use crate::http;
use crate::s3::{self, Buckets, Gate};
use crate::tokens::Tokens;

/// How long HEAD counts as fresh in a store that is not on this machine.
const HEAD_TTL: Duration = Duration::from_secs(1);

/// Where the objects of a node are, for programs on its machine.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct NodeStore {
    /// A directory, or the URL of a bucket.
    pub(crate) url: String,
}

/// The doors to the files in the store of a node: routes, which the node must guard, and the S3 door for all other paths.
///
/// # Errors
/// If that is no store.
pub fn doors(url: &str, gate: Arc<dyn Gate>) -> io::Result<(Router, Router)> {
    doors_and_cache(url, gate).map(|(routes, buckets, _)| (routes, buckets))
}

/// As [`doors`], with the cache that they read through.
///
/// # Errors
/// If that is no store.
#[doc(hidden)]
pub fn doors_and_cache(url: &str, gate: Arc<dyn Gate>) -> io::Result<(Router, Router, SeekFs)> {
    let memory_bytes = lsfs_terminal::memory::default_bytes(64 << 20, lsfs::io::memory_bytes());
    let usual = Options { memory_bytes, head_ttl: HEAD_TTL, ..Options::default() };
    // What is asked of a disk has no price, and HEAD is never out of date. The system keeps most of it in memory already.
    let of_disk = Options {
        head_ttl: Duration::ZERO,
        limits: Limits { requests: u32::MAX, ..usual.limits },
        ..usual.clone()
    };
    let fs = SeekFs::new(
        open_url(url, None).map_err(io::Error::other)?,
        if url.contains("://") { &usual } else { &of_disk },
    );
    let mut buckets = S3Options::from_env();
    buckets.endpoint = S3Url::parse(url).and_then(|url| url.endpoint).or(buckets.endpoint);
    let fs = fs.with_buckets(&buckets);
    let hiding = Arc::clone(&gate);
    fs.hide(move |namespace, tree| hiding.hides(namespace, tree));
    let listening = Arc::clone(&gate);
    fs.on_damage(move |path| listening.note_damage(path));
    let (store, of_routes) = (NodeStore { url: url.to_string() }, Arc::clone(&gate));
    let with_paths = move |mut request: Request| {
        let paths = of_routes.paths(request.extensions(), None);
        request.extensions_mut().insert(paths);
        std::future::ready(request)
    };
    let showing = Arc::clone(&gate);
    let files = http::files_router(
        fs.clone(),
        Arc::new(move |request, name| showing.shows(request.extensions(), None, name)),
    );
    let routes =
        http::router(fs.clone(), Tokens::default()).merge(files).route_layer(map_request(with_paths));
    let routes = routes.route("/store", get(async move || Json(store.clone())));
    let buckets =
        Buckets { fs: fs.clone(), objects: BTreeMap::new(), is_writable: false, of_namespaces: None };
    Ok((routes, s3::router(buckets, gate), fs))
}
