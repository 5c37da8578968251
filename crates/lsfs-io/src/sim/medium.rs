//! The durable and the pending state of the disk, and the effect of each operation on them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::content::{Content, Damage, Patch, sector_start};
use super::crash::{CrashStyle, Fate};
use super::page::PageWords;
use super::rng::SplitMix;

pub(super) type InodeId = u64;
pub(super) type Names = BTreeMap<Arc<Path>, InodeId>;

/// The state on which a power failure acts. Cloning costs a few pointers per file.
#[derive(Clone, Debug, Default)]
pub(super) struct Medium {
    pub(super) inodes: BTreeMap<InodeId, Inode>,
    /// The durable names.
    pub(super) names: Arc<Names>,
    pub(super) pending_names: Vec<(u64, NameOp)>,
    pub(super) dirs: Arc<BTreeSet<Arc<Path>>>,
    /// Those of `dirs` that are not durable, each with the number of its operation.
    pub(super) pending_dirs: Vec<(u64, Arc<Path>)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) durable: Arc<Content>,
    /// The pending changes, oldest first, each with the number of its operation.
    pub(super) pending: Vec<(u64, Pending)>,
    pub(super) page: Option<Arc<PageWords>>,
}

/// An unsynced change of a file.
#[derive(Clone, Debug)]
pub(super) enum Pending {
    Write(Patch),
    Allocate(u64),
    /// `cut` says that the file became shorter.
    SetLen {
        len: u64,
        cut: bool,
    },
    Release(Range<u64>),
}

/// A change of a directory.
#[derive(Clone, Debug)]
pub(super) enum NameOp {
    Create { path: Arc<Path>, inode: InodeId, page: Option<Arc<PageWords>> },
    Rename { from: Arc<Path>, to: Arc<Path>, inode: InodeId },
    Remove { path: Arc<Path>, inode: InodeId },
}

/// The effect of an operation.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    /// It failed, or there was nothing to do.
    Nothing,
    Write {
        inode: InodeId,
        patch: Patch,
        durable: bool,
    },
    Sync {
        inode: InodeId,
    },
    /// A failed sync; of a `write` if it was a durable write. The pending changes will never be durable, except those
    /// parts in `reached`, which the seed has chosen.
    SyncFailed {
        inode: InodeId,
        write: Option<Patch>,
        reached: Option<u64>,
    },
    Allocate {
        inode: InodeId,
        len: u64,
    },
    SetLen {
        inode: InodeId,
        len: u64,
        cut: bool,
    },
    Release {
        inode: InodeId,
        range: Range<u64>,
    },
    Name(NameOp),
    SyncDir {
        dir: Arc<Path>,
    },
    /// Missing directories, outermost first.
    CreateDirs {
        dirs: Vec<Arc<Path>>,
    },
    CreateDirUnsynced {
        dir: Arc<Path>,
    },
    /// An empty directory.
    RemoveDir {
        dir: Arc<Path>,
    },
    /// Damage of the durable bytes.
    Damage {
        inode: InodeId,
        damage: Damage,
    },
}

impl Medium {
    /// Applies the effect of operation `number`.
    pub(super) fn apply(&mut self, number: u64, effect: &Effect) {
        match effect {
            Effect::Nothing => {}
            Effect::Name(op) => {
                if let NameOp::Create { inode, page, .. } = op {
                    self.inodes.insert(*inode, Inode { page: page.clone(), ..Inode::default() });
                }
                self.pending_names.push((number, op.clone()));
            }
            Effect::SyncDir { dir } => self.sync_dir(dir),
            Effect::CreateDirs { dirs } => Arc::make_mut(&mut self.dirs).extend(dirs.iter().cloned()),
            Effect::CreateDirUnsynced { dir } => {
                Arc::make_mut(&mut self.dirs).insert(Arc::clone(dir));
                self.pending_dirs.push((number, Arc::clone(dir)));
            }
            Effect::RemoveDir { dir } => {
                Arc::make_mut(&mut self.dirs).remove(dir);
                self.pending_dirs.retain(|(_, pending)| pending != dir);
            }
            Effect::Write { inode: id, .. }
            | Effect::Sync { inode: id }
            | Effect::SyncFailed { inode: id, .. }
            | Effect::Allocate { inode: id, .. }
            | Effect::SetLen { inode: id, .. }
            | Effect::Release { inode: id, .. }
            | Effect::Damage { inode: id, .. } => {
                // No crash can bring this file back, because the removal of its last name is durable.
                if let Some(inode) = self.inodes.get_mut(id) {
                    inode.apply(number, effect);
                }
            }
        }
    }

