//! `tidelog queue consume`.

mod environment;
mod exec;
mod guard;
mod intake;
mod not_run;
mod process;
mod session;

use std::time::Duration;

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, RangedU64ValueParser};
use tidelog_command::error::{CommandError, QueueCommandError};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{Output, OutputFormat, note, output_record};
use tidelog_command::views::queues::config;
use tidelog_records::format::{FormatParts, OutputRecord};
use tidelog_records::output::RecordOutput;

use self::exec::Exec;
use self::guard::Guard;
use self::intake::{Idle, Intake, WRITTEN_TOGETHER};
use self::not_run::NotRun;

/// Consume records of a queue: write them to standard output, or run a command for each.
///
/// Without --exec, a record is accepted (acknowledged as processed) once it is written to standard output, even if
/// a program such as `head` discards it. To look at records without consuming them, use `tidelog queue records`.
///
/// With --exec, your command gets the record's value on standard input. It also gets the environment variables
/// TIDELOG_QUEUE, TIDELOG_TASK, TIDELOG_TOPIC, TIDELOG_PARTITION, TIDELOG_OFFSET, TIDELOG_KEY and TIDELOG_ATTEMPT. The
/// record stays locked for this consumer while your command runs. If your command fails, the last line of its standard
/// error is stored as the failure reason.
///
/// Each header is a variable too: trace-id becomes TIDELOG_HEADER_TRACE_ID. Headers beyond 32 KiB in total are left
/// out, and counted in TIDELOG_OMITTED_HEADERS. A key or header that is not UTF-8, or has a NUL, is passed in
/// hexadecimal after 0x.
///
/// If a record is cancelled or its lock is lost, your command gets SIGTERM, and SIGKILL 5 seconds later. If tidelog
/// itself gets SIGINT, SIGTERM or SIGHUP, it lets running commands finish; a second SIGINT or SIGTERM kills them. If
/// tidelog is killed or crashes, running commands get SIGKILL. All signals also go to the command's children, and
/// those that a failed command leaves behind get SIGKILL.
///
/// At its end, tidelog waits up to 10 seconds for the brokers to confirm the last outcomes, and fails if they do not.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Exit codes of the command:
  0           accept: the record is processed
  65          reject: it becomes a dead letter at once
  69          release: it is delivered again at once, which is not an attempt
  126, 127    the shell cannot run a program: release, and stop consuming;
              retry, if the command has run for other records
  75, others  retry: a failed attempt, delivered again after the backoff

Examples:
  tidelog queue consume emails -n 10 --output json
  tidelog queue consume emails --exec './send.sh' -j 8 --rate 50
  tidelog queue consume emails --exec 'wc -c' --result -n 5")]
pub struct Consume {
    /// Name of the queue.
    queue: String,
    /// Run this shell command for each record. With --output json, tidelog prints the outcome of each run to standard
    /// output, and redirects the shell command's own output to standard error.
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// Number of commands that run at the same time.
    #[arg(short, long, default_value_t = 1, value_name = "N", requires = "exec", value_parser = record_count())]
    jobs: usize,
    /// Store the standard output of the --exec command as the result of the task. If the output exceeds 64 KiB, the
    /// record is rejected.
    #[arg(long, requires = "exec")]
    result: bool,
    /// Maximum rate at which to consume records, such as 50 (per second) or 10/min.
    #[arg(long, value_name = "N", value_parser = values::record_rate)]
    rate: Option<f64>,
    /// Maximum number of unacknowledged records that this consumer holds [default: up to 1000; with --exec, the value
    /// of --jobs]. A value below --jobs is raised to --jobs.
    #[arg(long, value_name = "N", value_parser = record_count())]
    prefetch: Option<usize>,
    /// Stop after N deliveries.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Exit after being idle for this long, such as 5s. Fail instead if a partition of the queue cannot be reached.
    #[arg(long, value_name = "TIME", value_parser = values::seconds)]
    idle_timeout: Option<Duration>,
    /// Output format of a record; see `tidelog consume --help` for the syntax. With --exec, the formatted record is
    /// passed to the shell command on standard input.
    #[arg(short, long)]
    format: Option<FormatParts>,
    /// Name that identifies this consumer in `tidelog queue describe` and `tidelog queue records --member`.
    #[arg(long, value_name = "NAME", default_value = "tidelog")]
    client_id: String,
    #[command(flatten)]
    connection: Connection,
}

fn record_count() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=10_000)
}

impl Consume {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move {
            self.consume(options.output, interrupt).await.map(|()| Outcome::Done)
        })
    }

    async fn consume(&self, output: OutputFormat, mut interrupt: Interrupt) -> Result<(), CommandError> {
        let format = output_record(self.format.as_ref().filter(|_| self.exec.is_none()), false, output)?;
        let queue = tokio::select! {
            () = interrupt.asked() => return Ok(()),
            queue = self.connection.queue(&self.queue) => queue?,
        };
        if config(queue.listing(), "paused") == "true" {
            note(format_args!("the queue is paused; to resume it, run: tidelog queue resume {}", self.queue));
        }
        let guard =
            self.exec.as_ref().map(|_| Guard::start(self.jobs)).transpose().map_err(QueueCommandError::NoShell)?;
        let mut consumer = queue.consumer().client_id(&self.client_id).prefetch(self.prefetch());
        if self.exec.is_some() || self.prefetch.is_some() {
            // The flags count records, so ask for as many bytes as brokers allow.
            consumer = consumer.prefetch_bytes(u32::MAX);
        }
        let idle = self.idle_timeout.map(|timeout| Idle { queue, timeout });
        let mut intake = Intake::new(consumer.build(), interrupt, self.count, idle, self.rate)?;
        if let Some((command, guard)) = self.exec.as_ref().zip(guard.as_ref()) {
            let exec = Exec {
                queue: &self.queue,
                command,
                input: self.format.clone().map(OutputRecord::Format),
                stores_result: self.result,
                is_json: output == OutputFormat::Json,
                guard,
                not_run: NotRun::default(),
            };
            exec.run(intake, self.jobs, &mut Output::new(output)).await
        } else {
            let ended = intake.write_all(RecordOutput::new(format)).await;
            Ok(ended.and(intake.close().await)?)
        }
    }

    /// Returns how many records this member may hold at once. The default is kept low, because other members cannot
    /// receive the records that this one holds.
    fn prefetch(&self) -> usize {
        let default = match (&self.exec, self.rate) {
            (Some(_), _) => self.jobs,
            // Prefetch as many records as --rate allows in a tenth of a second.
            (None, Some(rate)) => (1..=WRITTEN_TOGETHER).take_while(|count| *count as f64 <= rate / 10.0).count(),
            (None, None) => WRITTEN_TOGETHER,
        };
        let count = self.count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
        self.prefetch.unwrap_or(default).max(self.jobs).min(count).max(1)
    }
}
