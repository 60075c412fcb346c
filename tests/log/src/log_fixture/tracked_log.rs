//! A log on a simulated machine, paired with a model of its expected contents. Each change applies to both. The log's
//! results must match the model, and so must its contents after a shutdown, a crash or a power cut.

mod changes;
mod compacting;
mod reads;
mod step;

use std::collections::VecDeque;
use std::path::Path;

use bytes::Bytes;
use tidelog_log::environment::Environment;
use tidelog_log::environment::simulated::{Rng, SimulatedEnvironment};
use tidelog_log::{AppendError, CompactionError, Log, LogConfig, OpenError, ReadError, SegmentName, WriteError};

use super::compacted;
use super::entry_maker::EntryMaker;
use super::model::LogModel;
pub(crate) use step::Step;

/// Steps that every log has to support after it was opened: append, truncate, commit, close and reopen.
const STEPS_AFTER_OPENING: [Step; 9] = [
    Step::Append(3),
    Step::Sync,
    Step::Append(2),
    Step::PowerCut,
    Step::Truncate,
    Step::Append(4),
    Step::Reopen,
    Step::Append(1),
    Step::Kill,
];

/// How the log was stopped. This determines which data must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Clean shutdown: all data is there, and opening reads no segment.
    Closed,
    /// The process crashed: all written data is there.
    Killed,
    /// Power cut: all durable data survives, and so does some prefix of the unsynced data.
    PowerCut,
}

