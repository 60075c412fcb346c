//! `tidelog serve`: runs a broker.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fs};

use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tempfile::TempDir;
use tidelog_broker::config::{BrokerConfig, Settings, TlsMode};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Interrupt, running};
use tidelog_command::terminal::{Output, unoptimised};
use tidelog_console::{Console, Schemas};
use tidelog_records::RunError;
use tidelog_server::{Broker, BrokerError};
use tokio::signal::unix::{SignalKind, signal};
use tracing::dispatcher::{Dispatch, set_global_default};
use tracing_subscriber::EnvFilter;

use crate::commands::dev::DevCluster;

/// The log filter to use if neither TIDELOG_LOG nor RUST_LOG is set.
const DEFAULT_FILTER: &str = "info";

/// The default log filter for openraft, which is noisy: it reports an unreachable broker once per partition, and logs
/// an error when a Raft group stops. Users get openraft's full log by naming it in their own filter. The retries
/// of the console's client are no events of the broker.
const LIBRARY_FILTER: &str = "openraft=error,openraft::raft::raft_inner=off,tidelog_client=warn";

#[derive(Clone, Debug, Args)]
pub(crate) struct Serve {
    /// Directory for all data of this broker.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    file: ConfigFile,
    /// Run a broker for tests: it needs no login, creates missing topics, and works behind a mapped port. Without
    /// --data-dir, its data are deleted when it stops. TIDELOG_DEV=true does the same.
    #[arg(long)]
    dev: bool,
    /// ID of the broker, unique within the cluster and permanent [default: 1].
    #[arg(long, value_name = "N")]
    node_id: Option<u32>,
    /// Address for gRPC, Kafka and AMQP clients; port 0 picks a free port [default: 127.0.0.1:7420].
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// Address at which clients and other brokers reach the gRPC port [default: the address of --listen, or an address
    /// of this machine if --listen covers all interfaces].
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Address of the HTTP port for the console, metrics and health; port 0 picks a free port [default:
    /// 127.0.0.1:7421].
    #[arg(long, value_name = "IP:PORT")]
    http: Option<String>,
    /// Addresses of one or more brokers of the cluster to join. They are contacted at every start. A new cluster is
    /// created by one broker without this flag, or by new brokers that all have the same list of their advertised
    /// addresses.
    #[arg(long, value_name = "HOST:PORT,...")]
    join: Option<String>,
    /// File with a token from `tidelog cluster join-token`, to join a cluster that requires its secret.
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
    /// File with the password of the user admin. A new cluster then requires logins from the start.
    #[arg(long, value_name = "FILE")]
    admin_password_file: Option<PathBuf>,
    /// Whether both ports use TLS: off, optional or required [default: off].
    #[arg(long, value_name = "MODE")]
    tls: Option<String>,
    /// Do not warn that other hosts can use the broker without a login.
    #[arg(long)]
    allow_anonymous: bool,
}

/// The config file of a broker.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigFile {
    /// Config file, in the format of `tidelog config print-default`.
    #[arg(long, env = "TIDELOG_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
}

impl ConfigFile {
    /// Reads the config file, then the environment, which overrides it.
    pub(crate) fn settings(&self) -> Result<Settings, CommandError> {
        let mut settings = Settings::default();
        if let Some(path) = &self.config {
            let bytes = fs::read(path).map_err(CommandError::at(path))?;
            settings.read_file_bytes(&path.display().to_string(), &bytes)?;
        }
        let variables =
            env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        settings.read_environment(variables)?;
        Ok(settings)
    }
}

