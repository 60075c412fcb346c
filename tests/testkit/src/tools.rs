//! Reports the tests that cannot run on this machine.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};
use std::{env, thread};

/// Reports that the calling test cannot run, such as for lack of a tool. The test then returns, and counts as passed.
///
/// # Panics
/// If the environment variable `CI` is set: there, every test must run.
pub fn not_run(reason: &str) {
    let report = format!("NOT RUN: {}: {}", thread::current().name().unwrap_or("a test"), reason.trim_end());
    assert!(env::var_os("CI").is_none(), "{report}");
    // The test harness would hide the output of `eprintln!`, because the test passes. The first line break ends the
    // harness's current line, so that `tests/all` finds the report at the start of one.
    io::stderr().write_all(format!("\n{report}\n").as_bytes()).ok();
}

/// Runs `program` with `arguments`, to find out whether it works here. If it is missing or fails, calls [`not_run`] and
/// returns `true`.
#[must_use]
pub fn lacks_tool(program: &str, arguments: &[&str]) -> bool {
    let cause = match Command::new(program).args(arguments).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return false,
        Ok(output) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            errors.lines().last().map_or_else(|| output.status.to_string(), str::to_owned)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => "it is not in PATH".to_owned(),
        Err(error) => error.to_string(),
    };
    not_run(&format!("cannot run {program}: {cause}"));
    true
}
