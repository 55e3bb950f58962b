//! A backup as a [`Disk`], so that the code of the log and the archive can read it, and a run can fill its archive.
//!
//! An object never changes. So a new file can only grow, apart from its first object, and exists only after its sync.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::manifest::{OBJECT_BYTES, Object};
use super::store::StoreError;
use super::tree::{Node, Tree, to_io_error};
use crate::log::{Directory, Disk, DiskError, DiskFile, Lock, Mapping, RealDisk, RealFile};

#[derive(Clone)]
pub enum BackupDisk {
    /// The directory of a node, or a backup of release 0.5 or earlier. It is only read.
    Real,
    Stored(Arc<Tree>),
}

impl BackupDisk {
    /// Call this after reading. If it fails, each result and each other error since the store's failure is void.
    ///
    /// # Errors
    /// The store has failed.
    pub fn check(&self) -> Result<(), StoreError> {
        match self {
            Self::Real => Ok(()),
            Self::Stored(tree) => tree.check(),
        }
    }

    fn change<T>(
        &self,
        operation: &'static str,
        path: &Path,
        change: impl FnOnce(&Arc<Tree>, String) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        let changed = match self {
            Self::Stored(tree) if tree.is_writable() => {
                tree.to_name(path).and_then(|name| change(tree, name))
            }
            _ => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
        };
        changed.map_err(|error| DiskError::new(operation, path, error))
    }
}

fn report_absence(operation: &'static str, path: &Path) -> DiskError {
    DiskError::new(operation, path, io::ErrorKind::NotFound.into())
}

impl Disk for BackupDisk {
    type File = BackupFile;

    fn create(&self, path: &Path, _len: u64) -> Result<BackupFile, DiskError> {
        self.change("create", path, |tree, name| {
            let draft = Mutex::new(Some(Draft { name, ..Draft::default() }));
            Ok(BackupFile { path: path.to_owned(), kind: FileKind::New(Arc::clone(tree), draft) })
        })
    }

    fn open(&self, path: &Path, write: bool) -> Result<BackupFile, DiskError> {
        assert!(!write, "a stored file never changes");
        let Self::Stored(tree) = self else {
            return Ok(BackupFile {
                path: path.to_owned(),
                kind: FileKind::Real(RealDisk.open(path, false)?),
            });
        };
        let node = tree.to_name(path).ok().and_then(|name| tree.find(&name));
        let node = node.ok_or_else(|| report_absence("open", path))?;
        let path = tree.find_address(&node).unwrap_or_else(|| path.to_owned());
        Ok(BackupFile { path, kind: FileKind::Stored(Arc::clone(tree), node) })
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.change("rename", from, |tree, name| tree.rename(&name, tree.to_name(to)?))
    }

    fn link_if_possible(&self, _from: &Path, _to: &Path) -> Result<(), DiskError> {
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        self.change("remove", path, |tree, name| tree.remove(&name))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let Self::Stored(tree) = self else { return RealDisk.list(dir) };
        tree.to_name(dir).map(|name| tree.list(&name)).map_err(|_| report_absence("list", dir))
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        self.change("create", dir, |_, _| Ok(()))
    }

    /// The commit of the manifest makes all names durable.
    fn open_dir(&self, _dir: &Path) -> Result<Directory, DiskError> {
        Ok(Directory::new(|| Ok(())))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        let Self::Stored(tree) = self else { return RealDisk.exists(path) };
        Ok(tree.to_name(path).is_ok_and(|name| tree.find(&name).is_some() || !tree.list(&name).is_empty()))
    }

    /// A tree has its lock from the start.
    fn lock(&self, path: &Path, create: bool) -> Result<Lock, DiskError> {
        if matches!(self, Self::Real) { RealDisk.lock(path, create) } else { Ok(Lock::new(())) }
    }

    fn boot_id(&self) -> Option<String> {
        None
    }

    fn mount_number(&self, _dir: &Path) -> u64 {
        0
    }

    fn open_in_memory(&self, _name: &str, _create: bool) -> Option<BackupFile> {
        None
    }

    fn random(&self) -> u64 {
        RealDisk.random()
    }
}

