//! Sizes and durations of the measurements.

const KIB: usize = 1024;
const MIB: u64 = 1024 * 1024;
const GIB: u64 = 1024 * MIB;

/// Sizes and durations of one run.
pub(crate) struct Scale {
    /// Number of times to measure each system.
    pub(crate) rounds: usize,
    /// Bytes written in each measurement of unsynced appends. Kept too low to trigger the kernel's background
    /// writeback.
    pub(crate) append_bytes: u64,
    /// Bytes written in each group commit measurement.
    pub(crate) durable_bytes: u64,
    /// Maximum bytes that Tidelog writes and syncs at a time: the default size of its storage queue.
    pub(crate) in_flight_bytes: u64,
    pub(crate) batch_bytes: [usize; 2],
    pub(crate) partitions: [u32; 3],
    /// Bytes read per measurement.
    pub(crate) read_bytes: u64,
    pub(crate) small_log_bytes: u64,
    pub(crate) large_log_bytes: u64,
    /// The batch sizes at which lookups are measured.
    pub(crate) lookup_batch_bytes: [usize; 2],
    /// Lookups per measurement.
    pub(crate) lookups: u64,
}

impl Scale {
    /// The sizes for published results.
    pub(crate) fn full(rounds: usize) -> Self {
        Self {
            rounds,
            append_bytes: 512 * MIB,
            durable_bytes: GIB,
            in_flight_bytes: 256 * MIB,
            batch_bytes: [16 * KIB, 256 * KIB],
            partitions: [1, 8, 64],
            read_bytes: GIB,
            small_log_bytes: GIB,
            large_log_bytes: 10 * GIB,
            lookup_batch_bytes: [4 * KIB, 16 * KIB],
            lookups: 100_000,
        }
    }

    /// Small sizes that only show that everything works.
    pub(crate) fn quick() -> Self {
        Self {
            append_bytes: 32 * MIB,
            durable_bytes: 32 * MIB,
            read_bytes: 32 * MIB,
            small_log_bytes: 32 * MIB,
            large_log_bytes: 64 * MIB,
            lookups: 1000,
            ..Self::full(1)
        }
    }
}
