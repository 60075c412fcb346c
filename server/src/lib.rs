//! The broker process: replicated logs served over gRPC.
//!
//! - [`Broker`]: a broker, from its configuration to its shutdown
//! - `TestCluster` (feature `test-cluster`): several brokers in one process, for tests
//! - [`config`]: file, environment variables and command line flags
//! - [`transport`]: the gRPC and HTTP ports, connections and request limits
//! - [`access`], [`security`], [`tls`]: what callers may do, how operators set it, and encryption
//! - [`broker_service`], [`data_plane`]: the calls of producers and consumers, and the state that they share
//! - [`produce`], [`fetch`]: sessions that write and read records
//! - [`kafka`]: Kafka's protocol
//! - `consumer_groups`: membership, assignment and committed offsets
//! - [`admin`]: calls of administrators
//! - [`replicas`]: the replicas on this broker, kept in line with the cluster metadata
//! - [`partitions`]: the partitions that sessions find by topic and number
//! - [`metrics`], [`alerts`], `trace`: observability
//!
//! ```
//! use tidelog_server::Broker;
//! use tidelog_server::config::Settings;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let data_dir = tempfile::tempdir()?;
//! let mut settings = Settings::default();
//! settings.set_flag("data_dir", &data_dir.path().display().to_string())?;
//! settings.set_flag("listen", "127.0.0.1:0")?;
//! settings.set_flag("http_listen", "127.0.0.1:0")?;
//! let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
//! runtime.block_on(async {
//!     let broker = Broker::start(&settings).await?;
//!     println!("clients connect to {}", broker.address());
//!     broker.stop().await
//! })?;
//! # Ok(())
//! # }
//! ```

#![forbid(unsafe_code)]

pub mod access;
pub mod admin;
pub mod alerts;
mod blocking_pool;
pub mod broker;
pub mod broker_service;
mod clock;
pub mod config;
mod consumer_groups;
pub mod data_plane;
pub mod fetch;
pub mod kafka;
pub mod metrics;
pub mod partitions;
pub mod produce;
mod queues;
pub mod replicas;
mod reply_error;
pub mod security;
#[cfg(any(test, feature = "test-cluster"))]
mod testing;
pub mod tls;
mod trace;
pub mod transport;

pub use broker::local_link::LocalLink;
pub use broker::platform::{ByteStream, Platform, Port};
/// The former name of [`Platform`].
#[deprecated = "use `Platform`"]
pub type Machine = Platform;
pub use broker::{Broker, BrokerError, recover_metadata};
#[cfg(feature = "test-cluster")]
pub use testing::cluster::{TestCluster, TestClusterError};
