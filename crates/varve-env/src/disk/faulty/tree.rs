//! The directory tree: the current one, and the one that survives a crash.

use super::file::Inode;
use super::{CrashMode, DirEntry};
use crate::Entropy;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory or file.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Dir,
    File(Arc<Inode>),
}

/// A change of the tree that is not durable yet.
#[derive(Clone, Debug)]
pub(super) enum TreeChange {
    Create(PathBuf, Node),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

type Nodes = BTreeMap<PathBuf, Node>;

/// The current and the durable tree, and the changes between them in order.
#[derive(Debug, Default)]
pub(super) struct DirectoryTree {
    live: Nodes,
    durable: Nodes,
    unsynced: Vec<TreeChange>,
}

impl DirectoryTree {
    pub(super) fn file(&self, path: &Path) -> io::Result<Arc<Inode>> {
        match self.live.get(path) {
            Some(Node::File(inode)) => Ok(Arc::clone(inode)),
            Some(Node::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Fails if `path` is not a directory.
    pub(super) fn check_dir(&self, path: &Path) -> io::Result<()> {
        if path.parent().is_none() {
            // The root, or the current directory.
            return Ok(());
        }
        match self.live.get(path) {
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    pub(super) fn create(&mut self, path: &Path, node: Node) -> io::Result<()> {
        if self.live.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.check_dir(parent(path))?;
        self.change(TreeChange::Create(path.to_owned(), node));
        Ok(())
    }

    pub(super) fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let mut dirs: Vec<&Path> = path.ancestors().collect();
        // The last one is the root, or the current directory.
        dirs.pop();
        for dir in dirs.into_iter().rev() {
            match self.live.get(dir) {
                Some(Node::Dir) => {}
                Some(Node::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => self.change(TreeChange::Create(dir.to_owned(), Node::Dir)),
            }
        }
        Ok(())
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.check_dir(path)?;
        let inside = self.live.iter().filter(|(name, _)| name.parent() == Some(path));
        Ok(inside
            .map(|(name, node)| DirEntry {
                name: name.file_name().unwrap_or_default().to_string_lossy().into_owned(),
                is_dir: matches!(node, Node::Dir),
                len_bytes: node.len_bytes(),
            })
            .collect())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if !self.live.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.check_dir(parent(to))?;
        self.change(TreeChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    /// Applies a change, and keeps it pending until an affected directory is synced.
    pub(super) fn change(&mut self, change: TreeChange) {
        apply(&mut self.live, &change);
        self.unsynced.push(change);
    }

    /// Commits all changes up to the last one that affects the directory, as in a journaling file system.
    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        self.check_dir(path)?;
        if let Some(last) = self.unsynced.iter().rposition(|change| change.touches(path)) {
            self.commit(last + 1);
        }
        Ok(())
    }

    pub(super) fn crash(&mut self, mode: CrashMode, entropy: &dyn Entropy) {
        let kept = match mode {
            // The caches survive the process, and can still be synced.
            CrashMode::ProcessOnly => return,
            CrashMode::SyncedOnly => 0,
            CrashMode::Torn => random_below(entropy, self.unsynced.len() + 1),
        };
        self.commit(kept);
        self.unsynced.clear();
        self.live = self.durable.clone();
        self.inodes().for_each(|inode| inode.crash(mode, entropy));
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        let files = self.live.iter().filter(|(_, node)| matches!(node, Node::File(_)));
        files.map(|(path, _)| path.clone()).collect()
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.inodes().map(Inode::len_bytes).sum()
    }

    /// The current files in the order of their names. A file with several names occurs once.
    fn inodes(&self) -> impl Iterator<Item = &Inode> {
        let mut seen = BTreeSet::new();
        self.live.values().filter_map(move |node| match node {
            Node::File(inode) => seen.insert(Arc::as_ptr(inode)).then_some(&**inode),
            Node::Dir => None,
        })
    }

    /// Copies the trees. An inode that is in both remains shared.
    pub(super) fn fork(&self) -> Self {
        let mut copies: BTreeMap<*const Inode, Arc<Inode>> = BTreeMap::new();
        let mut copy = |node: &Node| match node {
            Node::Dir => Node::Dir,
            Node::File(inode) => {
                let forked = copies.entry(Arc::as_ptr(inode)).or_insert_with(|| Arc::new(inode.fork()));
                Node::File(Arc::clone(forked))
            }
        };
        let live = self.live.iter().map(|(path, node)| (path.clone(), copy(node))).collect();
        let durable = self.durable.iter().map(|(path, node)| (path.clone(), copy(node))).collect();
        let unsynced = self.unsynced.iter().map(|change| match change {
            TreeChange::Create(path, node) => TreeChange::Create(path.clone(), copy(node)),
            other => other.clone(),
        });
        let unsynced = unsynced.collect();
        Self { live, durable, unsynced }
    }

    fn commit(&mut self, changes: usize) {
        for change in self.unsynced.drain(..changes) {
            apply(&mut self.durable, &change);
        }
    }
}

impl Node {
    fn len_bytes(&self) -> u64 {
        match self {
            Self::Dir => 0,
            Self::File(inode) => inode.len_bytes(),
        }
    }
}

impl TreeChange {
    fn touches(&self, dir: &Path) -> bool {
        match self {
            Self::Create(path, _) | Self::Remove(path) => path.parent() == Some(dir),
            Self::Rename(from, to) => from.parent() == Some(dir) || to.parent() == Some(dir),
        }
    }
}

fn apply(nodes: &mut Nodes, change: &TreeChange) {
    match change {
        TreeChange::Create(path, node) => {
            nodes.insert(path.clone(), node.clone());
        }
        TreeChange::Remove(path) => nodes.retain(|name, _| !name.starts_with(path)),
        TreeChange::Rename(from, to) => {
            let moved: Vec<_> = nodes.keys().filter(|name| name.starts_with(from)).cloned().collect();
            for name in moved {
                let Ok(rest) = name.strip_prefix(from) else { continue };
                let target = if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) };
                if let Some(node) = nodes.remove(&name) {
                    nodes.insert(target, node);
                }
            }
        }
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// A random number below a small bound.
pub(super) fn random_below(entropy: &dyn Entropy, bound: usize) -> usize {
    usize::try_from(entropy.below(bound as u64)).unwrap_or(0)
}
