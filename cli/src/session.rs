//! The connection to a cluster, and the runtime of a command.

mod confirmation;
pub(crate) mod connection;
mod contexts;
pub(crate) mod credential_files;
pub(crate) mod dev_cluster;
pub(crate) mod http;
mod http_port;
pub(crate) mod producer_options;
pub(crate) mod running;
pub(crate) mod sessions;
pub(crate) mod state_file;
mod trust;

pub(crate) use self::confirmation::Confirmation;
pub(crate) use self::connection::{ChosenBy, Cluster, Connection, as_operator};
pub(crate) use self::contexts::{Contexts, contexts_path};
pub(crate) use self::producer_options::ProducerOptions;
pub(crate) use self::trust::Trust;
pub(crate) use crate::records::runtime::Interrupt;
pub(crate) use crate::views::brokers::{ANSWER_TIMEOUT, Brokers, POLL_INTERVAL};
