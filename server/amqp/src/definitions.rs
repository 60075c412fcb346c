//! RabbitMQ's JSON for virtual hosts, policies, exchanges, queues and bindings. Pure.
//!
//! - `fields`, `objects`: read and write one object
//! - `request`: the calls of the management API that change them
//! - `file`, `plan`: check a file of definitions, and turn it into such calls
//! - `export`: writes such a file

pub(crate) mod export;
pub(crate) mod fields;
mod file;
pub(crate) mod objects;
mod plan;
mod request;

pub use file::File;
pub use objects::Binding;
pub use plan::{Finding, NativeState, Plan, Step};
pub use request::Request;
