//! `check-history`: checks a recorded history of client operations against the guarantees of the log.

#![forbid(unsafe_code)]

use std::error::Error;
use std::fs::File;
use std::io::{BufReader, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use tidelog_checker::{Status, check, check_accounts};

/// Checks a recorded history of client operations, with one JSON object per line.
///
/// Exit status: 0 if all guarantees hold, 1 if one is violated, 2 if the history has too little activity for a verdict
/// or cannot be read.
#[derive(Parser)]
#[command(name = "check-history")]
struct Arguments {
    /// The history file.
    file: PathBuf,
    /// Prints the verdict as JSON.
    #[arg(long)]
    json: bool,
    /// Checks a history of `prove --accounts`, or of `simulate` with `--accounts`, `--amqp` or `--mirror`.
    #[arg(long, conflicts_with = "json")]
    accounts: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match judge(&arguments) {
        Ok(Status::Valid) => ExitCode::SUCCESS,
        Ok(Status::Invalid) => ExitCode::from(1),
        Ok(Status::Unknown) => ExitCode::from(2),
        Err(error) => {
            eprintln!("check-history: {}: {error}", arguments.file.display());
            ExitCode::from(2)
        }
    }
}

fn judge(arguments: &Arguments) -> Result<Status, Box<dyn Error>> {
    let history = BufReader::new(File::open(&arguments.file)?);
    let mut stdout = std::io::stdout().lock();
    if arguments.accounts {
        let statement = check_accounts(history)?;
        write!(stdout, "{statement}")?;
        return Ok(statement.status());
    }
    let verdict = check(history)?;
    match arguments.json {
        true => writeln!(stdout, "{}", verdict.to_json())?,
        false => write!(stdout, "{verdict}")?,
    }
    Ok(verdict.status())
}