impl Serve {
    pub(crate) fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let mut settings = self.settings()?;
        let _deleted_at_the_end = temporary_data_dir(&mut settings)?;
        let config = BrokerConfig::new(&settings)?;
        LogSettings::from_environment()?.start();
        raise_descriptor_limit();
        running::run_in_order(move |interrupt| serve(settings, config, interrupt, options))
    }

    fn settings(&self) -> Result<Settings, CommandError> {
        let mut settings = self.file.settings()?;
        let flags = [
            ("data_dir", self.data_dir.as_ref().map(|dir| dir.display().to_string())),
            ("node_id", self.node_id.map(|id| id.to_string())),
            ("listen", self.listen.clone()),
            ("advertise", self.advertise.clone()),
            ("http_listen", self.http.clone()),
            ("join", self.join.clone()),
            ("join_token_file", self.join_token_file.as_ref().map(|path| path.display().to_string())),
            ("admin_password_file", self.admin_password_file.as_ref().map(|path| path.display().to_string())),
            ("tls", self.tls.clone()),
            ("dev", self.dev.then(|| "true".to_owned())),
            ("allow_anonymous", self.allow_anonymous.then(|| "true".to_owned())),
        ];
        for (key, value) in flags.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            settings.set_flag(key, &value)?;
        }
        Ok(settings)
    }
}

/// Gives a broker with `dev` a new data directory, unless it has one.
pub(super) fn temporary_data_dir(settings: &mut Settings) -> Result<Option<TempDir>, CommandError> {
    if !settings.needs_temporary_dir() {
        return Ok(None);
    }
    let dir = TempDir::with_prefix("tidelog-dev-").map_err(CommandError::at(&env::temp_dir()))?;
    settings.set_flag("data_dir", &dir.path().display().to_string())?;
    Ok(Some(dir))
}

async fn serve(
    settings: Settings,
    config: BrokerConfig,
    mut interrupt: Interrupt,
    options: Options,
) -> Result<Outcome, CommandError> {
    let node_id = config.node_id.get();
    // A service manager sends SIGHUP whatever the settings are, so the signal must never end the broker.
    let mut hangups = signal(SignalKind::hangup()).map_err(RunError::Runtime)?;
    let reloads = config.tls != TlsMode::Off || config.accepts_jwts();
    let schemas = Schemas::load(&config)?;
    let start = Broker::start(&settings);
    let broker = tokio::select! {
        // Startup can safely be cancelled at any point, because all acknowledged data is already on disk.
        () = interrupt.asked() => return Ok(Outcome::Done),
        broker = start => broker.map_err(with_remedy)?,
    };
    let (address, http_address) = (broker.address(), broker.http_address());
    let local_cluster = |data_dir: &_| DevCluster::around(data_dir).map(DevCluster::for_console);
    let console = Console::new(&config, &broker, schemas, local_cluster);
    broker.set_pages(Arc::new(console));
    tracing::info!(node_id, %address, %http_address, "broker started");
    if let Some(warning) = unoptimised::WARNING {
        tracing::warn!("{warning}");
    }
    let mut output = Output::new(options.output);
    let scheme = if config.tls == TlsMode::Required { "https" } else { "http" };
    // Scripts wait for this line and read the address from it, so it does not name the other protocols.
    output.line(
        format_args!("broker {node_id} serves gRPC at {address}, HTTP at {scheme}://{http_address}"),
        || {
            json!({
                "type": "ready",
                "node_id": node_id,
                "address": address.to_string(),
                "http_address": http_address.to_string(),
            })
        },
    )?;
    output.finish()?;
    loop {
        tokio::select! {
            () = interrupt.asked() => break,
            () = broker.failed() => break,
            Some(()) = hangups.recv() => if reloads {
                tracing::info!("SIGHUP received, reloading certificates and JWT keys; other configs need a restart");
                broker.reload();
            } else {
                tracing::info!("SIGHUP received, nothing to reload without TLS or JWTs; other configs need a restart");
            },
        }
    }
    tracing::info!("clean shutdown started; a second signal stops the broker at once");
    broker.stop().await.map_err(with_remedy)?;
    tracing::info!("clean shutdown completed");
    Ok(Outcome::Done)
}

