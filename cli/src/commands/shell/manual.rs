//! `tidelog manual`: generates the manual pages.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Command};
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};

#[derive(Clone, Debug, Args)]
pub(crate) struct Manual {
    /// Directory to write to, such as ~/.local/share/man/man1.
    dir: PathBuf,
}

impl Manual {
    pub(crate) fn run(&self, options: Options, program: Command) -> Result<Outcome, CommandError> {
        let written = fs::create_dir_all(&self.dir).and_then(|()| clap_mangen::generate_to(program, &self.dir));
        written.map_err(CommandError::at(&self.dir))?;
        let text = format!("the manual pages are in {}", self.dir.display());
        options.print_line(text, || json!({ "type": "manual", "dir": self.dir }))
    }
}
