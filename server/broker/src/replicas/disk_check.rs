//! Checks on request that the disk works. An idle broker has no other way to know.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_log::environment::{Environment, OpenMode};
use tidelog_proto::api::v1;
use tokio::time::timeout;

use super::Node;

/// The file in the data directory that is written. Nothing reads it.
const FILE: &str = "disk-check";

/// How long the write and its sync may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Writes and syncs a small file, and reports whether the broker can store records.
pub async fn run(node: &Node) -> v1::DiskCheck {
    let (environment, path) = (Arc::clone(node.host.environment()), node.host.path().join(FILE));
    let written = async {
        // The thread holds the turn, so that a disk that hangs blocks only one.
        let turn = Arc::clone(&node.disk_check_turn).lock_owned().await;
        let write = move || {
            let _turn = turn;
            write(environment.as_ref(), &path)
        };
        tidelog_raft::blocking(write).await?
    };
    let write_error = match timeout(TIMEOUT, written).await {
        Ok(written) => written.err().map(|error| error.to_string()),
        Err(_) => Some(format!("a write was not synced within {} s", TIMEOUT.as_secs())),
    };
    v1::DiskCheck { is_full: node.plane.disk_shortage().is_some(), write_error }
}

fn write(environment: &dyn Environment, path: &Path) -> io::Result<()> {
    let file = environment.open_file(path, OpenMode::CreateEmpty)?;
    file.write_all_at(b"ok\n", 0)?;
    file.sync_data()
}
