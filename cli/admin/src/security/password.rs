//! Reads and generates passwords. No flag takes one, because other users can read a command line.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use tidelog_client::NewPassword;
use tidelog_command::error::{CommandError, SecurityError};
use tidelog_proto::security::Secret;
use tidelog_proto::security::crypto::random;

/// Where a new password comes from.
#[derive(Clone, Debug, Args)]
pub struct PasswordSource {
    /// Read the password from the standard input. By default, a random one is generated and printed once.
    #[arg(long)]
    password_stdin: bool,
}

impl PasswordSource {
    /// Returns the hashed password, and the password itself if it was generated.
    pub(super) fn password(&self) -> Result<(NewPassword, Option<Secret>), CommandError> {
        // The `p` keeps the password from starting with a dash, which other programs would take for a flag.
        let generated = (!self.password_stdin).then(|| Secret::new(format!("p{}", BASE64.encode(random::<18>()))));
        let password = generated.clone().map_or_else(|| read("New password: "), Ok)?;
        Ok((NewPassword::new(password.expose()).map_err(SecurityError::Password)?, generated))
    }
}

/// Reads a password from the standard input. At a terminal, asks for it without showing it.
pub(super) fn read(prompt: &str) -> Result<Secret, CommandError> {
    let stdin = io::stdin();
    let shown = tcgetattr(&stdin).ok();
    if let Some(mut hidden) = shown.clone() {
        hidden.local_modes.remove(LocalModes::ECHO);
        hidden.local_modes.insert(LocalModes::ECHONL);
        tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(|error| SecurityError::Input(error.into()))?;
    }
    let line = ask(prompt);
    // If this fails, the terminal is gone.
    shown.inspect(|shown| _ = tcsetattr(&stdin, OptionalActions::Now, shown));
    line.map(Secret::new)
}

/// Reads one line from the standard input, and shows the prompt at a terminal.
pub(super) fn ask(prompt: &str) -> Result<String, CommandError> {
    if io::stdin().is_terminal() {
        drop(write!(io::stderr(), "{prompt}"));
    }
    let mut line = String::new();
    io::stdin().lock().take(4096).read_line(&mut line).map_err(SecurityError::Input)?;
    Ok(line.trim_start_matches('\u{feff}').trim().to_owned())
}

/// Returns the end of a message that shows a generated password.
pub(super) fn shown(generated: Option<&Secret>) -> String {
    generated.map_or_default(|password| format!("; its password, which is shown only once:\n{}", password.expose()))
}
