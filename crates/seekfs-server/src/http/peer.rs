//! What other caches ask: peers, and processes on this machine that found the disk cache taken.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Router, middleware};
use seekfs::layout::Version;
use seekfs::{Error, Objects, OpenFile, PEER_NAME_HEADER, SeekFs};
use serde::Deserialize;

use super::{Failed, with_tokens};
use crate::body::{body_of, body_of_object};
use crate::paths::Paths;
use crate::tokens::Tokens;

struct Caches {
    fs: SeekFs,
    objects: BTreeMap<String, Objects>,
}

#[derive(Debug, Deserialize)]
struct Wanted {
    /// A namespace, or without a version a bucket.
    ns: String,
    v: Option<u64>,
    path: String,
    hash: String,
    start: u64,
    end: u64,
    /// What the peer takes this server for. Without it, the caller is no peer, and peers may be asked.
    name: Option<u64>,
}

/// The routes.
pub fn peer_router(fs: SeekFs, objects: BTreeMap<String, Objects>, tokens: Tokens) -> Router {
    let name = fs.peer_name().to_string();
    let tell_name = move |response: Response| {
        let name = name.clone();
        async move { ([(PEER_NAME_HEADER, name)], response) }
    };
    let routes = Router::new().route("/peer/bytes", get(bytes)).route("/peer/checksums", get(checksums));
    let routes = with_tokens(routes.with_state(Arc::new(Caches { fs, objects })), tokens);
    routes.route("/peer/name", get(async || ())).route_layer(middleware::map_response(tell_name))
}

impl Caches {
    async fn file(&self, wanted: &Wanted) -> Result<OpenFile, Failed> {
        let Wanted { ns, path, hash, .. } = wanted;
        // Two that take each other for somebody else could wait for each other.
        if wanted.name.is_some_and(|name| name != self.fs.peer_name()) {
            return Err(Failed(StatusCode::MISDIRECTED_REQUEST, "this server has another name".to_string()));
        }
        let file = match (wanted.v, self.objects.get(ns)) {
            (Some(version), _) => self.fs.view(ns, Some(Version(version))).await?.file(path)?,
            (None, Some(objects)) => {
                if objects.object(path).await?.file.about().hash.to_string() != *hash {
                    objects.forget(path);
                }
                objects.object(path).await?.file.clone()
            }
            (None, None) => return Err(Error::NotFound(format!("bucket {ns} in api.objects")).into()),
        };
        if file.about().hash.to_string() != *hash {
            return Err(Failed(StatusCode::CONFLICT, format!("{path} has another content here")));
        }
        Ok(if wanted.name.is_some() { file.for_peer() } else { file })
    }
}

async fn bytes(
    State(caches): State<Arc<Caches>>,
    wanted: Result<Query<Wanted>, QueryRejection>,
) -> Result<Body, Failed> {
    let Query(wanted) = wanted?;
    let (file, range) = (caches.file(&wanted).await?, wanted.start..wanted.end);
    let paths = Paths::default();
    Ok(match caches.objects.get(&wanted.ns).filter(|_| wanted.v.is_none()) {
        Some(objects) => body_of_object(&paths, &wanted.ns, objects, &file, range).await?,
        None => body_of(&paths, &wanted.ns, &file, range).await?,
    })
}

async fn checksums(
    State(caches): State<Arc<Caches>>,
    wanted: Result<Query<Wanted>, QueryRejection>,
) -> Result<Response, Failed> {
    let Query(wanted) = wanted?;
    Ok(caches.file(&wanted).await?.checksums(wanted.start..wanted.end).await?.into_response())
}
