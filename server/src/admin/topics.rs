//! Calls that create, change and describe topics.

pub(crate) mod alter_configs;
pub(crate) mod create_partitions;
pub(crate) mod delete;
pub(crate) mod delete_records;
pub(crate) mod describe;
pub(crate) mod describe_configs;
