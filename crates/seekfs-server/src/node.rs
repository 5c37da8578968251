//! The files of a node that also serves other things: its store is a folder of its own data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use axum::routing::get;
use axum::{Json, Router};
use seekfs::store::Directory;
use seekfs::{Limits, Options, SeekFs};
use serde::{Deserialize, Serialize};

use crate::http;
use crate::s3::{self, Buckets, Gate};
use crate::tokens::Tokens;

/// The folder with the objects, in the directory of the node.
const OBJECTS: &str = "objects";

/// Where the objects of a node are, for programs on its machine.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeStore {
    /// The directory.
    pub directory: PathBuf,
}

/// The doors to the files of the node that has this directory: routes, which the node must guard, and the S3 door for all other paths.
///
/// # Errors
/// If the folder for the objects cannot be made.
pub fn doors(data_dir: &Path, gate: Arc<dyn Gate>) -> io::Result<(Router, Router)> {
    let directory = std::path::absolute(data_dir.join(OBJECTS))?;
    fs::create_dir_all(&directory)?;
    // What is asked of this disk has no price, and HEAD is never out of date. The system keeps most of it in memory already.
    let options = Options {
        memory_bytes: 64 << 20,
        head_ttl: Duration::ZERO,
        limits: Limits { requests: u32::MAX, ..Limits::default() },
        ..Options::default()
    };
    let fs = SeekFs::new(Arc::new(Directory::new(&directory)), &options);
    let store = NodeStore { directory };
    let routes =
        http::router(fs.clone(), Tokens::default()).route("/store", get(async move || Json(store.clone())));
    let buckets = Buckets { fs, objects: BTreeMap::new(), is_writable: false, of_namespaces: None };
    Ok((routes, s3::router(buckets, gate)))
}
