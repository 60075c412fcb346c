//! A file that only takes space. The broker deletes it when the disk is completely full, because a start and a deletion
//! of records both write small files first.

use std::io;
use std::path::Path;

use tidelog_log::environment::{Environment, OpenMode};

const FILE: &str = "ballast";

const BALLAST_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// With less free space than this, the ballast is deleted.
const FREE_BYTES_MIN: u64 = 256 * 1024;

/// Deletes the ballast of a data directory if the disk is full, and creates it while `reserve_bytes` are free beside it.
/// Returns the free bytes before that. Blocks on the disk.
///
/// # Errors
/// Fails if the free space cannot be measured.
pub fn adjust_ballast(environment: &dyn Environment, dir: &Path, reserve_bytes: u64) -> io::Result<u64> {
    let path = dir.join(FILE);
    let free_bytes = environment.free_bytes(dir)?;
    let ballast_bytes = BALLAST_BYTES_MAX.min(reserve_bytes / 8);
    if free_bytes < FREE_BYTES_MIN {
        if environment.remove_file(&path).is_ok() {
            tracing::warn!(free_bytes, "disk full, ballast file deleted");
        }
    } else if ballast_bytes >= FREE_BYTES_MIN
        && free_bytes > reserve_bytes.saturating_add(ballast_bytes)
        && let Ok(file) = environment.open_file(&path, OpenMode::CreateNew)
        && file.allocate(0..ballast_bytes).is_err()
    {
        // The next call tries again.
        drop(environment.remove_file(&path));
    }
    Ok(free_bytes)
}
