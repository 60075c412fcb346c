//! The commands for running a broker and checking its configs.

pub(crate) mod config;
pub(crate) mod serve;