    /// The pending change of a file if power fails during `effect`.
    pub(super) fn unfinished(effect: &Effect) -> Option<(InodeId, Pending)> {
        match effect {
            Effect::Write { inode, patch, .. } | Effect::SyncFailed { inode, write: Some(patch), .. } => {
                Some((*inode, Pending::Write(patch.clone())))
            }
            Effect::Allocate { inode, len } => Some((*inode, Pending::Allocate(*len))),
            Effect::SetLen { inode, len, cut } => Some((*inode, Pending::SetLen { len: *len, cut: *cut })),
            Effect::Release { inode, range } => Some((*inode, Pending::Release(range.clone()))),
            _ => None,
        }
    }

    /// The names that programs see: the durable ones with the pending changes.
    pub(super) fn names_in_view(&self) -> Arc<Names> {
        let mut names = Arc::clone(&self.names);
        for (_, op) in &self.pending_names {
            op.apply(Arc::make_mut(&mut names));
        }
        names
    }

    /// Applies operation `number` as far as it gets if its process is killed meanwhile.
    pub(super) fn break_off(&mut self, number: u64, effect: Option<&Effect>, seed: u64) {
        let mut rng = SplitMix::from_parts(&[seed, number, 3]);
        for inode in self.inodes.values_mut() {
            // The next writer has its own page. Until then nobody trusts this one.
            inode.page = inode.page.take().map(|page| Arc::new(page.after_crash(number, &mut rng)));
        }
        let Some(effect) = effect.filter(|_| rng.below(3) > 0) else { return };
        match effect {
            Effect::Write { inode, patch, .. } => {
                let mut patch = patch.clone();
                if rng.coin() {
                    patch.cut(patch.position + sector_start(rng.below(u64::from(patch.sectors()) + 1)));
                }
                self.apply(number, &Effect::Write { inode: *inode, patch, durable: false });
            }
            // Nobody has received the result of the sync, so it guarantees nothing.
            Effect::Sync { .. } | Effect::SyncDir { .. } | Effect::SyncFailed { .. } => {}
            other => self.apply(number, other),
        }
    }

    fn sync_dir(&mut self, dir: &Path) {
        self.pending_dirs.retain(|(_, pending)| pending.parent() != Some(dir));
        if self.pending_names.is_empty() {
            return;
        }
        let names = Arc::make_mut(&mut self.names);
        let (now, mut later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.pending_names).into_iter().partition(|(_, op)| op.touches(dir));
        for (number, op) in &now {
            op.apply(names);
            if let NameOp::Rename { inode, .. } = op {
                // The file came from a directory that was not synced. How it got its name there no longer matters.
                later.retain(|(other, op)| other > number || op.inode() != *inode);
            }
        }
        self.pending_names = later;
        let reachable: BTreeSet<InodeId> =
            self.names.values().copied().chain(self.pending_names.iter().map(|(_, op)| op.inode())).collect();
        self.inodes.retain(|id, _| reachable.contains(id));
    }
}

impl NameOp {
    pub(super) fn inode(&self) -> InodeId {
        match self {
            NameOp::Create { inode, .. } | NameOp::Rename { inode, .. } | NameOp::Remove { inode, .. } => {
                *inode
            }
        }
    }

    fn touches(&self, dir: &Path) -> bool {
        let within = |path: &Arc<Path>| path.parent() == Some(dir);
        match self {
            NameOp::Create { path, .. } | NameOp::Remove { path, .. } => within(path),
            NameOp::Rename { from, to, .. } => within(from) || within(to),
        }
    }

