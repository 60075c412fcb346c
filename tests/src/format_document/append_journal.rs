//! Checks the hex dumps of the append journal, and of a checkpoint with its key.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_log::environment::Environment;
use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::storage::{Durability, Storage, StorageConfig};
use tidelog_log::{Log, LogConfig};
use tidelog_proto::frame::{Frame, FrameStamp, FrameType};
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};

use super::{FILES, IDENTITY, document, fixture, hex};

const DIR: &str = "/data";
const RECORD_BYTES: usize = 64 + 48;

fn no_op() -> Frame {
    let stamp = FrameStamp {
        term: RaftTerm::new(1),
        index: RaftIndex::new(0),
        commit_lag: 1,
        append_time_ms: 1_700_000_000_100,
    };
    Frame::internal(IDENTITY.seed(), FrameType::NoOp, stamp, Offset::new(0), &[]).expect("a small frame")
}

fn in_log(file: &str) -> PathBuf {
    IDENTITY.dir(Path::new(DIR)).join(file)
}

#[test]
fn the_document_shows_the_append_journal_of_the_current_format() {
    let machine = SimulatedEnvironment::new(1);
    machine.create_dir_all(Path::new(DIR)).expect("the simulated disk works");
    let storage = Storage::start(Arc::new(machine.clone()), Path::new(DIR), StorageConfig::default());
    let storage = storage.expect("it starts");
    storage.append_journal().enable();
    let log = Log::open_journaled(storage.append_journal(), IDENTITY, LogConfig::default()).expect("the log opens");
    let handle = storage.add(log.writer).expect("the storage runs");
    handle.append(vec![no_op()], Durability::Synced, drop).expect("the queue is empty");
    machine.run_until_idle();

    let name = machine.list_files(Path::new(DIR)).expect("it exists").remove(0);
    let journal = machine.read_contents(&Path::new(DIR).join(&name)).expect("it exists");
    let checkpoint = machine.read_contents(&in_log("checkpoint")).expect("it exists");
    let blocks = format!(
        "```hex checkpoint with a key\n{}```\n\n```hex {name}\n{}```\n",
        hex(&checkpoint),
        hex(&journal[..RECORD_BYTES])
    );
    assert!(
        document().contains(&blocks),
        "the written files differ from docs/internals/format.md; they are now\n{blocks}"
    );
    machine.power_off();
}

#[test]
fn the_append_journal_of_the_document_completes_an_empty_segment() {
    let document = document();
    let name = document.lines().find_map(|line| line.strip_prefix("```hex appends-")).expect("it has a block");
    let name = format!("appends-{name}");
    let machine = SimulatedEnvironment::new(2);
    machine.create_dir_all(&IDENTITY.dir(Path::new(DIR))).expect("the simulated disk works");
    machine.set_contents(&in_log(FILES[0]), &fixture(&document, FILES[0])[..64]);
    machine.set_contents(&in_log("checkpoint"), &fixture(&document, "checkpoint with a key"));
    machine.set_contents(&Path::new(DIR).join(&name), &fixture(&document, &name));

    let log = Log::open(Arc::new(machine), &IDENTITY.dir(Path::new(DIR)), IDENTITY, LogConfig::default());
    let reader = log.expect("the log opens").reader;
    let frames = reader.read_entries(RaftIndex::new(0), reader.end_index(), u64::MAX).expect("it reads");
    assert_eq!(frames, [no_op()]);
}
