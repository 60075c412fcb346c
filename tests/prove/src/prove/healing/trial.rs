//! One cluster under load, and the rounds that run on it.

use std::cell::Cell;
use std::error::Error;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tidelog_checker::{Status, check};
use tidelog_client::NewTopic;
use tidelog_prove::{Clients, Recorder};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::health::Health;
use super::plan::{BROKERS, Call, Plan};
use super::probe::Probe;
use super::summary::Recovery;
use crate::injection::{Injection, Threads};
use crate::nemesis::{Fault, Nemesis};
use crate::process::Launch;

/// How long a cluster may take to recover after a fault is lifted.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// How long a round waits for a broker to make the system call.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// Timeout of the steps without faults: the start of a cluster, and its final check.
const PATIENCE: Duration = Duration::from_secs(120);

/// Timeout of a call that creates, deletes or lists topics.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Pause between two operations of a client, and between two attempts to create or delete a topic.
const CLIENT_PAUSE: Duration = Duration::from_millis(100);

/// The topic of the clients rolls a segment each second. Compaction rewrites and renames segments, and drops Raft
/// entries that a lagging replica may need. It removes no record, because each has its own key.
const LOAD_CONFIGS: [(&str, &str); 3] =
    [("segment_ms", "1000"), ("cleanup_policy", "compact"), ("min_cleanable_dirty_ratio", "0.1")];

/// Number of partitions of the topic that each round creates.
const ROUND_PARTITIONS: u32 = 2;

type Failure = Box<dyn Error>;

/// A running cluster with its clients and observers.
pub(super) struct Trial {
    nemesis: Nemesis,
    load: Load,
    probe: Probe,
    health: Health,
    history: PathBuf,
    rounds: u32,
}

/// The clients that record the history. Dropping this value ends them.
struct Load {
    clients: Clients,
    over: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Trial {
    /// Starts brokers and clients, and waits until the probe passes and the cluster is healthy.
    pub(super) async fn start(launch: &Launch, dir: &Path) -> Result<Self, Failure> {
        let (brokers, client) = launch.start(BROKERS, dir, &[]).await?;
        let (history, begun) = (dir.join("history.jsonl"), Instant::now());
        let recorder = Arc::new(Recorder::create(&history, move || begun.elapsed())?);
        let probe = Probe::new(client.clone(), Arc::clone(&recorder), &brokers)?;
        let health = Health::new(launch.program.clone(), brokers.bootstrap());
        let over = watch::Sender::new(false);
        let clients =
            Clients { recorder, client: client.clone(), connect: None, pause: CLIENT_PAUSE, over: over.subscribe() };
        let tasks = timeout(PATIENCE, clients.start(BROKERS, &LOAD_CONFIGS)).await?;
        let (disks, extra_silence) = (Vec::new(), Duration::ZERO);
        let nemesis =
            Nemesis { brokers, disks, client, speedup: 5, extra_silence, next_id: BROKERS + 1, other_topic: None };
        let mut trial = Self { nemesis, load: Load { clients, over, tasks }, probe, health, history, rounds: 0 };
        trial.settle().await?;
        Ok(trial)
    }

    /// Injects a fault, lifts it, and waits for the recovery. Returns `None` if no broker made the system call.
    pub(super) async fn round(&mut self, plan: &Plan) -> Result<Option<Recovery>, Failure> {
        self.rounds += 1;
        self.load.clients.recorder.fault("system-call", "begun");
        let outcome = self.observe(self.inject(plan)).await;
        self.load.clients.recorder.fault("system-call", "healed");
        self.check_processes().await?;
        outcome
    }

    /// Kills and restarts all brokers, so that they read what the faults left on disk. Then compares all records of all
    /// replicas, and checks the history.
    pub(super) async fn finish(mut self) -> Result<(), Failure> {
        self.nemesis.inject(Fault::KillAll, 0, &self.load.clients.recorder).await?;
        self.probe.compare_all();
        self.settle().await?;
        timeout(PATIENCE, self.load.drain()).await.map_err(|_| "the clients do not finish")??;
        self.load.clients.recorder.finish()?;
        let verdict = check(BufReader::new(File::open(&self.history)?))?;
        print!("history {verdict}");
        if verdict.status() == Status::Invalid { Err(verdict.to_string().into()) } else { Ok(()) }
    }

    /// Waits until a cluster that has just started works.
    async fn settle(&mut self) -> Result<(), Failure> {
        let begun = Instant::now();
        let outcome = self.observe(self.recovery(begun, begun + PATIENCE)).await;
        self.check_processes().await?;
        self.health.take_wrong();
        outcome.map(drop)
    }

    /// Runs `work`, the probe and the health command together. A failure includes their last findings.
    async fn observe<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let failure = tokio::select! {
            outcome = work => match outcome {
                Ok(done) => return Ok(done),
                Err(error) => error.to_string(),
            },
            divergence = self.probe.run() => divergence,
            disagreement = self.health.run(&self.probe) => disagreement,
        };
        Err(format!("{failure}{}{}", self.probe.complaints(), self.health.printed()).into())
    }

