//! The commands that run a broker and check its configs.

pub(crate) mod config;
pub(crate) mod serve;
