//! Configuration of the storage threads: the size of queues and group commits, and the use of `syncfs`.
//!
//! One `syncfs` replaces the `fdatasync` of several files: it took 0.4 ms instead of 0.8 ms for 4 files, and 10 ms
//! instead of 59 ms for 256 (`cargo run --release -p tidelog-log --example sync_crossover`). It also writes the dirty
//! pages of other programs, so it is used only while there are few such pages.

use crate::config::ConfigError;

const MIB: u64 = 1024 * 1024;

/// Configuration of one [`Storage`](super::Storage).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageConfig {
    /// Limit on the total size of the queued frames, in bytes. A single log may use a quarter of it. Appends are
    /// accepted while the queue is below the limit, so the queue can exceed it by at most one append. Together with the
    /// disk's speed, this bounds memory and waiting time.
    pub queue_bytes_max: u64,
    /// Limit on the total number of queued requests. A single log may use a quarter of it. This bounds the memory of
    /// small requests.
    pub queue_requests_max: usize,
    /// Limit on the bytes that are written for the next group commit while a sync runs. A larger value makes syncs
    /// larger and appends slower. A smaller value leaves the disk idle between two syncs. Each 64th of this size
    /// in the queue adds a writing thread. Together, those threads may exceed the limit by a quarter.
    pub round_bytes_max: u64,
    /// Appends with [`Durability::Written`](super::Durability::Written) are flushed from the page cache to the disk in
    /// the background, in pieces of this many bytes. A sync waits for at most one piece. Small pieces are sufficient to
    /// keep the disk busy.
    pub write_out_bytes: u64,
    /// Limit on the bytes that were appended with [`Durability::Written`](super::Durability::Written) but have not
    /// reached the disk. The limit is divided among the logs with such a backlog. Only a log that exceeds its share has
    /// to wait for the disk.
    pub held_back_bytes_max: u64,
    /// A group commit of at least this many logs is synced by one `syncfs` instead of an `fdatasync` per log. `None`
    /// disables `syncfs`.
    ///
    /// Used only on Linux 5.8 and later, where `syncfs` reports failed writes, and only on ext4 and btrfs, where it is
    /// known to flush the drive's cache. `syncfs` also writes the dirty pages of all other processes on the file
    /// system. So it is used only while at most 32 MiB of other data are dirty on the whole machine.
    ///
    /// A failed `syncfs` poisons every log, because the affected files are unknown.
    pub syncfs_files_min: Option<usize>,
    /// Minimum delay between a change to a log and its checkpoint. Appends with
    /// [`Durability::Written`](super::Durability::Written) are synced after the same delay. If a log's unflushed data
    /// exceeds eight times `write_out_bytes`, its sync is postponed by another interval. There is no timer: the delay
    /// is checked after each group commit and by [`Storage::tick`](super::Storage::tick). Under load, about 100 logs
    /// get their checkpoint in each interval, and the others wait for their turn.
    pub checkpoint_interval_ms: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            queue_bytes_max: 64 * MIB,
            queue_requests_max: 16 * 1024,
            round_bytes_max: 64 * MIB,
            write_out_bytes: 4 * MIB,
            held_back_bytes_max: 256 * MIB,
            syncfs_files_min: Some(2),
            checkpoint_interval_ms: 10_000,
        }
    }
}

impl StorageConfig {
    /// Checks that the configured values are within their limits.
    ///
    /// # Errors
    /// The first key that is out of bounds, with its value and limits.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let at_least_one = |key, value: u64| {
            let min = 1;
            let max = u64::MAX;
            if value >= min { Ok(()) } else { Err(ConfigError::OutOfBounds { key, value, min, max }) }
        };
        at_least_one("queue_bytes_max", self.queue_bytes_max)?;
        at_least_one("queue_requests_max", self.queue_requests_max as u64)?;
        at_least_one("round_bytes_max", self.round_bytes_max)?;
        at_least_one("write_out_bytes", self.write_out_bytes)?;
        at_least_one("held_back_bytes_max", self.held_back_bytes_max)?;
        at_least_one("syncfs_files_min", self.syncfs_files_min.map_or(1, |files| files as u64))?;
        at_least_one("checkpoint_interval_ms", self.checkpoint_interval_ms)
    }
}