    async fn inject(&self, plan: &Plan) -> Result<Option<Recovery>, Failure> {
        // Rust aborts a process if a new thread cannot map its signal stack, and no program can prevent that.
        let threads = if plan.call == Call::Map { Threads::Existing } else { Threads::All };
        let mut injections = Vec::new();
        for victim in &plan.victims {
            injections.push(Injection::attach(&self.nemesis.brokers[*victim], &plan.rules(), threads).await?);
        }
        let has_acted = Cell::new(false);
        let fault = async {
            let count = || injections.iter().map(Injection::count).sum::<usize>();
            if wait(Instant::now() + FIRST_CALL_TIMEOUT, || count() > 0).await {
                self.load.clients.recorder.fault("system-call", "acted");
                has_acted.set(true);
                sleep(plan.lasts).await;
            }
            let calls = count();
            injections.clear();
            (calls, Instant::now())
        };
        let changes = async {
            // A topic that cannot be opened makes the cluster unhealthy, and would hide that health misses the other
            // effects of the fault. So a long fault meets the steady load alone, if that makes the call.
            if plan.is_long && wait(Instant::now() + FIRST_CALL_TIMEOUT / 2, || has_acted.get()).await {
                sleep(plan.lasts).await;
            }
            self.change_topics().await;
        };
        let deadline = Instant::now() + FIRST_CALL_TIMEOUT + plan.lasts + RECOVERY_MAX;
        let ((calls, lifted), changed) = join(fault, timeout_at(deadline, changes)).await;
        changed.map_err(|_| "topics cannot be created and deleted after the fault")?;
        let (working, healthy) = self.recovery(lifted, lifted + RECOVERY_MAX).await?;
        Ok((calls > 0).then(|| Recovery { calls, working, healthy, wrong: self.health.take_wrong() }))
    }

    /// Waits for a new pass of the probe, and for a healthy report. Returns the time from `lifted` until each.
    async fn recovery(&self, lifted: Instant, deadline: Instant) -> Result<(Duration, Duration), Failure> {
        let now = Instant::now();
        self.probe.restart();
        let works = async { wait(deadline, || self.probe.has_passed_since(now)).await.then(|| lifted.elapsed()) };
        let healthy = async { wait(deadline, || self.health.was_healthy_since(now)).await.then(|| lifted.elapsed()) };
        match join(works, healthy).await {
            (Some(working), Some(healthy)) => Ok((working, healthy)),
            (None, _) => Err(format!("not writable and in sync after {:.1?}", lifted.elapsed()).into()),
            (_, None) => Err(format!("the probe passes, but not healthy after {:.1?}", lifted.elapsed()).into()),
        }
    }

    /// Creates the topic of this round, and deletes that of the round before the previous one. A steady load alone
    /// makes few calls on directories. The new topic rolls and deletes a segment for each record.
    async fn change_topics(&self) {
        let admin = self.nemesis.client.admin();
        let exists = async |name: &str| {
            let topics = timeout(CALL_TIMEOUT, admin.list_topics(false)).await.ok()?.ok()?;
            Some(topics.iter().any(|topic| topic.name.as_str() == name))
        };
        let name = format!("round-{}", self.rounds);
        let topic = NewTopic::new(&name).partitions(ROUND_PARTITIONS).replication_factor(BROKERS);
        let topic = topic.config("segment_bytes", "512").config("retention_bytes", "2048");
        let create = async {
            // A failed call may have taken effect.
            while !matches!(timeout(CALL_TIMEOUT, admin.create_topic(topic.clone())).await, Ok(Ok(_)))
                && exists(&name).await != Some(true)
            {
                sleep(CLIENT_PAUSE).await;
            }
            self.probe.add(&name, ROUND_PARTITIONS);
        };
        let delete = async {
            let Some(old) = self.rounds.checked_sub(2).filter(|old| *old > 0) else { return };
            let old = format!("round-{old}");
            self.probe.remove(&old);
            while !matches!(timeout(CALL_TIMEOUT, admin.delete_topic(&old)).await, Ok(Ok(())))
                && exists(&old).await != Some(false)
            {
                sleep(CLIENT_PAUSE).await;
            }
        };
        join(create, delete).await;
    }

    /// Fails if a broker has exited, or a client has received an error that no application can handle.
    async fn check_processes(&mut self) -> Result<(), Failure> {
        if let Some(id) = self.nemesis.brokers.exited() {
            return Err(format!("broker {id} exited").into());
        }
        match self.load.tasks.iter().position(JoinHandle::is_finished) {
            Some(ended) => Err(format!("a client ended: {:?}", self.load.tasks.swap_remove(ended).await).into()),
            None => Ok(()),
        }
    }
}

impl Load {
    /// Stops the clients, and reads all partitions to their end.
    async fn drain(&mut self) -> Result<(), Failure> {
        self.over.send_replace(true);
        for task in &mut self.tasks {
            task.await?;
        }
        let clients = self.clients.clone();
        // In a task of its own, a panic fails only this cluster.
        Ok(tokio::spawn(async move { clients.drain().await }).await?)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.over.send_replace(true);
        self.tasks.iter().for_each(JoinHandle::abort);
        self.clients.recorder.finish().ok();
    }
}

/// Waits until `is_met` returns `true`. Returns `false` if the deadline passes first.
async fn wait(deadline: Instant, is_met: impl Fn() -> bool) -> bool {
    while Instant::now() < deadline {
        if is_met() {
            return true;
        }
        sleep(CHECK_INTERVAL).await;
    }
    false
}
