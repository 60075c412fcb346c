//! Checks that a cluster heals itself, and that `tidelog cluster health` reports its true state meanwhile.
//!
//! Each round fails or delays one kind of system call under load, and then lifts the fault. No process is restarted.
//!
//! | File | What it does |
//! |---|---|
//! | `plan` | the kinds of system calls, their failures, and the seeded order of rounds |
//! | `trial` | one cluster under load, and its rounds |
//! | `probe` | writes and reads every partition, and compares the replicas |
//! | `health` | compares `tidelog cluster health` with the probe |
//! | `summary` | the results of all rounds |

mod health;
mod plan;
mod probe;
mod summary;
mod trial;

use std::error::Error;
use std::path::Path;

use clap::Args;
use tidelog_checker::Status;

use self::plan::{Call, Effect, Plans};
use self::summary::Summary;
use self::trial::Trial;
use crate::injection::Injection;
use crate::process::Launch;

/// A cluster is replaced after this many rounds. That bounds its data and its history, which is checked at the end.
const ROUNDS_PER_CLUSTER: usize = 20;

/// The campaign ends if this many rounds in a row had no effect, because no broker made the system call.
const IDLE_ROUNDS_MAX: usize = 5;

/// The options of a campaign of passing faults.
#[derive(Args)]
pub(crate) struct Healing {
    /// Runs this many rounds instead of the faults. Each fails or delays one kind of system call for a while. The
    /// cluster must then recover within 30 s without a restart, and `cluster health` must agree with a probe.
    #[arg(long, value_name = "ROUNDS", conflicts_with_all = ["audit", "queues", "faults", "kinds", "brokers", "hurry"])]
    pub(crate) heal: Option<usize>,
    /// Kinds of system calls to choose from [default: all].
    #[arg(long = "call", value_name = "CALL", value_delimiter = ',', requires = "heal")]
    calls: Vec<Call>,
    /// Effects to choose from [default: all].
    #[arg(long = "effect", value_name = "EFFECT", value_delimiter = ',', requires = "heal", ignore_case = true)]
    effects: Vec<Effect>,
    /// Number of brokers that each fault hits [default: 1, 2 or 3].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3), requires = "heal")]
    victims: Option<u8>,
    /// Every Nth fault lasts longer than `cluster health` may take to report it; 0 for none.
    #[arg(long, value_name = "N", default_value_t = 8, requires = "heal")]
    long_every: usize,
    /// Continues with a new cluster after a failed round.
    #[arg(long, requires = "heal")]
    keep_going: bool,
}

impl Healing {
    /// Runs the rounds, with a directory in `dir` for each cluster. Only the directories of failed clusters are kept.
    /// Returns `None` if this machine cannot fail system calls.
    pub(crate) async fn run(&self, launch: &Launch, dir: &Path, seed: u64) -> Result<Option<Status>, Box<dyn Error>> {
        if let Some(reason) = Injection::obstacle().await {
            println!("NOT RUN: {reason}");
            return Ok(None);
        }
        let mut plans = Plans::new(seed, &self.calls, &self.effects, self.victims, self.long_every)
            .ok_or("none of these calls can have one of these effects")?;
        let mut summary = Summary::default();
        while self.continues(&summary) {
            let dir = dir.join(format!("from-round-{}", summary.rounds() + 1));
            std::fs::create_dir(&dir)?;
            match self.run_cluster(launch, &dir, &mut plans, &mut summary).await {
                Ok(()) => std::fs::remove_dir_all(&dir)?,
                Err(failure) => summary.fail(format!("{failure}\n  logs, history and data: {}", dir.display())),
            }
        }
        print!("{summary}");
        Ok(Some(match (summary.has_failed(), summary.idle_in_a_row() < IDLE_ROUNDS_MAX) {
            (true, _) => Status::Invalid,
            (false, true) => Status::Valid,
            (false, false) => Status::Unknown,
        }))
    }

    fn continues(&self, summary: &Summary) -> bool {
        let is_stopped = (summary.has_failed() && !self.keep_going) || summary.idle_in_a_row() >= IDLE_ROUNDS_MAX;
        !is_stopped && Some(summary.rounds()) < self.heal
    }

    /// Starts a cluster, runs rounds on it, and checks its history.
    async fn run_cluster(
        &self,
        launch: &Launch,
        dir: &Path,
        plans: &mut Plans,
        summary: &mut Summary,
    ) -> Result<(), String> {
        let started = Trial::start(launch, dir).await;
        // A failed start counts as a round, so that a campaign ends even if no cluster starts.
        let mut trial = started.map_err(|error| format!("round {}: no cluster: {error}", summary.count_failed()))?;
        let first = summary.rounds() + 1;
        while self.continues(summary) && summary.rounds() + 1 < first + ROUNDS_PER_CLUSTER {
            let plan = plans.draw();
            match trial.round(&plan).await {
                Ok(outcome) => summary.add(&plan, outcome),
                Err(error) => return Err(format!("round {}: {plan}: {error}", summary.count_failed())),
            }
        }
        trial.finish().await.map_err(|error| format!("after rounds {first} to {}: {error}", summary.rounds()))
    }
}
