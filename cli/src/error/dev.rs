//! Errors of `tidelog dev`.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::views::text::Counted;

/// Errors of `tidelog dev`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    #[error("there is no local cluster; to start one, run: tidelog dev up")]
    None,
    #[error("a local cluster runs in {data_dir}; to stop it, run: tidelog dev down")]
    Another { data_dir: PathBuf },
    #[error(
        "the cluster has {}, and would lose replicas with {wanted}; to delete it and start over, run: tidelog \
         dev purge --yes",
        Counted((*.known).into(), "broker", "brokers")
    )]
    Fewer { known: u32, wanted: u32 },
    #[error("there is no broker {id}; the cluster has brokers 1 to {count}")]
    UnknownNode { id: u32, count: usize },
    #[error("broker {id} is down; to start it, run: tidelog dev restart {id}")]
    Down { id: u32 },
    #[error("broker {id} is paused; to resume it, run: tidelog dev resume {id}")]
    Paused { id: u32 },
    #[error("broker {id} has no link to itself; name two brokers")]
    SameNode { id: u32 },
    #[error("broker {id} did not start; see {log} for the reason")]
    NotUp { id: u32, log: PathBuf },
    #[error("there is no free port from {first} to {}", .first + 999)]
    NoPort { first: u16 },
    #[error("another process listens on {address}; to start broker {id} on a free port, run: tidelog dev up")]
    PortTaken { id: u32, address: SocketAddr },
}
