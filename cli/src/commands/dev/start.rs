//! Starts one broker, and waits for the result.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::process::{Child, ExitStatus};
use std::thread;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::try_join_all;
use tidelog_command::error::{CommandError, DevError};
use tidelog_command::session::dev_cluster::ProcessState;
use tidelog_command::session::dev_cluster::process::{self, POLL_INTERVAL, log_path};
use tidelog_command::session::dev_cluster::settings::DevSettings;
use tidelog_command::session::dev_cluster::{DevNode, DevState};
use tidelog_records::RunError;
use tokio::time::{Instant, sleep};

use super::majority::reaches_majority;
use super::survey::{self, BrokerState};

/// How long a broker may take to become ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a broker that seems to have no majority. It may become ready nevertheless, because only the
/// voters of the metadata group count, and a recovery leaves just one.
const NO_MAJORITY_TIMEOUT: Duration = Duration::from_secs(6);

/// The part of its error by which a broker reports its removal.
const REMOVED: &str = "was removed from the cluster";

/// How many lines of the log explain an exit without an error message.
const LAST_LINES: usize = 5;

/// A broker whose process has just been started.
#[derive(Debug)]
pub(super) struct Starting {
    id: u32,
    child: Child,
    /// Where the output of this process begins in the log file.
    log_position: u64,
}

/// Starts the process of broker `id`. This also restores any of its outgoing links that were cut.
pub(super) fn spawn(state: &mut DevState, settings: &DevSettings, id: u32) -> Result<Starting, CommandError> {
    let node = state.node(id).ok_or(DevError::None)?;
    let is_joining = !node.has_joined();
    let log_position = fs::metadata(log_path(&state.data_dir, id)).map_or(0, |log| log.len());
    let (child, process) = process::start(state, settings, node, broker_to_join(state, id))?;
    state.change(|state| {
        if let Some(node) = state.nodes.iter_mut().find(|node| node.id == id) {
            node.process = Some(process);
            node.checksum = Some(settings.checksum());
            node.is_joining = is_joining;
        }
        state.cuts.retain(|(from, _)| *from != id);
    })?;
    Ok(Starting { id, child, log_position })
}

/// Returns the broker through which broker `id` finds its cluster; `None` if it needs none, or creates the cluster.
fn broker_to_join(state: &DevState, id: u32) -> Option<&DevNode> {
    let others = || state.nodes.iter().filter(|other| other.id != id);
    let has_data = |id| process::has_data(&state.data_dir, id);
    let running = others().find(|other| other.process_state() == ProcessState::Running);
    // Without `--join`, a broker that has lost its data directory would create a second cluster.
    running.or_else(|| others().find(|other| !has_data(id) && has_data(other.id)))
}

/// Waits for several brokers at once, because one may wait for another that has failed. Returns the IDs of those that
/// were removed from the cluster.
///
/// # Errors
/// The first failure of a broker.
pub(super) async fn wait_for_all(starting: Vec<Starting>, state: &mut DevState) -> Result<Vec<u32>, CommandError> {
    let waits = starting.into_iter().map(|broker| {
        let id = broker.id;
        broker.wait(state).map_ok(move |reached| (id, reached))
    });
    let mut removed = Vec::new();
    for (id, reached) in try_join_all(waits).await? {
        if reached == BrokerState::Removed {
            removed.push(id);
        }
    }
    // Load what the waits have stored.
    state.change(|_| {})?;
    Ok(removed)
}

impl Starting {
    /// Waits until the broker is ready, cannot become ready for lack of a majority, or learns of its removal. Returns
    /// that state.
    ///
    /// # Errors
    /// The broker has exited, or is not ready in time.
    pub(super) async fn wait(mut self, state: &DevState) -> Result<BrokerState, CommandError> {
        let id = self.id;
        let reached = self.poll(state).await;
        // This process may outlive the broker, and must reap it.
        thread::spawn(move || self.child.wait());
        if matches!(reached, Ok(BrokerState::Up)) {
            state.clone().change_node(id, |node| node.is_joining = false)?;
        }
        reached
    }

    async fn poll(&mut self, state: &DevState) -> Result<BrokerState, CommandError> {
        let id = self.id;
        let node = state.node(id).ok_or(DevError::None)?;
        let members: Vec<u32> = state.nodes.iter().filter(|node| node.has_joined()).map(|node| node.id).collect();
        let deadline = Instant::now() + READY_TIMEOUT;
        let mut answered_at = None;
        loop {
            if let Some(status) = self.child.try_wait().map_err(RunError::Runtime)? {
                let reason = self.reason_for_exit(state, status);
                if reason.contains(REMOVED) {
                    return Ok(BrokerState::Removed);
                }
                return Err(DevError::NotUp { id, reason }.into());
            }
            match survey::state_of(node).await {
                BrokerState::Up => return Ok(BrokerState::Up),
                BrokerState::Starting | BrokerState::NoMajority => {
                    let waited = answered_at.get_or_insert_with(Instant::now).elapsed();
                    let has_majority = reaches_majority(state, id, &members, |id| survey::is_running(state, id));
                    if waited >= NO_MAJORITY_TIMEOUT && !members.is_empty() && !has_majority {
                        return Ok(BrokerState::NoMajority);
                    }
                }
                _ => {}
            }
            if Instant::now() >= deadline {
                return Err(DevError::NotReady { id, seconds: READY_TIMEOUT.as_secs() }.into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the error with which the broker has exited, or else the end of its log.
    fn reason_for_exit(&self, state: &DevState, status: ExitStatus) -> String {
        let mut bytes = Vec::new();
        // Without its log, the exit status alone explains the failure.
        drop(File::open(log_path(&state.data_dir, self.id)).and_then(|mut log| {
            log.seek(SeekFrom::Start(self.log_position))?;
            log.read_to_end(&mut bytes)
        }));
        let log = format!("\n{}", String::from_utf8_lossy(&bytes));
        if let Some((_, error)) = log.rsplit_once("\nerror: ") {
            return error.trim_end().to_owned();
        }
        let lines: Vec<&str> = log.trim().lines().collect();
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
        format!("it ended with {status}\n{last}").trim_end().to_owned()
    }
}
