//! The wire format of AMQP 0-9-1, as RabbitMQ speaks it. Does no I/O, and uses no other module.
//!
//! - [`frame`]: the frames of a connection
//! - [`method`]: all methods, from one table; [`field`]: the types of their arguments
//! - [`table`], [`properties`]: stay bytes, and are read in place
//! - [`fault`]: the reply codes that close a channel or a connection

pub mod fault;
pub mod field;
pub mod frame;
pub mod method;
pub mod properties;
pub mod table;
