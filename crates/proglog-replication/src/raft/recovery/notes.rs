//! What a node notes about its logs, as JSON in final data.

use std::path::{Path, PathBuf};

use lsfs::{Env, FinalData, FinalDataOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) struct Notes {
    env: Env,
    dir: PathBuf,
    /// `None` before the first write, and after one has failed.
    file: Option<FinalData>,
}

impl Notes {
    /// Reads what was noted. Damaged notes are dropped, because they must not keep a node from its records.
    pub(crate) fn open<T: DeserializeOwned + Default>(env: &Env, dir: PathBuf) -> lsfs::Result<(Notes, T)> {
        let mut notes = Notes { env: env.clone(), dir, file: None };
        let saved = match env.disk.exists(&notes.dir).then(|| notes.take_file()).transpose() {
            Err(error) if error.is_corruption() || error.is_foreign() => {
                tracing::error!(%error, "notes about the logs are damaged, and begin anew");
                let dir = &notes.dir;
                env.disk.remove_dir_all(dir).map_err(|source| lsfs::Error::io("remove", dir, source))?;
                None
            }
            file => file?.and_then(|file| notes.file.insert(file).get()),
        };
        let read = saved.map(|saved| serde_json::from_slice(&saved.bytes)).transpose();
        let read = read.map_err(|error| lsfs::Error::io("understand", &notes.dir, error.into()))?;
        Ok((notes, read.unwrap_or_default()))
    }

    /// Reads what was noted, if that is possible. Takes no lock, and changes nothing.
    pub(crate) fn peek<T: DeserializeOwned>(env: &Env, dir: &Path) -> Option<T> {
        serde_json::from_slice(&FinalData::read_in(env.clone(), dir).ok()??.bytes).ok()
    }

    fn take_file(&mut self) -> lsfs::Result<FinalData> {
        let open = || FinalData::open_in(self.env.clone(), &self.dir, FinalDataOptions::default());
        self.file.take().map_or_else(open, Ok)
    }

    /// Durable on return.
    pub(crate) fn save(&mut self, notes: &impl Serialize) -> lsfs::Result<()> {
        let file = self.take_file()?;
        file.set(&serde_json::to_vec(notes).expect("it has only text and numbers"))?;
        self.file = Some(file);
        Ok(())
    }

    pub(crate) fn close(&mut self) -> lsfs::Result<()> {
        self.file.take().map_or(Ok(()), FinalData::close)
    }
}
