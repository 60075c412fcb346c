//! Tests of single logs on a simulated disk.

#![forbid(unsafe_code)]

mod log_crash;
mod log_damage;
mod log_fixture;
mod log_model;
