//! Object stores for tiered storage.

#![forbid(unsafe_code)]
