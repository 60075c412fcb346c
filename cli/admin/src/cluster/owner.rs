//! Keeps a data directory usable by its broker after root has run a command on it.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use tidelog_command::error::CommandError;

/// Gives the files of root in `dir` to the owner of `dir`, if that is another user.
pub(super) fn give_files_back(dir: &Path) -> Result<(), CommandError> {
    // The command itself reports a directory that is missing.
    let Ok(owner) = fs::metadata(dir) else { return Ok(()) };
    if owner.uid() == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    give(dir, &owner).map_err(CommandError::at(dir))
}

fn give(dir: &Path, owner: &Metadata) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // This follows no link. A file with a second name may lie outside the directory too.
        let metadata = entry.metadata()?;
        if entry.file_name() == "lost+found" || !metadata.is_dir() && metadata.nlink() > 1 {
            continue;
        }
        if metadata.uid() == 0 {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
        if metadata.is_dir() {
            give(&entry.path(), owner)?;
        }
    }
    Ok(())
}
