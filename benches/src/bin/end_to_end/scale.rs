//! Sizes and durations of the measurements.

const MIB: u64 = 1024 * 1024;

/// Sizes and durations of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    /// Number of times to measure each system.
    pub(crate) rounds: usize,
    /// Bytes of values per measurement, for records of 1 KiB.
    large_record_bytes: u64,
    /// Bytes of values per measurement, for records of 100 B. Small records take longer per byte.
    small_record_bytes: u64,
    /// Minimum bytes of batches that a consumer, or a baseline without Tidelog, moves in one measurement. Smaller
    /// topics are read repeatedly. Shorter measurements are imprecise, because the system reports CPU time in steps of
    /// 10 ms.
    pub(crate) moved_bytes_min: u64,
    /// Size of the text from which values are taken: larger than the processor caches.
    pub(crate) text_bytes: u64,
    /// Number of synced writes in one measurement of disk latency.
    pub(crate) syncs: u32,
    /// The `tidelog bench` arguments that set the duration of a latency measurement. `rate_time` does the same for the
    /// latency at each rate, and `load_time` for throughput.
    pub(crate) latency_time: &'static str,
    pub(crate) rate_time: &'static str,
    pub(crate) load_time: &'static str,
    /// The load that fills a broker before its restart is timed: the arguments for `tidelog bench`, and the duration in
    /// seconds.
    pub(crate) kept: (&'static str, u64),
    /// Approximate time for which each compared system produces in one measurement, in seconds.
    pub(crate) peer_seconds: u32,
    /// Whether the queues and clusters of other systems get unmeasured turns, which warm up runtimes such as the JVM.
    pub(crate) warms_up_peers: bool,
    /// Number of workloads in the comparison with other systems.
    pub(crate) peer_works: usize,
    /// The partitions of each everyday load.
    pub(crate) everyday_partitions: &'static [u32],
    /// Duration of an everyday load, in seconds. It includes two rounds of late syncs and checkpoints.
    pub(crate) everyday_seconds: u32,
    /// How long disk writes are still counted after an everyday load, in seconds. It exceeds the age at which a broker
    /// syncs the segments of its append journal.
    pub(crate) late_write_seconds: u64,
    /// Duration of the unmeasured everyday loads of each client on a new cluster, in seconds. Kafka's brokers need
    /// `kafka_warm_up_seconds`.
    pub(crate) everyday_warm_up_seconds: u32,
    pub(crate) kafka_warm_up_seconds: u32,
    /// Whether everyday loads run with all clients, rates and disks, unless flags select some.
    pub(crate) has_everyday_variants: bool,
    /// The queues of each fan-out.
    pub(crate) fan_out_queues: &'static [u32],
    /// Records in the backlog of a queue.
    pub(crate) queue_records: u64,
    /// Duration of a load on a queue, in seconds.
    pub(crate) queue_seconds: u64,
    /// How long the cost of idle queue consumers is measured, in seconds. It is a multiple of their keep-alive
    /// interval.
    pub(crate) idle_seconds: u64,
}

impl Scale {
    /// The sizes for published results.
    pub(crate) const fn full(rounds: usize) -> Self {
        Self {
            rounds,
            large_record_bytes: 512 * MIB,
            small_record_bytes: 128 * MIB,
            moved_bytes_min: 256 * MIB,
            text_bytes: 64 * MIB,
            syncs: 40_000,
            latency_time: "--warm-up 3 --duration 20",
            rate_time: "--warm-up 3 --duration 5",
            load_time: "--warm-up 1 --duration 2",
            kept: ("--rate 250000 --warm-up 0 --duration 20", 20),
            peer_seconds: 3,
            warms_up_peers: true,
            peer_works: 4,
            everyday_partitions: &[1, 6, 100, 1000],
            everyday_seconds: 22,
            late_write_seconds: 11,
            everyday_warm_up_seconds: 30,
            kafka_warm_up_seconds: 180,
            has_everyday_variants: true,
            fan_out_queues: &[100],
            queue_records: 1_000_000,
            queue_seconds: 3,
            idle_seconds: 30,
        }
    }

    /// Small sizes that only show that everything works.
    pub(crate) const fn quick() -> Self {
        Self {
            large_record_bytes: 16 * MIB,
            small_record_bytes: 4 * MIB,
            moved_bytes_min: 8 * MIB,
            text_bytes: 4 * MIB,
            syncs: 1000,
            latency_time: "--warm-up 0 --duration 1",
            rate_time: "--warm-up 0 --duration 1",
            load_time: "--warm-up 0 --duration 1",
            kept: ("--rate 20000 --warm-up 0 --duration 1", 1),
            peer_seconds: 1,
            warms_up_peers: false,
            peer_works: 2,
            everyday_partitions: &[6],
            everyday_seconds: 1,
            late_write_seconds: 0,
            everyday_warm_up_seconds: 0,
            kafka_warm_up_seconds: 0,
            has_everyday_variants: false,
            fan_out_queues: &[6],
            queue_records: 50_000,
            queue_seconds: 1,
            idle_seconds: 1,
            ..Self::full(1)
        }
    }

    /// Returns the number of records per measurement for a record size.
    pub(crate) fn records(&self, record_bytes: usize) -> u64 {
        let bytes = if record_bytes < 1000 { self.small_record_bytes } else { self.large_record_bytes };
        bytes / record_bytes as u64
    }
}
