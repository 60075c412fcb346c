//! Tests of the stores. None takes credentials from the environment, or connects beyond loopback.

mod config_tests;
mod contract_tests;
mod credentials_tests;
mod directory_tests;
mod fault_tests;
mod scripted;
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod server_tests;
