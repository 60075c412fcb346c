//! The commands for logins, users, roles, rules, tokens and quotas.

pub(crate) mod acl;
pub(crate) mod cluster;
pub(crate) mod login;
mod password;
pub(crate) mod quota;
pub(crate) mod role;
pub(crate) mod token;
pub(super) mod transfer;
pub(crate) mod user;
