//! Errors of `tidelog dev`.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::CommandError;
use crate::views::text::{Counted, listed};

/// Errors of `tidelog dev`.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error("there is no local cluster; to start one, run: tidelog dev up")]
    None,
    #[error("a local cluster runs in {data_dir}; to stop it, run: tidelog dev down")]
    Another { data_dir: PathBuf },
    #[error(
        "the cluster has {}, and would lose replicas with {wanted}; remove brokers with tidelog cluster remove N, or \
         delete the cluster with tidelog dev purge --yes",
        Counted((*.known).into(), "broker", "brokers")
    )]
    Fewer { known: u32, wanted: u32 },
    #[error(
        "the new {key} also applies to existing topics that do not set it, and may delete their records; to apply it, \
         add --yes"
    )]
    Deletes { key: &'static str },
    #[error("there is no broker {id}; the cluster has brokers {}", listed(.known))]
    UnknownNode { id: u32, known: Vec<u32> },
    #[error("broker {id} was removed from the cluster; to add a new broker, run: tidelog dev up -n {count}")]
    Removed { id: u32, count: usize },
    #[error("broker {id} is down; to start it, run: tidelog dev restart {id}")]
    Down { id: u32 },
    #[error("broker {id} is paused; to resume it, run: tidelog dev resume {id}")]
    Paused { id: u32 },
    #[error("broker {id} has no link to itself; name two brokers")]
    SameNode { id: u32 },
    #[error("broker {id} did not start: {reason}\nto read its log, run: tidelog dev logs {id}")]
    NotUp { id: u32, reason: String },
    #[error("broker {id} runs, but is not ready after {seconds} s; to read its log, run: tidelog dev logs {id}")]
    NotReady { id: u32, seconds: u64 },
    #[error("broker {id} is starting, or waits for a majority; to see all brokers, run: tidelog dev status")]
    Starting { id: u32 },
    /// `tidelog dev up` failed after it had started or stopped brokers. `left` says which brokers run now.
    #[error("{cause}\n{left}")]
    UpFailed { cause: Box<CommandError>, left: String },
    #[error("the config file sets join, but tidelog dev connects its brokers itself; remove join from the file")]
    Join,
    #[error(
        "--secure applies to a new cluster, and {data_dir} holds one; to delete it, run: tidelog dev purge --yes; to \
         keep it, stop it with tidelog dev down, and add --data-dir DIR"
    )]
    NotNew { data_dir: PathBuf },
    #[error("the local cluster requires a login with the permission to alter it; run: tidelog login")]
    NoLogin,
    /// Replaces the broker's advice to set TIDELOG_TOKEN_FILE, which does not apply to the local cluster.
    #[error("the cluster of tidelog dev requires authentication: add --token-file FILE, or run: {login}")]
    LoginRequired { login: String },
    #[error("there is no free port from {first} to {}", .first + 999)]
    NoPort { first: u16 },
    #[error("another process listens on {address}; to start broker {id} on a free port, run: tidelog dev up")]
    PortTaken { id: u32, address: SocketAddr },
    #[error(
        "another process listens on {address}, which broker {id} needs; to choose other ports, run: tidelog dev up \
         --port FIRST"
    )]
    ChosenPortTaken { id: u32, address: SocketAddr },
}
