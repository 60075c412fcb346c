//! Shared parts of the fuzz targets.
//!
//! - [`input`]: derives decisions from the bytes of an input
//! - [`checksums`]: computes all checksums from the format document, without the code under test
//! - [`batch_checks`]: compares all code that reads or rewrites record batches
//! - [`compressed`]: creates compressed streams without our own encoders
//! - [`edits`]: damages a file
//! - [`messages`]: lists every message type of the network API
//! - [`sample_commands`]: commands for the replicated state machines
//! - [`sample_logs`]: intact logs on simulated machines
//! - [`readback`]: checks reads from a damaged log
//! - [`afterlife`]: continues to use a log that was opened after damage
//!
//! Most inputs start with one or two bytes that choose a mode. Some modes recompute the checksums after a change, so
//! that the fuzzer reaches the code behind the checksum validation.

#![forbid(unsafe_code)]

pub mod afterlife;
pub mod batch_checks;
pub mod checksums;
pub mod compressed;
pub mod edits;
pub mod input;
pub mod messages;
pub mod readback;
pub mod sample_commands;
pub mod sample_logs;
