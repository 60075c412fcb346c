//! Temporary directories in memory.

use std::sync::LazyLock;

use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
use tempfile::TempDir;

/// The tmpfs of Linux.
const TMPFS: &str = "/dev/shm";

/// Enough for all tests that run at a time. A container has only 64 MiB there by default.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// Returns a temporary directory for a test in which no sync matters. It is on tmpfs if that has room, because syncs to
/// a shared disk are slow and vary widely. A test of crashes or damage uses `tempfile::tempdir`, since a broker syncs
/// a real file system in other ways.
///
/// # Panics
/// If the directory cannot be created.
#[must_use]
pub fn memory_dir() -> TempDir {
    static HAS_TMPFS: LazyLock<bool> = LazyLock::new(|| {
        let is_usable = statvfs(TMPFS).is_ok_and(|tmpfs| {
            // Some tests run scripts that they have written.
            tmpfs.f_bavail * tmpfs.f_frsize >= FREE_BYTES_MIN && !tmpfs.f_flag.contains(StatVfsMountFlags::NOEXEC)
        });
        is_usable && access(TMPFS, Access::WRITE_OK).is_ok()
    });
    let dir = if *HAS_TMPFS { tempfile::tempdir_in(TMPFS) } else { tempfile::tempdir() };
    dir.expect("a temporary directory can be created")
}
