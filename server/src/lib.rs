//! The broker process: assembles the core and its protocols.
//!
//! - [`Broker`]: a broker, from its configuration to its shutdown
//! - `TestCluster` (feature `test-cluster`): several brokers in one process, for tests
//! - [`config`]: file, environment variables and command line flags
//! - [`security`]: the setup of security
//! - [`transport`]: the HTTP port, health checks and reflection
//! - `alerts`, `trace_exporter`: alerts and traces
//! - `protocols` (a default feature): all that a Rust service does not need, such as Kafka's protocol, AMQP and S3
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

mod alerts;
mod broker;
#[cfg(all(test, feature = "protocols"))]
#[expect(dead_code, reason = "the tests call only its checks")]
mod core_only;
mod needs_protocols;
#[cfg_attr(not(feature = "protocols"), path = "core_only.rs")]
mod protocols;
pub mod security;
#[cfg(any(test, feature = "test-cluster"))]
mod testing;
mod trace_exporter;
pub mod transport;

pub use broker::local_link::LocalLink;
pub use broker::process::BindError;
pub use broker::{Broker, BrokerError};
pub use needs_protocols::NeedsProtocols;
#[cfg(feature = "test-cluster")]
pub use testing::cluster::{TestCluster, TestClusterError};
pub use tidelog_broker::config;
pub use tidelog_broker::connections::ByteStream;
pub use tidelog_port::platform::{Platform, Port};
