//! A disk with a file system: inodes, directories, and a capacity.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

mod directory;
mod extents;
mod inode;
mod page;
mod power_loss;

use super::rng::Rng;
use directory::Directory;
use inode::Inode;
use page::{PAGE_BYTES, pages_of};
use power_loss::PowerLoss;

/// Default capacity.
const CAPACITY_BYTES: u64 = 1 << 40;

/// An inode number. It is never reused on the same disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InodeId(u64);

/// The simulated disk and its page cache: all state that survives when the process is killed.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    inodes: BTreeMap<InodeId, Inode>,
    next_inode: u64,
    directories: BTreeMap<PathBuf, Directory>,
    capacity_bytes: u64,
}

impl Disk {
    /// Creates an empty disk with a root directory, and a working directory for relative paths.
    pub(super) fn new() -> Self {
        let directories = ["/", ""].map(|path| (PathBuf::from(path), Directory::default()));
        Self {
            inodes: BTreeMap::new(),
            next_inode: 0,
            directories: BTreeMap::from_iter(directories),
            capacity_bytes: CAPACITY_BYTES,
        }
    }

    pub(super) fn has_directory(&self, path: &Path) -> bool {
        self.directories.contains_key(path)
    }

    /// Finds the file at `path`.
    ///
    /// # Errors
    /// `NotFound` if the file or its directory does not exist; `IsADirectory`.
    pub(super) fn find(&self, path: &Path) -> io::Result<InodeId> {
        if self.has_directory(path) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let (dir, name) = split(path)?;
        let directory = self.directories.get(dir).ok_or(io::ErrorKind::NotFound)?;
        directory.get(name).ok_or(io::ErrorKind::NotFound.into())
    }

    /// Creates an empty file.
    ///
    /// # Errors
    /// `AlreadyExists`; `NotFound` if the directory does not exist.
    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<InodeId> {
        match self.find(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
            Ok(_) => return Err(io::ErrorKind::AlreadyExists.into()),
        }
        let (dir, name) = split(path)?;
        let id = InodeId(self.next_inode);
        self.directory_mut(dir)?.add(name, id);
        self.next_inode += 1;
        self.inodes.insert(id, Inode::new());
        Ok(id)
    }

    /// Creates one directory. It is durable immediately.
    ///
    /// # Errors
    /// `NotFound` if its parent does not exist, `AlreadyExists` if there is a file with this name.
    pub(super) fn create_directory(&mut self, path: &Path) -> io::Result<()> {
        if self.find(path).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let (parent, _) = split(path)?;
        self.directory_mut(parent)?;
        self.directories.insert(path.to_owned(), Directory::default());
        Ok(())
    }

    /// Renames a file within its directory. If `to` exists, it is replaced.
    ///
    /// # Errors
    /// `NotFound`, `IsADirectory`; `Unsupported` between two directories, because the log never moves a file to another
    /// directory.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let moved = self.find(from)?;
        let (dir, from_name) = split(from)?;
        let (to_dir, to_name) = split(to)?;
        if dir != to_dir {
            return Err(io::ErrorKind::Unsupported.into());
        }
        match self.find(to) {
            Ok(replaced) if replaced != moved => self.inode_mut(replaced).linked = false,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
        self.directory_mut(dir)?.rename(from_name, to_name);
        Ok(())
    }