/// Raises the limit on open files to the hard limit. A busy partition keeps three files open, so the usual soft limit
/// allows only about 300 partitions.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but has one all the same.
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum.or(limit.current), ..limit }) {
        tracing::warn!(%error, limit = limit.current, "cannot raise the limit of open files");
    }
}

/// Log filter and format.
pub(crate) struct LogSettings {
    filter: EnvFilter,
    is_json: bool,
}

impl LogSettings {
    /// Reads the filter from TIDELOG_LOG or RUST_LOG, and the format from TIDELOG_LOG_FORMAT.
    pub(crate) fn from_environment() -> Result<Self, CommandError> {
        let set = ["TIDELOG_LOG", "RUST_LOG"].into_iter().find_map(|name| Some((name, env::var(name).ok()?)));
        let (variable, text) = set.unwrap_or(("TIDELOG_LOG", DEFAULT_FILTER.to_owned()));
        let is_all = text.contains("openraft") || matches!(text.trim(), "" | "off");
        let all = if is_all { text.clone() } else { format!("{LIBRARY_FILTER},{text}") };
        let filter = EnvFilter::builder().parse(with_broker_crates(&all)).map_err(|_| {
            let wanted = "filter; info or info,openraft=debug";
            CommandError::Logging { variable, text, wanted }
        })?;
        match env::var("TIDELOG_LOG_FORMAT").as_deref() {
            Err(_) | Ok("text") => Ok(Self { filter, is_json: false }),
            Ok("json") => Ok(Self { filter, is_json: true }),
            Ok(text) => {
                let (variable, wanted) = ("TIDELOG_LOG_FORMAT", "format; text or json");
                Err(CommandError::Logging { variable, text: text.to_owned(), wanted })
            }
        }
    }

    /// Installs the logger, which writes to standard error.
    fn start(self) {
        let lines = tracing_subscriber::fmt().with_env_filter(self.filter).with_writer(io::stderr);
        let subscriber = if self.is_json {
            Dispatch::new(lines.json().flatten_event(true).with_span_list(false).finish())
        } else {
            let has_colors = io::stderr().is_terminal() && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
            Dispatch::new(lines.with_ansi(has_colors).finish())
        };
        // Fails only if a logger is installed already. That logger is kept.
        drop(set_global_default(subscriber));
    }
}

fn with_remedy(error: BrokerError) -> CommandError {
    CommandError::Broker(match error {
        BrokerError::Config(error) => CommandError::Config(error).into(),
        BrokerError::Bind(bind) if bind.error.kind() == std::io::ErrorKind::AddrInUse => {
            let remedy = "choose another port with --listen, --http or extra_listen (0 picks a free port)";
            format!("{} is in use by another process; {remedy}", bind.address).into()
        }
        error => error.into(),
    })
}

/// Extends each directive for `tidelog_server` to the other crates of the broker.
fn with_broker_crates(filter: &str) -> String {
    let copies = filter.split(',').filter_map(|directive| directive.strip_prefix("tidelog_server")).map(|rest| {
        match rest.strip_prefix("::kafka") {
            Some(rest) => format!(",tidelog_kafka{rest}"),
            None => ["broker", "port", "grpc", "kafka", "amqp", "web", "mirror"]
                .map(|name| format!(",tidelog_{name}{rest}"))
                .concat(),
        }
    });
    copies.fold(filter.to_owned(), |all, copy| all + &copy)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_filter_for_the_server_covers_all_crates_of_the_broker() {
        assert_eq!(
            super::with_broker_crates("warn,tidelog_server=info,tidelog_server::kafka=debug"),
            "warn,tidelog_server=info,tidelog_server::kafka=debug,tidelog_broker=info,tidelog_port=info,\
             tidelog_grpc=info,tidelog_kafka=info,tidelog_amqp=info,tidelog_web=info,tidelog_mirror=info,tidelog_kafka=debug"
        );
    }
}
