//! The commands for logins, users, roles, rules, tokens and quotas.

pub mod acl;
pub mod cluster;
pub mod login;
mod password;
pub mod quota;
pub mod role;
pub mod token;
pub mod transfer;
pub mod user;
