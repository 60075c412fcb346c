//! Open handles of an inode.

use std::path::PathBuf;
use std::sync::Arc;

use super::disk::InodeId;
use super::machine::{Machine, State};

/// An open reference to an inode. The inode exists until the handle is dropped, even if the file's name is removed.
#[derive(Debug)]
pub(super) struct Handle {
    pub(super) machine: Arc<Machine>,
    pub(super) inode: InodeId,
    /// The path that was used to open the file, for messages.
    pub(super) path: PathBuf,
}

impl Handle {
    /// Opens an inode. `state` must belong to `machine`.
    pub(super) fn open(machine: &Arc<Machine>, state: &mut State, inode: InodeId, path: PathBuf) -> Self {
        state.disk.inode_mut(inode).handles += 1;
        Self { machine: Arc::clone(machine), inode, path }
    }

    /// Opens the same inode again. `state` must belong to the same machine.
    pub(super) fn reopen(&self, state: &mut State) -> Self {
        Self::open(&self.machine, state, self.inode, self.path.clone())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.machine.lock().disk.inode_mut(self.inode).handles -= 1;
    }
}
