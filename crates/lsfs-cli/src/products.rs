//! The commands that this file also is: by the name of a link to it, or by its first argument.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

#[derive(Debug)]
pub(crate) struct Product {
    pub(crate) name: &'static str,
    /// It tells these apart itself.
    other_names: &'static [&'static str],
    pub(crate) command: fn() -> clap::Command,
    /// The first argument is its name.
    pub(crate) run: fn(Vec<OsString>) -> ExitCode,
}

pub(crate) static PRODUCTS: [Product; 3] = [
    Product { name: "kvs", other_names: &[], command: kvs::cli::command, run: kvs::cli::run },
    Product { name: "proglog", other_names: &[], command: proglog::cli::command, run: proglog::cli::run },
    Product {
        name: "seekfs",
        other_names: &["seekfs-ctl", "seekfs-daemon", "mount.seekfs"],
        command: seekfs_server::cli::command,
        run: seekfs_server::cli::run,
    },
];

impl Product {
    pub(crate) fn named(name: &(impl AsRef<OsStr> + ?Sized)) -> Option<&'static Product> {
        PRODUCTS.iter().find(|product| name.as_ref() == product.name)
    }

    /// By any other name, such as that of a download, the file is `lsfs`.
    pub(crate) fn started_as(path: &OsString) -> Option<&'static Product> {
        let name = Path::new(path).file_name()?.to_str()?;
        PRODUCTS.iter().find(|product| product.name == name || product.other_names.contains(&name))
    }
}