    /// Removes the name of a file.
    ///
    /// # Errors
    /// `NotFound`, `IsADirectory`.
    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        let id = self.find(path)?;
        let (dir, name) = split(path)?;
        self.directory_mut(dir)?.remove(name);
        self.inode_mut(id).linked = false;
        Ok(())
    }

    /// Removes an empty directory. This is durable immediately.
    ///
    /// # Errors
    /// `NotFound`, `DirectoryNotEmpty`.
    pub(super) fn remove_directory(&mut self, path: &Path) -> io::Result<()> {
        let has_files = self.directory(path)?.names().next().is_some();
        let has_directories = self.directories.keys().any(|other| other.parent() == Some(path));
        if has_files || has_directories {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.directories.remove(path);
        Ok(())
    }

    /// Returns the directory at `path`.
    ///
    /// # Errors
    /// `NotFound`.
    pub(super) fn directory(&self, path: &Path) -> io::Result<&Directory> {
        self.directories.get(path).ok_or(io::ErrorKind::NotFound.into())
    }

    fn directory_mut(&mut self, path: &Path) -> io::Result<&mut Directory> {
        self.directories.get_mut(path).ok_or(io::ErrorKind::NotFound.into())
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        let names_in = |(dir, directory): (&PathBuf, &Directory)| -> Vec<PathBuf> {
            directory.names().map(|name| dir.join(name)).collect()
        };
        self.directories.iter().flat_map(names_in).collect()
    }

    /// Returns the inode `id`. The file must be open or have a name; otherwise its inode may have been dropped.
    pub(super) fn inode(&self, id: InodeId) -> &Inode {
        self.inodes.get(&id).expect("an inode in use is never dropped")
    }

    pub(super) fn inode_mut(&mut self, id: InodeId) -> &mut Inode {
        self.inodes.get_mut(&id).expect("an inode in use is never dropped")
    }

    /// Writes `bytes`, or as much as fits if the disk is full.
    ///
    /// # Errors
    /// `StorageFull`.
    pub(super) fn write(&mut self, id: InodeId, bytes: &[u8], position_bytes: u64) -> io::Result<()> {
        let pages = pages_of(&(position_bytes..position_bytes + bytes.len() as u64));
        if let Err(full) = self.check_space(id, &pages) {
            let fit_end_bytes = self.inode(id).blocks().first_missing(pages.start) * PAGE_BYTES as u64;
            let fit = usize::try_from(fit_end_bytes.saturating_sub(position_bytes)).unwrap_or(usize::MAX);
            self.inode_mut(id).write(&bytes[..fit.min(bytes.len())], position_bytes);
            return Err(full);
        }
        self.inode_mut(id).write(bytes, position_bytes);
        Ok(())
    }

    /// Replaces the live and durable content of a file, creates it if necessary, and makes the names in its directory
    /// durable.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist, `IsADirectory`.
    pub(super) fn set_contents(&mut self, path: &Path, contents: &[u8]) -> io::Result<()> {
        let id = match self.find(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create_file(path)?,
            found => found?,
        };
        self.inode_mut(id).set_contents(contents);
        self.sync_directory(split(path)?.0)
    }

    /// Allocates blocks for a range.
    ///
    /// # Errors
    /// `StorageFull`, with nothing changed.
    pub(super) fn allocate(&mut self, id: InodeId, range: &Range<u64>) -> io::Result<()> {
        self.check_space(id, &pages_of(range))?;
        self.inode_mut(id).allocate(range);
        Ok(())
    }

    fn check_space(&self, id: InodeId, pages: &Range<u64>) -> io::Result<()> {
        let missing_pages = self.inode(id).blocks().missing(pages);
        if missing_pages > 0 && missing_pages > self.free_bytes() / PAGE_BYTES as u64 {
            return Err(Errno::NOSPC.into());
        }
        Ok(())
    }

    pub(super) fn free_bytes(&self) -> u64 {
        let in_use = self.inodes.values().filter(|inode| inode.linked || inode.handles > 0);
        let used_pages: u64 = in_use.map(|inode| inode.blocks().pages()).sum();
        self.capacity_bytes.saturating_sub(used_pages * PAGE_BYTES as u64)
    }

    pub(super) fn capacity_bytes(&self) -> u64 {
        self.capacity_bytes
    }

    pub(super) fn set_capacity_bytes(&mut self, capacity_bytes: u64) {
        self.capacity_bytes = capacity_bytes;
    }

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// `NotFound`.
    pub(super) fn sync_directory(&mut self, path: &Path) -> io::Result<()> {
        self.directory_mut(path)?.sync();
        self.drop_unreachable();
        Ok(())
    }

    /// Simulates a failed sync of a directory: all later syncs of it have no effect.
    pub(super) fn fail_sync_directory(&mut self, path: &Path) {
        if let Some(directory) = self.directories.get_mut(path) {
            directory.fail_sync();
        }
    }

    pub(super) fn sync_all(&mut self) {
        self.inodes.values_mut().for_each(Inode::sync);
        self.directories.values_mut().for_each(Directory::sync);
        self.drop_unreachable();
    }

    /// Simulates a failed sync of the file system, which affects every file and directory.
    pub(super) fn fail_sync_all(&mut self, rng: &mut Rng) {
        self.inodes.values_mut().for_each(|inode| inode.fail_sync(rng));
        self.directories.values_mut().for_each(Directory::fail_sync);
    }

    /// Drops the inodes that are unreachable: they are not open, have no name, and cannot get a name back through a
    /// crash.
    fn drop_unreachable(&mut self) {
        let named: BTreeSet<InodeId> = self.directories.values().flat_map(Directory::inodes).collect();
        self.inodes.retain(|id, inode| inode.handles > 0 || named.contains(id));
    }

    // What happens to the disk when the process ends or the power fails.

    /// Closes all files, as the kernel does when a process ends.
    pub(super) fn close_all(&mut self) {
        self.inodes.values_mut().for_each(|inode| inode.handles = 0);
        self.directories.values_mut().for_each(Directory::recover);
        self.drop_unreachable();
    }

    /// Returns the disk after a power loss. Everything that survives is durable.
    pub(super) fn after_power_loss(&self, seed: u64) -> Self {
        let mut loss = PowerLoss::new(seed);
        let directories: BTreeMap<PathBuf, Directory> =
            self.directories.iter().map(|(path, directory)| (path.clone(), directory.survivor(&mut loss))).collect();
        let inodes = directories
            .values()
            .flat_map(Directory::inodes)
            .collect::<BTreeSet<InodeId>>()
            .into_iter()
            .map(|id| (id, self.inode(id).survivor(&mut loss)))
            .collect();
        Self { inodes, directories, ..*self }
    }
}

fn split(path: &Path) -> io::Result<(&Path, &str)> {
    let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let name = path.file_name().and_then(|name| name.to_str()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((dir, name))
}
