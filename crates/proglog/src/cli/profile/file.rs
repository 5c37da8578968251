//! The file of connection profiles.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use lsfs_terminal::text::{FILE_MAX, read_file};
use serde::{Deserialize, Serialize};

use crate::cli::connection::{Connection, servers};
use crate::cli::exit::WrongUsage;

const NAME_BYTES_MAX: usize = 64;

/// A user's profiles.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::cli) struct Profiles {
    /// The profile of commands that name neither a profile nor a server.
    pub(in crate::cli) current: Option<String>,
    #[serde(default)]
    pub(super) profiles: BTreeMap<String, Connection>,
}

/// Accepts the names that need no quotes in a shell.
pub(super) fn name(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    match is_plain && (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.starts_with('-') {
        true => Ok(text.to_string()),
        false => Err(format!(
            "expected 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', without a leading '-'"
        )),
    }
}

fn directory() -> Option<PathBuf> {
    let absolute = |value: OsString| Some(PathBuf::from(value)).filter(|dir| dir.is_absolute());
    let in_home = || Some(std::env::var_os("HOME").and_then(absolute)?.join(".config"));
    Some(std::env::var_os("XDG_CONFIG_HOME").and_then(absolute).or_else(in_home)?.join("lsfs"))
}

fn path_in(directory: &Path) -> PathBuf {
    directory.join("profiles.toml")
}

impl Profiles {
    /// Reads the user's profiles. A user who has no file, or cannot enter its directory, has none.
    pub(in crate::cli) fn read() -> anyhow::Result<Profiles> {
        let Some(directory) = directory() else { return Ok(Profiles::default()) };
        let path = path_in(&directory);
        let Ok(metadata) = path.metadata() else { return Ok(Profiles::default()) };
        ensure!(
            metadata.mode() & 0o022 == 0,
            WrongUsage(format!(
                "other users can change {0}, and so send your credentials to another server; run: chmod 600 {0}",
                path.display()
            ))
        );
        let parsed = Profiles::parse(&read_file(&path, FILE_MAX)?, &directory);
        Ok(parsed.map_err(|reason| WrongUsage(format!("{}: {reason}", path.display())))?)
    }

    /// Relative paths begin in `directory`.
    fn parse(text: &str, directory: &Path) -> Result<Profiles, String> {
        let mut parsed: Profiles = toml::from_str(text).map_err(|error| {
            // The line itself is not shown: somebody may have put a secret there.
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {}: {}", before.matches('\n').count() + 1, error.message().trim_end())
        })?;
        for (named, profile) in &mut parsed.profiles {
            let wrong = |reason: &str| format!("profile {named:?}: {reason}");
            name(named).map_err(|reason| wrong(&reason))?;
            let server = profile.server.as_deref().ok_or_else(|| wrong("server is missing"))?;
            profile.server = Some(servers(server).map_err(wrong)?);
            profile.files_mut().for_each(|path| *path = directory.join(&*path));
        }
        Ok(parsed)
    }

    pub(in crate::cli) fn get(&self, name: &str) -> Result<&Connection, String> {
        let missing = || format!("there is no profile {name:?}; `lsfs profile list` shows the profiles");
        self.profiles.get(name).ok_or_else(missing)
    }

    /// Changes the file atomically. Only its owner can read it.
    pub(super) fn update(change: impl FnOnce(&mut Profiles) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let directory = directory().context("profiles need a home directory: set HOME or XDG_CONFIG_HOME")?;
        let path = path_in(&directory);
        let failed = || format!("could not write {}", path.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).with_context(failed)?;
        let lock = File::open(&directory).with_context(failed)?;
        lock.lock().with_context(failed)?;
        let mut profiles = Profiles::read()?;
        change(&mut profiles)?;
        // The file may be a link into a repository of dotfiles.
        let target = path.canonicalize().unwrap_or_else(|_| path.clone());
        replace(&target, &toml::to_string(&profiles)?).with_context(failed)
    }
}

fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let new = path.with_extension("toml.new");
    let _absent = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "current = \"a\"\n[profiles.a]\nserver = \"x,y:1,\"\ntoken-file = \"a.token\"\n";

    #[test]
    fn a_profile_is_completed_or_refused_without_showing_a_secret() {
        let parse = |text: &str| Profiles::parse(text, Path::new("/config"));
        let profile = parse(EXAMPLE).unwrap().get("a").unwrap().clone();
        assert_eq!(profile.server.as_deref(), Some("x:8400,y:1"));
        assert_eq!(profile.token_file, Some("/config/a.token".into()));
        for (more, reason) in [
            ("password = \"hunter2\"", "line 5: unknown field `password`"),
            ("user = hunter2", "line 5"),
            ("[profiles.b]", "server is missing"),
            ("[profiles.\"a b\"]", "letters"),
        ] {
            let error = parse(&format!("{EXAMPLE}{more}")).unwrap_err();
            assert!(error.contains(reason) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn fuzz_profiles() {
        lsfs_proof::fuzz_target(&[EXAMPLE], |input| {
            let Ok(parsed) = Profiles::parse(&String::from_utf8_lossy(input), Path::new("/")) else { return };
            let again = Profiles::parse(&toml::to_string(&parsed).unwrap(), Path::new("/")).unwrap();
            assert!(again.current == parsed.current && again.profiles.keys().eq(parsed.profiles.keys()));
        });
    }
}
