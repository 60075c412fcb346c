//! Keeps a copy of a broker from displacing its original.
//!
//! While this broker hears a process, it refuses a second one with the same data directory. A broker that comes from a
//! new address must also show the marks that this broker knows, so that deleting them does not get a copy in.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_proto::api::peer;
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::{Broker, MetadataState};

use crate::peers::Peers;

/// The advice of all refusals of a copy. Following it cannot harm the original.
pub(super) const FORK_ADVICE: &str =
    "to restore all brokers from copies, or for a drill, first run tidelog cluster fork on each copy";

/// A process of another broker. Its streams to this broker hold it.
#[derive(Debug)]
pub(crate) struct Process {
    directory_id: Bytes,
    boot_id: Bytes,
    address: String,
}

/// The process of each broker that has last opened a stream to this one.
#[derive(Debug, Default)]
pub(crate) struct Processes(Mutex<BTreeMap<BrokerId, Weak<Process>>>);

impl Processes {
    fn of(&self, broker: BrokerId) -> Option<Arc<Process>> {
        self.0.lock().get(&broker)?.upgrade()
    }
}

impl Peers {
    /// Notes the caller of an accepted stream. It counts as connected until the result is dropped.
    pub(crate) fn note_process(&self, caller: BrokerId, introduction: &peer::Introduction) -> Arc<Process> {
        let peer::Introduction { directory_id, boot_id, address, .. } = introduction.clone();
        let former = self.0.processes.of(caller);
        if let Some(former) = former {
            if former.boot_id == boot_id {
                return former;
            }
            // A copy may have reached this broker first, and announced its address.
            self.note_moved(caller, address.clone());
        }
        let process = Arc::new(Process { directory_id, boot_id, address });
        self.0.processes.0.lock().insert(caller, Arc::downgrade(&process));
        process
    }

    /// Refuses a copy of this broker, however old. Another copy may send it here to register, if this broker leads the
    /// metadata.
    pub(crate) fn check_not_own_copy(&self, introduction: &peer::Introduction) -> Result<(), String> {
        let me = self.me();
        let is_copy = introduction.directory_id == me.identity.directory_id.get()[..]
            && introduction.fork_id == me.identity.fork.id().unwrap_or(0)
            && introduction.boot_id != me.boot_id.get()[..];
        if !is_copy {
            return Ok(());
        }
        let address = self.0.address.as_ref().map_or_default(ToString::to_string);
        Err(refusal_of_copy(me.identity.broker_id, &address))
    }

    /// Returns why the caller must be a copy, if its original is running. That ends with the original, so the caller
    /// tries again.
    pub(crate) fn check_not_running(
        &self,
        caller: BrokerId,
        introduction: &peer::Introduction,
        metadata: Option<&MetadataState>,
    ) -> Result<(), String> {
        let is_registered = registration(caller, introduction, metadata)
            .is_some_and(|known| introduction.boot_id == known.boot_id.get()[..]);
        let is_other_process =
            |it: &Arc<Process>| it.directory_id == introduction.directory_id && it.boot_id != introduction.boot_id;
        let Some(running) = self.0.processes.of(caller).filter(is_other_process) else { return Ok(()) };
        if is_registered || !self.is_up(caller) {
            return Ok(());
        }
        Err(refusal_of_copy(caller, &running.address))
    }

    /// Returns why the caller may be a copy, if it comes from a new address without the marks of its original.
    pub(crate) fn check_move(
        &self,
        caller: BrokerId,
        introduction: &peer::Introduction,
        metadata: Option<&MetadataState>,
    ) -> Result<(), String> {
        let Some(known) = registration(caller, introduction, metadata) else { return Ok(()) };
        // Earlier releases send neither their address nor this mark.
        let Some(mark) = introduction.current_mark else { return Ok(()) };
        let has_moved = !introduction.address.is_empty() && introduction.address != known.address.to_string();
        if !has_moved || self.0.marks.is_continued_by(caller, mark) {
            return Ok(());
        }
        Err(format!(
            "broker {caller} comes from a new address, {}, with a data directory that is an older copy or lacks its file \
             marks; to replace the broker, run tidelog cluster replace {caller}, then start it with an empty directory; \
             {FORK_ADVICE}",
            introduction.address
        ))
    }
}

/// Earlier releases do not send their `address`, so it may be empty.
fn refusal_of_copy(broker: BrokerId, address: &str) -> String {
    let place = if address.is_empty() { String::new() } else { format!(" at {address}") };
    format!("broker {broker} is already running{place}, so this is a copy of its data directory; {FORK_ADVICE}")
}

/// Returns the registration of the caller's data directory. A broker that was replaced has none yet.
fn registration<'a>(
    caller: BrokerId,
    introduction: &peer::Introduction,
    metadata: Option<&'a MetadataState>,
) -> Option<&'a Broker> {
    metadata?.broker(caller).filter(|known| introduction.directory_id == known.directory_id.get()[..])
}
