//! `seekfs diff`: what two versions have different.

use std::collections::BTreeSet;
use std::fmt::Write;

use lsfs_terminal::output;
use seekfs::manifest::{File, Tree};

use super::NamespaceArg;
use super::exit::No;
use super::settings::Settings;
use super::view;

/// Show what changed between two versions
///
/// + marks an added path, - a deleted path, and ~ changed contents or permissions. The exit code is 1 if there is a difference.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs diff --ns training v-3 v-4")]
pub(super) struct DiffArgs {
    /// The older version
    from: String,
    /// The newer version [default: the current version]
    to: Option<String>,
    #[command(flatten)]
    namespace: NamespaceArg,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// Calls for each path that differs, in their order.
fn each_difference<'a>(
    from: &'a Tree,
    to: &'a Tree,
    mut found: impl FnMut(Option<&'a File>, Option<&'a File>),
) {
    let (mut old, mut new) = (from.files_from("").peekable(), to.files_from("").peekable());
    loop {
        match (old.peek(), new.peek()) {
            (None, None) => return,
            (Some(one), Some(other)) if one.path == other.path => {
                let (one, other) = (old.next(), new.next());
                if one.map(|file| (file.hash, file.mode.unwrap_or(0o644)))
                    != other.map(|file| (file.hash, file.mode.unwrap_or(0o644)))
                {
                    found(one, other);
                }
            }
            (Some(one), other) if other.is_none_or(|other| one.path < other.path) => found(old.next(), None),
            _ => found(None, new.next()),
        }
    }
}

pub(super) async fn run(settings: &Settings, args: &DiffArgs) -> anyhow::Result<()> {
    let ns = &args.namespace.ns;
    let from = view(settings, ns, Some(&args.from)).await?;
    let to = view(settings, ns, args.to.as_deref()).await?;
    let (mut text, mut differences) = (String::new(), 0u64);
    let mut show = |path: &str, was_there: bool, is_there: bool| {
        differences += 1;
        let (sign, change) = match (was_there, is_there) {
            (false, _) => ('+', "added"),
            (_, false) => ('-', "removed"),
            _ => ('~', "changed"),
        };
        let line = match args.json {
            true => serde_json::json!({"path": path, "change": change}).to_string(),
            false => format!("{sign} {path}"),
        };
        writeln!(text, "{line}").expect("a text takes everything");
    };
    each_difference(from.tree(), to.tree(), |old, new| {
        show(old.or(new).map(|file| &*file.path).unwrap_or_default(), old.is_some(), new.is_some());
    });
    let trees = [from.tree(), to.tree()];
    for path in
        BTreeSet::from_iter(trees.iter().flat_map(|tree| tree.recorded_folders("")).map(|(path, _)| path))
    {
        let [old, new] = trees.map(|tree| tree.has_folder(path).then(|| tree.folder_mode(path)));
        // One that comes or goes with its files needs no line.
        let is_implied =
            old.and(new).is_none() && trees.iter().any(|tree| tree.list(path, "", "").next().is_some());
        if old != new && !is_implied {
            show(path, old.is_some(), new.is_some());
        }
    }
    output::show(text.as_bytes())?;
    match differences {
        0 => Ok(()),
        _ => {
            Err(No(format!("{differences} paths differ between {} and {}", from.version(), to.version()))
                .into())
        }
    }
}
