//! Each test changes a valid history, so that it violates a rule.

use crate::anomalies::Rule;
use crate::{Status, Verdict};

/// Transfer 1 commits, transfer 2 aborts, and transfer 3 has an unknown outcome. Each line has a process, an event and
/// its fields.
const VALID: &str = r#"1 begin "role":"transfer","records":2,"inputs":[]
0 stable "partition":"a","stable":0,"end":1
1 committing
8 read "partition":"a","records":[[0,1,0,-5]]
1 committed
2 begin "role":"transfer","records":1,"inputs":[]
2 aborted
3 begin "role":"transfer","records":2,"inputs":[]
3 committing
4 begin "role":"copy","records":2,"inputs":[["a",0],["b",0]]
4 committed
5 begin "role":"forward","records":2,"inputs":[["a",0],["b",0]]
5 committing
9 read "partition":"a","records":[[0,1,0,-5]]
9 read "partition":"b","records":[[0,1,1,5]]
9 read "partition":"c","records":[[0,4,0,0],[1,4,1,0]]
9 read "partition":"d","records":[[0,5,0,0],[1,5,1,0]]
0 stable "partition":"a","stable":3,"end":3
9 final "open":[],"offsets":{"a":1,"b":1},"accepted":{"a":[0],"b":[0]}"#;

fn judge(story: &str, seconds_per_line: usize) -> Verdict {
    let line = |(number, line): (usize, &str)| {
        let (words, time) = (Vec::from_iter(line.split(' ')), number * seconds_per_line * 1_000_000_000);
        let (process, event) = (words[0], words[1]);
        let fields = words.get(2).map_or(String::new(), |fields| format!(",{fields}"));
        format!(r#"{{"time":{time},"process":{process},"kind":"ok","action":"transaction","event":"{event}"{fields}}}"#)
    };
    crate::check(Vec::from_iter(story.lines().enumerate().map(line)).join("\n").as_bytes()).unwrap()
}

/// Replaces the first occurrence of each text, and compares the violated rules.
#[track_caller]
fn breaks(changes: &[(&str, &str)], rules: &[Rule]) {
    let story = changes.iter().fold(VALID.to_owned(), |story, (old, new)| story.replacen(old, new, 1));
    assert_eq!(judge(&story, 1).anomalies.rules(), rules);
}

#[test]
fn readers_receive_only_committed_records() {
    breaks(&[("1 committing\n", "")], &[Rule::OpenRead]);
    breaks(&[("1 committed", "1 aborted")], &[Rule::AbortedRead]);
    breaks(&[("[1,5,1,0]", "[1,5,1,0],[2,5,2,0]")], &[Rule::Phantom]);
    breaks(
        &[(r#""transfer","records":1,"inputs":[]"#, r#""copy","records":1,"inputs":[["a",1]]"#)],
        &[Rule::AbortedRead],
    );
}

#[test]
fn readers_skip_and_repeat_nothing() {
    breaks(&[(r#""a","records":[[0,1,0,-5]]"#, r#""b","records":[[0,1,1,5],[0,1,1,5]]"#)], &[Rule::DivergentRead]);
    breaks(&[("9 read", "8 read \"partition\":\"c\",\"records\":[[1,4,1,0]]\n9 read")], &[Rule::DivergentRead]);
}

#[test]
fn a_transaction_is_whole_or_absent_even_with_an_unknown_outcome() {
    breaks(&[("3 committing", "3 committed")], &[Rule::LostTransaction]);
    breaks(&[(r#""records":2"#, r#""records":3"#)], &[Rule::TornTransaction]);
    breaks(&[(",[1,5,1,0]", "")], &[Rule::TornTransaction, Rule::LostOutput]);
}

#[test]
fn the_sum_of_all_accounts_is_constant() {
    breaks(&[("[0,1,1,5]", "[0,1,1,6]")], &[Rule::WrongSum]);
}

#[test]
fn a_fenced_producer_cannot_commit() {
    breaks(&[("2 aborted", "2 fenced\n2 committing\n2 committed")], &[Rule::FencedCommit]);
    breaks(&[("5 committing", "5 fenced\n5 committing")], &[Rule::AbortedRead]);
}

#[test]
fn offsets_and_accepts_count_exactly_if_their_output_does() {
    let no_forward = ("[0,5,0,0],[1,5,1,0]", "");
    breaks(&[no_forward], &[Rule::LostOutput]);
    breaks(&[("[0,4,0,0],[1,4,1,0]", ""), ("4 committed", "4 aborted")], &[Rule::LostOutput]);
    breaks(&[(r#""b":1"#, r#""b":0"#)], &[Rule::UnconsumedInput]);
    breaks(&[(r#""b":[0]"#, r#""b":[]"#)], &[Rule::UnconsumedInput]);
    breaks(&[no_forward, (r#""a":[0],"b":[0]"#, "")], &[Rule::Unfinished]);
}

#[test]
fn an_input_has_one_output() {
    breaks(&[("forward", "copy")], &[Rule::LostOutput, Rule::DuplicateOutput]);
    breaks(&[("[1,5,1,0]", "[1,5,1,0],[2,5,1,0]")], &[Rule::Duplicate, Rule::DuplicateOutput]);
}

#[test]
fn the_last_stable_offset_rises_to_the_high_watermark() {
    breaks(&[(r#""stable":0,"end":1"#, r#""stable":4,"end":4"#)], &[Rule::StableDecrease]);
    breaks(&[(r#""stable":0"#, r#""stable":2"#)], &[Rule::StableBeyondEnd]);
    breaks(&[(r#""stable":3"#, r#""stable":2"#)], &[Rule::StuckTransaction]);
    breaks(&[(r#""open":[]"#, r#""open":["id"]"#)], &[Rule::StuckTransaction]);
}

#[test]
fn too_little_progress_proves_nothing() {
    let commit = |(id, role)| format!("{id} begin \"role\":\"{role}\",\"records\":0,\"inputs\":[]\n{id} committed\n");
    let commits: String = (10..).zip(["transfer", "copy", "forward"].repeat(3)).map(commit).collect();
    let busy = format!("{commits}{VALID}");
    assert_eq!(judge(&busy, 1).status(), Status::Valid);
    for (story, seconds_per_line) in [(VALID, 1), (&commits, 1), (&busy, 60)] {
        assert_eq!(judge(story, seconds_per_line).status(), Status::Unknown);
    }
}
