//! What is to be published: all that is not excluded, or nothing.

use std::fmt::{Debug, Display};

use anyhow::ensure;
use glob::{MatchOptions, Pattern};
use lsfs_terminal::summary::counted;
use seekfs::layout::{self, NameFault};

use crate::cli::exit::WrongUsage;

/// So many paths that cannot be published are named.
const NAMED_MAX: usize = 10;
/// The longest manifest, and the least that a file takes in it beside its path. This says early what would fail at the end.
const MANIFEST_BYTES_MAX: usize = 256 << 20;
const ENTRY_BYTES_MIN: usize = 320;

/// A pattern of `--exclude`, as in `.gitignore`.
#[derive(Clone, Debug)]
pub(super) struct Exclusion {
    pattern: Pattern,
    /// Whether it is for the whole path, and not for a name at any depth.
    is_anchored: bool,
    is_for_folders: bool,
}

impl Exclusion {
    pub(super) fn parse(text: &str) -> anyhow::Result<Exclusion> {
        ensure!(
            !text.starts_with('!'),
            "a pattern cannot bring files back; for a name that begins with !, write **/{text}"
        );
        let bare = text.trim_end_matches('/');
        let pattern = Pattern::new(bare.trim_start_matches("./").trim_start_matches('/'))?;
        Ok(Exclusion { pattern, is_anchored: bare.contains('/'), is_for_folders: bare != text })
    }

    fn matches(&self, path: &str, is_folder: bool) -> bool {
        let compared = if self.is_anchored { path } else { path.rsplit('/').next().unwrap_or(path) };
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        (is_folder || !self.is_for_folders) && self.pattern.matches_with(compared, options)
    }
}

/// A folder by its path in the source, with a slash at the end.
pub(super) struct SelectedFolder {
    pub(super) path: String,
    pub(super) mode: u32,
    pub(super) is_empty: bool,
}

/// The files of a source by their paths in it, each with what it takes to read it.
pub(super) struct Selection<'a, T> {
    /// The folder of the namespace that they go to.
    pub(super) to: &'a str,
    exclusions: &'a [Exclusion],
    pub(super) files: Vec<(Box<str>, T)>,
    pub(super) folders: Vec<SelectedFolder>,
    manifest_bytes: usize,
    refused: u64,
    reasons: Vec<String>,
}

impl<'a, T> Selection<'a, T> {
    pub(super) fn new(to: &'a str, exclusions: &'a [Exclusion]) -> Selection<'a, T> {
        Selection {
            to,
            exclusions,
            files: Vec::new(),
            folders: Vec::new(),
            manifest_bytes: 0,
            refused: 0,
            reasons: Vec::new(),
        }
    }

    pub(super) fn excludes(&self, path: &str, is_folder: bool) -> bool {
        self.exclusions.iter().any(|exclusion| exclusion.matches(path, is_folder))
    }

    pub(super) fn refuse(&mut self, path: impl Debug, reason: impl Display) {
        self.refused += 1;
        if self.reasons.len() < NAMED_MAX {
            self.reasons.push(format!("{path:?}: {reason}"));
        }
    }

    /// Whether a version can have a file or folder with this path. If not, it is refused.
    pub(super) fn admits(&mut self, path: &str) -> anyhow::Result<bool> {
        let whole = format!("{}{path}", self.to);
        // By this file the namespace of a cluster is known, and no command would change it again.
        if whole == layout::CLUSTER_ID {
            return Err(WrongUsage(format!("only a cluster publishes {whole}; leave that file out")).into());
        }
        self.manifest_bytes += ENTRY_BYTES_MIN + whole.len();
        ensure!(
            self.manifest_bytes <= MANIFEST_BYTES_MAX,
            "there are more files than the half a million or so that a version holds; publish parts as namespaces of their own, or \
             use --exclude. A bucket of any size can be mounted as it is"
        );
        let checked = layout::check_path(&whole);
        if let Err(NameFault::Path { reason, .. }) = checked {
            self.refuse(path, reason);
        }
        Ok(checked.is_ok())
    }

    /// Fails if anything was refused, or nothing is left.
    pub(super) fn finish(mut self, source: impl Display) -> anyhow::Result<Self> {
        ensure!(
            self.refused == 0,
            "nothing was published, because of {} in {source}: {}{}. Use --exclude PATTERN to leave a path out",
            counted(self.refused, "path"),
            self.reasons.join("; "),
            if self.refused > NAMED_MAX as u64 { "; and more" } else { "" }
        );
        if self.files.is_empty() {
            return Err(WrongUsage(format!(
                "there are no files in {source}; if the whole namespace is meant to go, use `lsfs seekfs delete`"
            ))
            .into());
        }
        self.files.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_as_in_gitignore() {
        let paths = [("a.tmp", false), ("b", true), ("b/a.tmp", false), ("b/b", false), ("b/c/.tmp", false)];
        assert!(Exclusion::parse("!kept").is_err());
        for (pattern, expected) in [
            ("*.tmp", "a.tmp b/a.tmp b/c/.tmp"),
            ("/*.tmp", "a.tmp"),
            ("./b", "b"),
            ("b", "b b/b"),
            ("b/", "b"),
            ("b/*.tmp", "b/a.tmp"),
            ("b/**/*.tmp", "b/a.tmp b/c/.tmp"),
        ] {
            let exclusion = Exclusion::parse(pattern).unwrap();
            let matched = paths.iter().filter(|(path, is_folder)| exclusion.matches(path, *is_folder));
            assert_eq!(Vec::from_iter(matched.map(|(path, _)| *path)).join(" "), expected, "{pattern}");
        }
    }

    #[test]
    fn fuzz_exclusions() {
        lsfs_proof::fuzz_target(&["*.tmp", "./b/", "/b/**/[!x-z].t?p"], |input| {
            let text: &str = &String::from_utf8_lossy(input);
            let Ok(exclusion) = Exclusion::parse(text) else { return };
            let folders_only = Exclusion::parse(&format!("{text}/")).unwrap();
            for path in ["a.tmp", "b", "b/c/é.tmp"] {
                let matches = exclusion.matches(path, true);
                assert_eq!(exclusion.matches(path, false), matches && !text.ends_with('/'));
                assert_eq!(folders_only.matches(path, true), matches);
                if !text.contains('/') {
                    assert_eq!(exclusion.matches(&format!("d/{path}"), true), matches);
                }
            }
        });
    }
}
