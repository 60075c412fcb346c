//! A stub for the `chrono-tz` crate, which a dependency of `openraft` lists and never calls.

#![forbid(unsafe_code)]