/// Any error of a log.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum Failure {
    Open(#[from] OpenError),
    Append(#[from] AppendError),
    Write(#[from] WriteError),
    Read(#[from] ReadError),
    Compaction(#[from] CompactionError),
}

/// A log and its model.
pub(crate) struct TrackedLog {
    pub(crate) machine: SimulatedEnvironment,
    pub(crate) model: LogModel,
    /// `None` while the log is closed.
    pub(crate) log: Option<Log>,
    pub(crate) rng: Rng,
    pub(crate) maker: EntryMaker,
    /// Buffers that reads returned, kept alive to simulate a slow reader. Each is paired with a copy of its original
    /// contents. The simulated machine panics if the log overwrites such a buffer.
    held: VecDeque<(Bytes, Vec<u8>)>,
    /// Whether the test injects read failures. A read may then return only the data before the failure.
    pub(crate) reads_may_fail: bool,
    /// All steps so far, which are printed if the test fails.
    steps: Vec<Step>,
}

impl TrackedLog {
    /// Sets up the simulated machine and the model. Does not create the log yet.
    pub(crate) fn new(seed: u64, config: LogConfig, start: SegmentName) -> Self {
        let mut rng = Rng::new(seed);
        let maker = EntryMaker::new(rng.fork());
        Self {
            machine: SimulatedEnvironment::new(seed),
            model: LogModel::new(config, start),
            log: None,
            rng,
            maker,
            held: VecDeque::new(),
            reads_may_fail: false,
            steps: Vec::new(),
        }
    }

    /// Returns the open log.
    pub(crate) fn log(&mut self) -> &mut Log {
        self.log.as_mut().expect("the log is open")
    }

    /// Drops the log. Then simulates a process kill or a power cut, if `ending` calls for one.
    pub(crate) fn end_run(&mut self, ending: Ending) {
        self.log = None;
        self.held.clear();
        match ending {
            Ending::Closed => {}
            Ending::Killed => self.machine = self.machine.kill(),
            Ending::PowerCut => {
                self.machine = self.machine.crash(self.rng.next_u64());
                // Unsynced entries may now be gone, so the model must not expect them even if the next crash is only a
                // kill.
                self.model.written_end = self.model.durable_end;
            }
        }
    }

    /// Returns a copy of the model and the machine after a crash of the kind `ending`. `seed` decides which unsynced
    /// data survives, so a test can try several outcomes of one crash.
    pub(crate) fn after_crash(&self, ending: Ending, seed: u64) -> Self {
        let mut next = Self::new(seed, self.model.config.clone(), self.model.created_at);
        next.model = self.model.clone();
        next.machine = self.machine.clone();
        next.steps = self.steps.clone();
        next.maker.step_ms_max = self.maker.step_ms_max;
        next.end_run(ending);
        next
    }

    /// Opens the log, checks the contents that have to survive, and continues to use the log.
    pub(crate) fn open_and_use(&mut self, ending: Ending) -> Result<(), Failure> {
        self.open(ending)?;
        self.take_all(&STEPS_AFTER_OPENING)
    }

    /// Opens the log, and checks the contents that have to survive. The model then matches the log.
    ///
    /// # Panics
    /// If guaranteed data is missing, or the log has data that was never written.
    pub(crate) fn open(&mut self, ending: Ending) -> Result<(), Failure> {
        let log = super::open(&self.machine, &self.model.config, self.model.created_at)?;
        if ending == Ending::Closed {
            assert!(log.report.clean, "the log was closed: {:?}", log.report);
            assert_eq!((&log.report.torn_tail, log.report.rebuilt_indexes.len()), (&None, 0));
        }
        assert_eq!(log.report.unknown_files, [""; 0]);
        self.log = Some(log);
        self.adopt(ending);
        self.check_files();
        self.check_everything()
    }

    /// Checks the start and the end of a log that was just opened, and copies them to the model.
    fn adopt(&mut self, ending: Ending) {
        let reader = &self.log.as_ref().expect("it was opened").reader;
        let model = &mut self.model;
        let start = (reader.log_start_offset(), reader.raft_start());
        let anew = model.coming_reset.take().filter(|anew| start == (anew.base_offset, anew.base_index));
        if let Some(anew) = anew {
            model.reset_to(anew);
        }
        let is_allowed = start == (model.log_start_offset, model.raft_start) || Some(start) == model.coming_start;
        assert!(is_allowed, "the log starts at the wrong position {start:?}: {:?}", model.coming_start);
        model.coming_start = None;
        model.move_start(start.0, start.1);

        let end = reader.end_index();
        let promised = match ending {
            Ending::Closed => model.end_index(),
            Ending::Killed => model.written_end,
            Ending::PowerCut => model.durable_end,
        };
        assert!(
            end >= promised,
            "{ending:?}: the log ends at {end}, but all entries before {promised} have to survive"
        );
        assert!(end <= model.end_index(), "{ending:?}: the log ends at {end}, after the last written entry");
        let loses_nothing = end == model.end_index();
        model.cut(end);
        if !(loses_nothing && ending == Ending::Closed) {
            model.segments = None;
        }
        // Opening makes all remaining entries durable.
        model.written_end = end;
        model.durable_end = end;
        model.told_committed_end = model.raft_start;
        assert_eq!(reader.committed_end(), model.raft_start);
        if std::mem::take(&mut model.is_compacting) {
            compacted::adopt(reader, model, self.machine.now_ms()).expect("a machine that has just come up");
        }
        self.adopt_segments();
    }

    /// Checks the names of the segments, and copies them to the model.
    fn adopt_segments(&mut self) {
        let found = self.log.as_ref().expect("it is open").reader.segments();
        self.model.check_segments(&found);
        self.model.segments = Some(found.iter().map(|segment| segment.name).collect());
    }

    /// Checks that the directory holds the files of the last segment, and no leftovers of an interrupted step. The
    /// indexes of other segments may still be missing.
    fn check_files(&self) {
        let reader = &self.log.as_ref().expect("it is open").reader;
        let stems: Vec<String> = reader.segments().iter().map(|segment| segment.name.to_string()).collect();
        let files = self.machine.files();
        for ending in ["log", "index", "timeindex"] {
            let path = Path::new(super::DIR).join(format!("{}.{ending}", stems.last().expect("a log has segments")));
            assert!(files.contains(&path), "{} is missing", path.display());
        }
        for path in files {
            let file = path.strip_prefix(super::DIR).expect("all files are the log's").to_string_lossy().into_owned();
            let (stem, ending) = file.rsplit_once('.').unwrap_or((&file, ""));
            let belongs = stems.iter().any(|name| name == stem) && ["log", "index", "timeindex"].contains(&ending);
            assert!(belongs || file == "checkpoint", "{file} is a leftover; segments: {stems:?}");
        }
    }
}

impl Drop for TrackedLog {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("steps so far: {:?}", self.steps);
        }
    }
}
