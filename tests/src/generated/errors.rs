//! `docs/reference/errors.md`: every error of the network API, and every exit code of the command line.

use std::fmt::Write as _;

use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};

use super::{cell, check};

/// Includes the CLI's source file directly, because the CLI crate has no library to import. The file depends on no
/// other module.
#[expect(unreachable_pub, reason = "the file belongs to a library")]
#[path = "../../../cli/command/src/terminal/exit_status.rs"]
mod exit_status;

const BEGINNING: &str = "\
# Errors

Generated from the code by `just documents`.

## Errors of the network API

A response contains one of these errors for each topic, partition or group that failed. Its message names the value and the limit.
After a retriable error, the same request may succeed later or at another broker. Producers and consumers of the Rust client
retry it. Codes below 1000 have the same meaning as in Kafka, and no code is ever reused. Kafka's clients get 45 instead
of 46, because some take 46 for the success of other records.

| Code | Name | Retriable | What it means | What to do |
|---|---|---|---|---|
";

const EXIT_CODES: &str = "
## Exit codes of the command line

A message on the standard error names the problem and the solution.

| Exit code | Meaning |
|---|---|
";

#[test]
fn errors_are_documented() {
    let mut text = BEGINNING.to_owned();
    let closed = ErrorCode::ALL.iter().map(|it| (it.number(), it.name(), it.retriable(), it.meaning(), it.advice()));
    let mut codes: Vec<_> = closed.collect();
    let extended = ExtendedErrorCode::ALL.iter();
    codes.extend(extended.map(|it| (it.number(), it.name(), it.retriable(), it.meaning(), it.advice())));
    codes.sort_unstable();
    for (number, name, retriable, meaning, advice) in codes {
        let (retriable, meaning, advice) = (if retriable { "yes" } else { "no" }, cell(meaning), cell(advice));
        writeln!(text, "| {number} | `{name}` | {retriable} | {meaning} | {advice} |")
            .expect("writing to a string never fails");
    }
    text.push_str(EXIT_CODES);
    for status in exit_status::ExitStatus::ALL {
        writeln!(text, "| {} | {} |", status.number(), status.meaning()).expect("writing to a string never fails");
    }
    check("docs/reference/errors.md", &text);
}
