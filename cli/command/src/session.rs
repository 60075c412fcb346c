//! The connection to a cluster, and the runtime of a command.

mod confirmation;
pub mod connection;
mod contexts;
pub mod credential_files;
pub mod dev_cluster;
pub mod http;
mod http_port;
pub mod producer_options;
pub mod running;
pub mod sessions;
pub mod state_file;
mod trust;

pub use tidelog_records::runtime::Interrupt;

pub use self::confirmation::Confirmation;
pub use self::connection::{ChosenBy, Cluster, Connection, as_operator};
pub use self::contexts::{Contexts, contexts_path};
pub use self::producer_options::ProducerOptions;
pub use self::trust::Trust;
pub use crate::views::brokers::{ANSWER_TIMEOUT, Brokers, POLL_INTERVAL};
