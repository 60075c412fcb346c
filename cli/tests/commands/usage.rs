//! Help texts and usage errors.

use crate::shell::run;

#[test]
fn every_command_has_help_with_an_example() {
    let verbs = "log dump, log verify, log export, serve, topic create, topic list, topic describe, topic alter, \
        topic add-partitions, topic delete, topic delete-records, produce, consume, replay, route, cluster health, \
        context add, context use, context list, context remove, config check, config print-default, completions";
    for verb in verbs.split(", ") {
        let help = run(&format!("{verb} --help"));
        assert_eq!((help.code, help.stderr.as_str()), (0, ""), "{verb}");
        assert!(help.stdout.contains(&format!("\n  tidelog {verb}")), "{}", help.stdout);
        assert!(help.stdout.contains("--output <FORMAT>"), "{}", help.stdout);
    }
}

/// An empty value alone is not a tombstone, so the help must show how to write one.
#[test]
fn the_help_of_produce_shows_how_to_write_a_tombstone() {
    let help = run("produce --help").stdout;
    let (_, example) = help.split_once("(a tombstone):\n").expect("it has an example");
    assert!(example.trim_start().starts_with("tidelog produce orders -k customer-7 --value '' --null"), "{help}");
}

#[test]
fn completions_are_written_for_each_shell() {
    for shell in ["bash", "zsh", "fish"] {
        let run = run(&format!("completions {shell}"));
        assert!(run.code == 0 && run.stdout.contains("TIDELOG_COMPLETE"), "{shell}: {run:?}");
    }
}

#[test]
fn contradictory_and_invalid_arguments_are_usage_errors() {
    for (line, expected) in [
        ("consume t -o 10:5", "the range ends at 5 before it starts at 10"),
        ("consume t -o begin", "\"begin\" is not an offset; allowed are start, end"),
        ("consume t -o @soon", "\"soon\" is not a time"),
        ("consume t -f %x", "%x is not a field"),
        ("consume t -f %v --output json", "--format and --output json exclude each other"),
        ("consume t -f %v --meta-only", "cannot be used with"),
        ("consume t -p x", "invalid value 'x'"),
        ("consume t -n -1", "-1"),
        ("consume t --bootstrap h:1 --context c", "cannot be used with"),
        ("produce t -f %k%v", "nothing separates two fields"),
        ("produce t -f '%o %v'", "%o is only for output"),
        ("produce t -H x", "a header is NAME:VALUE"),
        ("produce t -z zstd", "possible values: none, gzip, lz4"),
        ("produce t --acks two", "possible values: all, leader, none"),
        ("produce t -p 1 --partitioner sticky", "--partition needs --partitioner manual"),
        ("produce t --partitioner manual", "--partitioner manual needs --partition N"),
        ("produce t -f %v -v x", "are for files and standard input"),
        ("produce t -v x file", "cannot be used with"),
        ("replay t --from 5 --to 3 --into stdout", "the range ends at 3 before it starts at 5"),
        ("replay t --from x --to 3 --into stdout", "\"x\" is not an offset"),
        ("replay t --from start --to end --into topic:t", "cannot be replayed into itself"),
        ("replay t --from start --to end --into nowhere", "stdout, file:PATH and topic:NAME"),
        ("replay t --from start --to end --into stdout --speed fast", "is not a speed"),
        ("replay t --from start --to end --into stdout --rate 5xb", "\"5xb\" is not a size"),
        ("replay t --from start --to end --into stdout --state f", "--state needs --into"),
        ("topic create t -c novalue", "a config is set by key=value"),
        ("topic delete-records t --before 1", "a partition is TOPIC/N"),
        ("topic delete-records t/0 --before -1", "-1"),
        ("serve --data-dir d --listen here", "--listen: listen = \"here\""),
        ("context add c nowhere:x", "\"nowhere:x\": the port must be a number"),
        ("cluster health --timeout 5", "--exit-when-healthy"),
        ("completions cobol", "possible values"),
        ("log burn x", "--help"),
        ("log export only-one", "--help"),
        ("log verify x --output xml", "--help"),
        ("log dump", "--help"),
        ("log", "--help"),
        ("", "--help"),
        // If the user passes a flag from another tool, the error suggests the Tidelog equivalent.
        ("topic describe --topic orders", "name the topic without a flag"),
        ("group seek g --to-earliest", "use --to start"),
        ("consume t --max-messages 3", "use --count N"),
        ("produce t --property parse.key=true", "use --format"),
        ("consume t -e", "use --offsets :end"),
        ("topic produce t", "use the command: tidelog produce"),
        ("queue dlq list billing", "name the queue first"),
        ("group seek g --to end --topics t:0", "--topics t --partitions 0"),
        ("group seek g --to end -p 0", "--topics"),
        ("group seek g --to '2026-03-01 06:38'", "a time starts with @"),
        ("produce t --csv --separator ab", "a separator is one ASCII character"),
        ("consume t --unheard-of", "unexpected argument '--unheard-of' found"),
    ] {
        let run = run(line);
        assert_eq!((run.code, run.stdout.as_str()), (2, ""), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(expected), "{line}: {}", run.stderr);
        // clap's tip `use '-- --property'` must not appear: following it would treat the flag as a file or topic name.
        assert!(!run.stderr.contains("as a value"), "{line}: {}", run.stderr);
    }
}
