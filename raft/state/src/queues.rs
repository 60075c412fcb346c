//! Delivery state of queues: which records of a partition are not settled yet.
//!
//! A queue delivers the records of a topic one by one, and each is settled on its own. The state of all queues of a
//! partition is replicated in the partition's own log, next to the records. Replicas apply facts ("record 17 failed,
//! and is due at T"); the leader makes the decisions. The state has no clock and no random numbers.
//!
//! ```text
//! offsets   0 ...... 6 | 7 | 8 | 9 | 10 | 11 ...... 99 |
//!           settled    | x |   | x |    | new
//!                        unsettled      ^ frontier
//! ```
//!
//! An unlisted record counts as settled if it is below the frontier, and as new otherwise. Accepted records therefore
//! need no memory, even if they are accepted out of order.
//!
//! | File | Responsibility |
//! |---|---|
//! | `state` | state, and application of changes |
//! | `change` | changes that the leader proposes |
//! | `record` | the state of one record |
//! | `runs`, `offset_map` | compact lists and maps of offsets |
//! | `stored` | encoding of changes and of the state |

mod change;
mod offset_map;
mod record;
mod runs;
mod state;
mod stored;
#[cfg(test)]
mod tests;

pub use change::{DeadLetterWriter, Failure, Forget, MessageId, QueueChange, QueueNumber, RecordRun, Seek, TaskResult};
pub use offset_map::OffsetMap;
pub use record::{Delay, Ending, FailureCause, KeyHash, RecordOrder, RecordPhase, UnsettledRecord};
pub use runs::{Run, Runs};
pub use state::{PartitionQueues, QueueState, QueueSummary, Totals};
pub use stored::StoredQueueError;
