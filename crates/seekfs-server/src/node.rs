//! The files of a node that also serves other things: its store is a folder of its own data.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use axum::routing::get;
use axum::{Json, Router};
use seekfs::store::Directory;
use seekfs::{Limits, Options, SeekFs};
use serde::{Deserialize, Serialize};

use super::{Tokens, router};

/// The folder with the objects, in the directory of the node.
const OBJECTS: &str = "objects";

/// Where the objects of a node are, for programs on its machine.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeStore {
    /// The directory.
    pub directory: PathBuf,
}

/// The routes for the files of the node that has this directory.
///
/// # Errors
/// If the folder for the objects cannot be made.
pub fn node_router(data_dir: &Path) -> io::Result<Router> {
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
    Ok(router(fs, Tokens::new()).route("/store", get(async move || Json(store.clone()))))
}