/// A file that is being written. Its first object stays in memory, because an archive file gets its header last.
#[derive(Default)]
struct Draft {
    name: String,
    first: Vec<u8>,
    middle: Vec<Object>,
    last: Vec<u8>,
}

impl Draft {
    const fn len_bytes(&self) -> usize {
        self.first.len() + self.middle.len() * OBJECT_BYTES + self.last.len()
    }

    fn write(&mut self, tree: &Tree, position: usize, mut bytes: &[u8]) -> Result<(), StoreError> {
        if position + bytes.len() <= OBJECT_BYTES {
            self.first.resize(self.first.len().max(position + bytes.len()), 0);
            self.first[position..][..bytes.len()].copy_from_slice(bytes);
            return Ok(());
        }
        assert_eq!(position, self.len_bytes(), "beyond its first object, a file only grows");
        while !bytes.is_empty() {
            if self.last.len() == OBJECT_BYTES {
                self.middle.push(tree.upload(std::mem::take(&mut self.last))?);
            }
            let open = if self.first.len() < OBJECT_BYTES { &mut self.first } else { &mut self.last };
            let (now, later) = bytes.split_at(bytes.len().min(OBJECT_BYTES - open.len()));
            open.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    fn finish(self, tree: &Tree) -> Result<(), StoreError> {
        let mut objects = vec![tree.upload(self.first)?];
        objects.extend(self.middle);
        if !self.last.is_empty() {
            objects.push(tree.upload(self.last)?);
        }
        tree.insert(self.name, objects);
        Ok(())
    }
}

enum FileKind {
    Real(RealFile),
    Stored(Arc<Tree>, Node),
    /// The sync takes the draft.
    New(Arc<Tree>, Mutex<Option<Draft>>),
}

pub struct BackupFile {
    path: PathBuf,
    kind: FileKind,
}

impl BackupFile {
    fn refuse(&self, operation: &'static str) -> DiskError {
        DiskError::new(operation, &self.path, io::ErrorKind::Unsupported.into())
    }

    fn explain(&self, error: StoreError) -> DiskError {
        DiskError::new("write", &self.path, to_io_error(error))
    }
}

impl DiskFile for BackupFile {
    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError> {
        let FileKind::New(tree, draft) = &self.kind else { return Err(self.refuse("write")) };
        let mut draft = draft.lock();
        let draft = draft.as_mut().ok_or_else(|| self.refuse("write"))?;
        let mut position = position as usize;
        for part in parts {
            draft.write(tree, position, part).map_err(|error| self.explain(error))?;
            position += part.len();
        }
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> Result<usize, DiskError> {
        let (tree, node) = match &self.kind {
            FileKind::Real(file) => return file.read_at(buffer, position),
            FileKind::Stored(tree, node) => (tree, node),
            FileKind::New(..) => return Err(self.refuse("read")),
        };
        let mut filled = 0;
        while filled < buffer.len() {
            let read = tree.read(node, position + filled as u64, &mut buffer[filled..]);
            match read.map_err(|error| DiskError::new("read", &self.path, error))? {
                0 => break,
                count => filled += count,
            }
        }
        Ok(filled)
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        let FileKind::New(tree, draft) = &self.kind else { return Ok(()) };
        draft.lock().take().map_or(Ok(()), |draft| draft.finish(tree)).map_err(|error| self.explain(error))
    }

    fn start_writeback(&self, _position: u64, _len: u64) {}

    fn len_bytes(&self) -> Result<u64, DiskError> {
        match &self.kind {
            FileKind::Real(file) => file.len_bytes(),
            FileKind::Stored(tree, node) => Ok(tree.count_bytes(node)),
            FileKind::New(..) => Err(self.refuse("measure")),
        }
    }

    fn resize(&self, _len: u64) -> Result<(), DiskError> {
        Err(self.refuse("resize"))
    }

    fn map(&self) -> Result<Option<Mapping>, DiskError> {
        if let FileKind::Real(file) = &self.kind { file.map() } else { Ok(None) }
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn set_path(&mut self, path: &Path) {
        path.clone_into(&mut self.path);
    }
}
