//! Runs a shell command for each record of a queue. The command's exit code decides whether the record is accepted,
//! retried, released or rejected.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::{env, io};

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tidelog_client::{Interruption, Job, SettleError, TaskId};
use tidelog_command::error::{CommandError, QueueCommandError};
use tidelog_command::terminal::{ByteCount, Output, note, printable};
use tidelog_proto::queue::{HELD_BYTES_MAX, RESULT_BYTES_MAX};
use tidelog_records::format::OutputRecord;
use tokio::process::Command;

use super::environment::{HEADER_PREFIX, variables};
use super::guard::Guard;
use super::intake::Intake;
use super::not_run::{Blame, NotRun};
use super::process::{self, Exit};
use super::session;
use crate::queue::task::task_id;

/// `EX_DATAERR` of sysexits.h: the record cannot be processed.
const REJECTED: i32 = 65;

/// `EX_UNAVAILABLE` of sysexits.h: this member cannot process the record now.
const RELEASED: i32 = 69;

/// The command of `--exec`.
pub(super) struct Exec<'a> {
    pub(super) queue: &'a str,
    pub(super) command: &'a str,
    /// How a record is formatted for the command's standard input. With `None`, the command gets only the value.
    pub(super) input: Option<OutputRecord>,
    pub(super) stores_result: bool,
    pub(super) is_json: bool,
    pub(super) guard: &'a Guard,
    pub(super) not_run: NotRun,
}

/// What happens to a record after the `--exec` command has run for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Failed,
    Rejected,
    Released,
    Cancelled,
    Revoked,
}

/// The outcome of running the command for one record.
struct Report {
    task: TaskId,
    attempt: u32,
    verdict: Verdict,
    reason: String,
    /// Whether the command cannot run, so that the worker must stop.
    stops: bool,
    settled: Result<(), SettleError>,
}

/// An outcome that is sent, and waits for the broker's answer.
struct Settling(LocalBoxFuture<'static, Report>);

impl Settling {
    /// Polls `settle` once, so that the consumer has the outcome before it can be closed.
    fn start(settle: impl Future<Output = Report> + 'static) -> Self {
        let mut settle = settle.boxed_local();
        Self((&mut settle).now_or_never().map_or(settle, |report| std::future::ready(report).boxed_local()))
    }
}

impl Exec<'_> {
    /// Runs the command for each record, at most `at_once` at the same time. After all commands have ended, closes the
    /// intake.
    pub(super) async fn run(
        &self,
        mut intake: Intake,
        at_once: usize,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let (mut running, mut settling) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut is_ending, mut failure, mut has_noted_size) = (false, None, false);
        while !is_ending || !running.is_empty() {
            let busy = running.len() + settling.len();
            let next = async {
                if busy < at_once {
                    return intake.next(busy == 0).await;
                }
                intake.ended().await;
                Ok(None)
            };
            let step = tokio::select! {
                biased;
                Some(report) = settling.next() => write(report, output),
                Some(Settling(report)) = running.next() => {
                    settling.push(report);
                    Ok(())
                }
                next = next, if !is_ending => next.map_err(CommandError::from).map(|job| match job {
                    Some(job) => {
                        has_noted_size = has_noted_size || note_size(&job, at_once);
                        running.push(self.process(job));
                    }
                    None => is_ending = true,
                }),
            };
            failure = failure.or(step.err());
            is_ending |= failure.is_some() || output.is_closed();
        }
        // Closing limits the wait for the remaining answers, which would otherwise last as long as an outage.
        let closed = intake.close().await.map_err(CommandError::from);
        while let Some(report) = settling.next().await {
            failure = failure.or(write(report, output).err());
        }
        failure.map_or(closed, Err)
    }

    async fn process(&self, job: Job) -> Settling {
        let (task, attempt) = (task_id(self.queue, job.record()), job.attempt());
        let mut formatted = Vec::new();
        self.input.iter().for_each(|format| format.write(job.record(), &mut formatted));
        let input = if self.input.is_some() { &formatted } else { job.value() };
        let ended = process::run(self.guard, self.command(&task, &job), input, job.interrupted()).await;
        let (verdict, reason) = match (&ended, job.interruption()) {
            (Ok(Some(exit)), _) => judge(exit),
            (Ok(None), Some(Interruption::Cancelled)) => (Verdict::Cancelled, "the command was stopped".to_owned()),
            (Ok(None), _) => (Verdict::Revoked, "the lock is lost, so the command was stopped".to_owned()),
            (Err(error), _) => (Verdict::Released, error.to_string()),
        };
        let exit = ended.as_ref().ok().and_then(Option::as_ref);
        let blame = exit.and_then(|exit| self.not_run.blame(exit.status.code(), attempt, job.delivery_count()));
        let (verdict, stops) = match blame {
            Some(Blame { is_attempt, stops }) => (if is_attempt { Verdict::Failed } else { Verdict::Released }, stops),
            None => (verdict, ended.is_err()),
        };
        let result = ended.ok().flatten().filter(|_| self.stores_result).map(|exit| exit.stdout);
        Settling::start(async move {
            let settled = match (verdict, result) {
                (Verdict::Accepted, Some(result)) => job.accept_with(result).await,
                (Verdict::Accepted, None) => job.accept().await,
                (Verdict::Failed, _) => job.retry(&reason).await,
                (Verdict::Rejected, _) => job.reject(&reason).await,
                (Verdict::Released | Verdict::Cancelled, _) => job.release().await,
                (Verdict::Revoked, _) => Ok(()),
            };
            Report { task, attempt, verdict, reason, stops, settled }
        })
    }

    fn command(&self, task: &TaskId, job: &Job) -> Command {
        let mut command = session::shell(self.command, self.guard.group());
        // The worker may itself run as a command of `--exec`, and have the headers of that record.
        for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with(HEADER_PREFIX)) {
            command.env_remove(name);
        }
        command.envs(variables(task, self.queue, job));
        if self.stores_result {
            command.stdout(Stdio::piped());
        } else if self.is_json {
            command.stdout(io::stderr());
        }
        command
    }
}

