//! Runs `tidelog serve`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, io};

use serde_json::Value;

use crate::process::Process;

/// Returns a command that runs `program` without the Tidelog settings of this process.
#[must_use]
pub fn tidelog(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    let is_setting = |name: &str| name.starts_with("TIDELOG_") || name == "RUST_LOG";
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_setting)) {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

/// Sets the variable `TIDELOG_KEY=value` for each space-separated `key=value`. The last value of a key counts.
///
/// # Panics
/// If a setting has no `=`.
pub fn configure(command: &mut Command, settings: &str) {
    for (key, value) in settings.split_whitespace().map(|setting| setting.split_once('=').expect("key=value")) {
        command.env(format!("TIDELOG_{}", key.to_uppercase()), value);
    }
}

/// Makes a `tidelog` command run a broker, by default on free loopback ports. `configs` is as in [`configure`].
#[must_use]
pub fn serve(mut command: Command, data_dir: &Path, configs: &str) -> Command {
    command.args(["serve", "--output", "json", "--data-dir"]).arg(data_dir);
    configure(&mut command, &format!("listen=127.0.0.1:0 http_listen=127.0.0.1:0 disk_reserve_bytes=0 {configs}"));
    command
}

/// A running broker. Dropping it kills the process.
#[derive(Debug)]
pub struct BrokerProcess {
    /// The process.
    pub process: Process,
    /// The address for clients.
    pub address: String,
    /// The address of the console and the metrics.
    pub http_address: String,
}

impl BrokerProcess {
    /// Runs a command from [`serve`], and waits until the broker is ready. If the command's standard error is piped,
    /// the broker's log goes to the output of the calling test.
    ///
    /// # Errors
    /// If the broker exits, or is not ready in time.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut process = Process(command.stdout(Stdio::piped()).spawn()?);
        process.forward_errors();
        let (process, line) = process.await_first_line()?;
        let ready: Value = serde_json::from_str(&line).unwrap_or_default();
        let field = |name: &str| {
            let text = ready[name].as_str().filter(|_| ready["type"] == "ready");
            text.map(str::to_owned).ok_or_else(|| io::Error::other(format!("the broker printed no {name}, but {line}")))
        };
        Ok(Self { address: field("address")?, http_address: field("http_address")?, process })
    }
}
