//! Limits each request's size, its number of elements, and the memory that it uses while it is being received.

pub(crate) mod body;
pub(crate) mod element_count;
pub(crate) mod schema;
