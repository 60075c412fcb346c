//! A file that only takes space. The broker deletes it when the disk is completely full, because a start and a deletion
//! of records both write small files first.

use std::io;
use std::path::Path;

use tidelog_log::environment::{Environment, OpenMode};

const FILE: &str = "ballast";

const BALLAST_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A smaller ballast would not help.
const BALLAST_BYTES_MIN: u64 = 256 * 1024;

/// With less free space than this, the ballast is deleted. A batch that does not fit holds up the deletions behind it.
const FREE_BYTES_MIN: u64 = 4 * 1024 * 1024;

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
    } else if ballast_bytes >= BALLAST_BYTES_MIN
        && free_bytes > reserve_bytes.max(FREE_BYTES_MIN).saturating_add(ballast_bytes)
        && let Ok(file) = environment.open_file(&path, OpenMode::CreateNew)
        && file.allocate(0..ballast_bytes).is_err()
    {
        // The next call tries again.
        drop(environment.remove_file(&path));
    }
    Ok(free_bytes)
}

#[cfg(test)]
mod tests {
    use tidelog_log::environment::simulated::SimulatedEnvironment;

    use super::*;

    /// Regression test: the ballast stayed with 436 KiB free, so a batch of 1 MB stopped its partition.
    #[test]
    fn the_ballast_makes_room_for_a_batch() {
        let (disk, dir) = (SimulatedEnvironment::new(1), Path::new("/data"));
        let reserve_bytes = 64 * 1024 * 1024;
        disk.create_dir_all(dir).unwrap();
        disk.set_capacity_bytes(2 * reserve_bytes);
        adjust_ballast(&disk, dir, reserve_bytes).unwrap();
        assert_eq!(disk.list_files(dir).unwrap(), [FILE]);

        let used_bytes = disk.total_bytes(dir).unwrap() - disk.free_bytes(dir).unwrap();
        disk.set_capacity_bytes(used_bytes + 436 * 1024);
        adjust_ballast(&disk, dir, reserve_bytes).unwrap();
        assert!(disk.free_bytes(dir).unwrap() > BALLAST_BYTES_MAX);
    }
}
