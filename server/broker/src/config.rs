//! The configuration of a broker: `tidelog.toml`, overridden by environment variables, overridden by the command line.
//!
//! - [`BrokerConfig`]: every config, typed and checked
//! - [`Settings`]: values as text by key, merged from all sources
//! - `table.rs`: the table of keys with types, units, defaults, bounds and descriptions
//! - `names.rs`: aliases of keys; `environment.rs`: environment variables
//! - `parse.rs`: parses each type of values, with `value.rs` and `home_dir.rs`
//! - `listeners.rs`, `jwt_issuers.rs`: the configs that name extra listeners, and issuers of JWTs
//! - [`print_default`]: the configuration file with every default
//!
//! ```
//! # use tidelog_broker as tidelog_server;
//! use tidelog_server::config::{BrokerConfig, Settings};
//!
//! let mut settings = Settings::default();
//! settings.read_file("tidelog.toml", "data_dir = \"data\"\nnode_id = 3\n[topic]\nretention_ms = 1000\n")?;
//! settings.read_environment([("TIDELOG_NODE_ID".to_owned(), "4".to_owned())])?;
//! settings.set_flag("listen", "127.0.0.1:9000")?;
//!
//! let config = BrokerConfig::new(&settings)?;
//! assert_eq!((config.node_id.get(), config.listen.to_string()), (4, "127.0.0.1:9000".to_owned()));
//!
//! let unknown = settings.read_file("tidelog.toml", "request_timeout = 5").unwrap_err();
//! assert!(unknown.to_string().contains("nearest is request_timeout_ms"));
//! # Ok::<(), tidelog_server::config::ConfigError>(())
//! ```

mod broker_config;
mod environment;
mod error;
mod home_dir;
mod jwt_issuers;
mod kind;
mod listeners;
mod names;
mod parse;
mod print;
mod settings;
mod table;
mod tls_mode;
mod value;
mod webhook_url;

pub use environment::{IgnoredFor, IgnoredVariable};
pub use error::ConfigError;
pub use home_dir::expanded_path;
pub use jwt_issuers::JwtIssuer;
pub use kind::Kind;
pub use print::print_default;
pub use settings::{Settings, Source};
pub use table::{BrokerConfig, BrokerConfigKey};
pub use tidelog_raft::metadata::ConfigValue;
pub use tls_mode::TlsMode;
pub use value::ValueProblem;
pub use webhook_url::{WebhookError, WebhookUrl};
