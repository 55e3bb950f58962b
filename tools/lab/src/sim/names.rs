//! The names on a simulated disk.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Node {
    Dir,
    /// The number of its inode.
    File(usize),
}

/// The keys are bytes. Paths are compared by their components, which would take most of the time of a run with many files.
#[derive(Clone, Default, Debug)]
pub(super) struct Names(BTreeMap<OsString, Node>);

impl Names {
    pub fn get(&self, path: &Path) -> Option<&Node> {
        self.0.get(path.as_os_str())
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.get(path).is_some()
    }

    pub fn insert(&mut self, path: &Path, node: Node) {
        self.0.insert(path.into(), node);
    }

    pub fn remove(&mut self, path: &Path) {
        self.0.remove(path.as_os_str());
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Path, &Node)> {
        self.0.iter().map(|(path, node)| (Path::new(path), node))
    }
}

impl FromIterator<(PathBuf, Node)> for Names {
    fn from_iter<I: IntoIterator<Item = (PathBuf, Node)>>(names: I) -> Self {
        Self(names.into_iter().map(|(path, node)| (path.into_os_string(), node)).collect())
    }
}

#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Created(PathBuf, usize),
    Renamed(PathBuf, PathBuf, usize),
    Removed(PathBuf),
}

impl NameChange {
    pub fn dir(&self) -> Option<&Path> {
        match self {
            Self::Created(path, _) | Self::Renamed(_, path, _) | Self::Removed(path) => path.parent(),
        }
    }

    pub fn apply(&self, names: &mut Names) {
        match self {
            Self::Created(path, inode) => names.insert(path, Node::File(*inode)),
            Self::Renamed(from, to, inode) => {
                names.remove(from);
                names.insert(to, Node::File(*inode));
            }
            Self::Removed(path) => names.remove(path),
        }
    }
}
