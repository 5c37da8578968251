//! What an object of Python holds open.
//!
//! A forked child has a copy of it, with the parent's files, and with locks whose holders are gone. So the child must neither use
//! nor drop it: a drop would close the parent's log.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use lsfs_tools::kinds::{self, Kind, RAFT_LOG};
use lsfs_tools::place;
use pyo3::Python;

use crate::failure::{Closed, Error, ForkedError, Result};

/// What it is called, and what a child can open in its place.
#[derive(Clone, Copy)]
pub(crate) struct Noun(pub(crate) &'static str, pub(crate) &'static str);

pub(crate) struct Handle<T> {
    value: Mutex<Option<T>>,
    is_closed: AtomicBool,
    process: u32,
    noun: Noun,
    path: PathBuf,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps Raft logs and other kinds out of each other's directories. The engine sees the rest by itself, but a Raft log has its
/// files one level deeper.
pub(crate) fn refuse_other(py: Python<'_>, path: &Path, wanted: &Kind) -> Result<()> {
    let checked = py.detach(|| match *wanted == RAFT_LOG || kinds::of(path).ok() == Some(Some(&RAFT_LOG)) {
        true => place::refuse_other(path, wanted),
        false => Ok(()),
    });
    Ok(checked.map_err(|error| Error::new_err(error.to_string()))?)
}

impl<T> Handle<T> {
    pub(crate) fn new(noun: Noun, path: &Path, value: T) -> Handle<T> {
        let (value, process) = (Mutex::new(Some(value)), std::process::id());
        Handle { value, is_closed: AtomicBool::new(false), process, noun, path: path.to_path_buf() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    /// Whether it can be used here.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Acquire) && !self.is_inherited()
    }

    /// Calls `work` alone, on a thread that may wait.
    pub(crate) fn alone<R>(&self, work: impl FnOnce(&mut T) -> Result<R>) -> Result<R> {
        if self.is_inherited() {
            let (Noun(what, instead), process) = (self.noun, self.process);
            let advice = format!("open {instead} here, or start workers with \"spawn\"");
            return Err(ForkedError::new_err(format!(
                "this {what} was opened by process {process}; {advice}"
            ))
            .into());
        }
        let closed = || Closed::new_err(format!("{} is closed", self.path.display()));
        // Asked first: a close holds the lock while it waits for the disk.
        if self.is_closed.load(Ordering::Acquire) {
            return Err(closed().into());
        }
        work(lock(&self.value).as_mut().ok_or_else(closed)?)
    }

    /// What many threads use at once.
    pub(crate) fn get(&self) -> Result<T>
    where
        T: Clone,
    {
        self.alone(|value| Ok(value.clone()))
    }

    /// A second close waits for the first. In a child it does nothing, so that `with` can end there.
    pub(crate) fn close(&self, py: Python<'_>, close: impl FnOnce(T) -> Result<()> + Send) -> Result<()>
    where
        T: Send,
    {
        if self.is_inherited() {
            return Ok(());
        }
        self.is_closed.store(true, Ordering::Release);
        py.detach(|| lock(&self.value).take().map_or(Ok(()), close))
    }
}

impl<T> Drop for Handle<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.get_mut().unwrap_or_else(PoisonError::into_inner).take());
        }
    }
}