    /// Applies the change to a directory in which earlier changes may have been lost. The result is always possible on
    /// a real file system: no name is used twice, no file has two names, and no other file disappears.
    pub(super) fn apply(&self, names: &mut Names) {
        match self {
            NameOp::Create { path, inode, .. } => {
                // The name is taken if the rename or remove that had freed it was lost. Then this create is lost too.
                names.entry(Arc::clone(path)).or_insert(*inode);
            }
            NameOp::Rename { from, to, inode } => {
                if names.get(from) == Some(inode) {
                    names.remove(from);
                } else {
                    names.retain(|_, other| other != inode);
                }
                names.insert(Arc::clone(to), *inode);
            }
            NameOp::Remove { path, inode } => {
                if names.get(path) == Some(inode) {
                    names.remove(path);
                }
            }
        }
    }
}

impl Inode {
    /// What a program reads from the device: the durable bytes with the pending changes.
    pub(super) fn view(&self) -> Arc<Content> {
        let mut view = Arc::clone(&self.durable);
        for (_, change) in &self.pending {
            change.apply(Arc::make_mut(&mut view));
        }
        view
    }

    fn apply(&mut self, number: u64, effect: &Effect) {
        match effect {
            Effect::Write { patch, durable: true, .. } => self.write_durably(patch),
            Effect::Sync { .. } => {
                let durable = Arc::make_mut(&mut self.durable);
                self.pending.drain(..).for_each(|(_, change)| change.apply(durable));
            }
            Effect::SyncFailed { write, reached, .. } => {
                self.pending.extend(write.clone().map(|patch| (number, Pending::Write(patch))));
                if let Some(seed) = reached {
                    let numbers = self.pending.iter().map(|(number, _)| *number).collect();
                    let mut fate = Fate::new(CrashStyle::TornSectors, SplitMix::new(*seed), numbers);
                    self.durable = fate.surviving_content(self, None);
                }
                self.pending.clear();
            }
            Effect::Damage { damage, .. } => Arc::make_mut(&mut self.durable).damage(damage),
            _ => self.pending.extend(Medium::unfinished(effect).map(|(_, change)| (number, change))),
        }
    }

    /// Makes one write durable, but no other pending bytes.
    fn write_durably(&mut self, patch: &Patch) {
        if !self.pending.is_empty() {
            self.commit_lengths();
            // The medium has the newer bytes, so an older write of the same place must not be applied after them.
            for (_, change) in &mut self.pending {
                if let Pending::Write(older) = change {
                    older.forget(patch.position, patch.end);
                }
            }
        }
        let durable = Arc::make_mut(&mut self.durable);
        durable.apply(patch);
        let len = durable.len();
        self.pending.retain(|(_, change)| match change {
            Pending::Write(older) => !older.chunks.is_empty() || older.end > len,
            Pending::Allocate(_) | Pending::SetLen { .. } | Pending::Release(_) => true,
        });
    }

    /// Makes changes of length and space durable up to the last `set_len` or `release`, without the bytes written in
    /// between. The metadata of one file reaches the journal in order, and a durable write needs the truncations before
    /// it.
    fn commit_lengths(&mut self) {
        let frees =
            |(_, change): &(u64, Pending)| matches!(change, Pending::SetLen { .. } | Pending::Release(_));
        let Some(last) = self.pending.iter().rposition(frees) else { return };
        let durable = Arc::make_mut(&mut self.durable);
        let mut kept: Vec<(u64, Pending)> = Vec::new();
        for (at, (number, change)) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            match change {
                Pending::Allocate(len) if at < last => durable.allocate(len),
                Pending::SetLen { len, .. } => {
                    durable.set_len(len);
                    for (_, change) in &mut kept {
                        if let Pending::Write(older) = change {
                            older.cut(len);
                        }
                    }
                }
                Pending::Release(range) => {
                    durable.release(&range);
                    for (_, change) in &mut kept {
                        if let Pending::Write(older) = change {
                            older.forget(range.start, range.end);
                        }
                    }
                }
                change => kept.push((number, change)),
            }
        }
        self.pending = kept;
    }
}

impl Pending {
    pub(super) fn apply(&self, content: &mut Content) {
        match self {
            Pending::Write(patch) => content.apply(patch),
            Pending::Allocate(len) => content.allocate(*len),
            Pending::SetLen { len, .. } => content.set_len(*len),
            Pending::Release(range) => content.release(range),
        }
    }
}
