//! `tidelog apply` and `tidelog export`: topics, queues, schedules and access rules as one file.
//!
//! - `file`: the format, and places in it; `configs`: the spelling of values
//! - `current`: reads the definitions of a cluster; `export` turns them into a file
//! - `topics`, `queues`, `schedules`, `access`: compare a file with a cluster, and add to a `plan`. No I/O
//! - `apply`: checks the plan with the brokers, and carries it out

mod access;
mod apply;
mod configs;
mod current;
mod export;
mod file;
mod plan;
mod queues;
mod schedules;
mod topics;

pub use self::apply::Apply;
pub use self::export::Export;
