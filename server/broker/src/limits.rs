//! Size limits of the network API's messages, as documented in `broker.proto`.

/// The largest message in either direction, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 17 * 1024 * 1024;

/// The largest message with ordinary batches. Records exceed it only if their topic allows so large a batch.
pub const ORDINARY_MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The largest message that the gRPC libraries of most languages accept by default.
pub const USUAL_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The most bytes that a message with one batch needs in addition to that batch. They hold the topic name, numeric
/// fields and length prefixes.
const AROUND_A_BATCH_BYTES: u32 = 1024;

/// The largest batch that fits into a message. This limit applies even if the topic allows larger batches.
pub const BATCH_BYTES_CEILING: u32 = 17 * 1024 * 1024 - AROUND_A_BATCH_BYTES;

const _: () = assert!(BATCH_BYTES_CEILING as usize + AROUND_A_BATCH_BYTES as usize == MESSAGE_BYTES_MAX);

/// Maximum number of elements in a message: nested messages and list items. Each takes about 100 bytes in memory, so
/// this many elements need less memory than `MESSAGE_BYTES_MAX`.
pub const ELEMENTS_MAX: usize = 65_536;

/// Maximum number of elements in a message between brokers. Such a message may list all partitions that a broker leads,
/// so the limit is twice the maximum number of partitions in a cluster.
pub const PEER_ELEMENTS_MAX: usize = 200_000;