/// Prints a note if records of this job's size cannot fill `at_once` commands. Returns whether it did.
fn note_size(job: &Job, at_once: usize) -> bool {
    let bytes = job.value().len();
    let is_limited = bytes.saturating_mul(at_once - 1) >= HELD_BYTES_MAX;
    if is_limited {
        let [size, limit] = [bytes, HELD_BYTES_MAX].map(|bytes| ByteCount(bytes as u64));
        note(format_args!(
            "with records of {size}, fewer than {at_once} commands may run at once, because a worker holds at most \
             {limit} from each broker; to run more, start further workers"
        ));
    }
    is_limited
}

/// Decides what happens to a record, based on the command's exit status and output. Also returns the reason as text.
fn judge(exit: &Exit) -> (Verdict, String) {
    let verdict = match exit.status.code() {
        // The output is too large to store as a result. Reject the record, since a retry would produce the same output.
        Some(0) if exit.stdout.len() > RESULT_BYTES_MAX => {
            return (
                Verdict::Rejected,
                format!("the command succeeded, but its result exceeds {RESULT_BYTES_MAX} bytes"),
            );
        }
        Some(0) => Verdict::Accepted,
        Some(REJECTED) => Verdict::Rejected,
        Some(RELEASED) => Verdict::Released,
        _ => Verdict::Failed,
    };
    let end = match exit.status.code() {
        Some(code) => format!("exit code {code}"),
        None => format!("signal {}", exit.status.signal().unwrap_or_default()),
    };
    (verdict, exit.last_error.iter().fold(end, |end, line| format!("{end}: {line}")))
}

/// Prints the outcome of a record. JSON output reports every outcome, while text output reports only failures. Returns
/// an error if the consumer must stop running commands.
fn write(report: Report, output: &mut Output) -> Result<(), CommandError> {
    let Report { task, attempt, verdict, reason, stops, settled } = report;
    let outcome = match verdict {
        Verdict::Accepted => "accepted",
        Verdict::Failed => "failed",
        Verdict::Rejected => "rejected",
        Verdict::Released => "released",
        Verdict::Cancelled => "cancelled",
        Verdict::Revoked => "revoked",
    };
    if output.is_json() {
        let object = json!({
            "type": "outcome",
            "task": task.to_string(),
            "attempt": attempt,
            "outcome": outcome,
            "reason": (verdict != Verdict::Accepted).then_some(&reason),
            "error": settled.err().map(|error| error.to_string()),
        });
        output.line("", || object)?;
        output.flush()?;
    } else if let Err(error) = settled {
        let state = if error == SettleError::Closed { "confirmed" } else { "stored" };
        note(format_args!("task {task}, attempt {attempt}: the outcome ({outcome}) is not {state}: {error}"));
    } else if verdict != Verdict::Accepted && !stops {
        note(format_args!("task {task}, attempt {attempt}: {outcome} ({})", printable(&reason)));
    }
    if stops {
        let outcome = if verdict == Verdict::Failed { "has a failed attempt" } else { "is released" };
        Err(QueueCommandError::NotRun { reason: printable(&reason), outcome }.into())
    } else {
        Ok(())
    }
}
