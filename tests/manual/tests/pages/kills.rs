//! Kills the program of `docs/develop/rust/own-offsets.md` while it writes to its database.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use tidelog_testkit::{PATIENCE, Process, poll};

use crate::terminal::{Terminal, built};

const KILLS: usize = 20;

/// How many uncounted records each run finds at least, so that the kill usually comes before the last of them.
const BACKLOG: usize = 100;

#[test]
fn a_member_that_is_killed_20_times_counts_each_record_once() {
    let mut terminal = Terminal::open();
    terminal.run("tidelog topic create visits -p 3").unwrap();
    let mut produced = 0;
    // An upper bound of the counted records: a run may be killed between a commit and its line of output.
    let mut counted_max = 0;
    let mut kills = 0;
    for run in 0.. {
        assert!(run < 10 * KILLS, "the program finishes its backlog before it is killed");
        // Each record names another page, so each count must end at 1.
        let end = counted_max + BACKLOG;
        let pages = format!("seq {} {end} | sed 's/.*/&=&/'", produced + 1);
        terminal.run(&format!("{pages} | tidelog produce visits -f %k=%v")).unwrap();
        produced = end;

        let mut member = start(&terminal);
        poll("the member counts records", || (printed(&terminal).lines().count() > run % 7).then_some(()));
        member.0.kill().unwrap();
        assert_eq!(member.wait(), 128 + 9, "the member has ended by itself");

        // Only a kill that leaves uncounted records has interrupted the work.
        counted_max += printed(&terminal).lines().count() + 1;
        kills += usize::from(counted_max < produced);
        if kills == KILLS {
            break;
        }
    }

    // The member has counted everything when it has counted one more record in each partition.
    let member = start(&terminal);
    for partition in 0..3 {
        produced += 1;
        terminal.run(&format!("tidelog produce visits -p {partition} -v {produced}")).unwrap();
        let last = format!("{produced}: 1");
        poll("the member catches up", || printed(&terminal).lines().any(|line| line == last).then_some(()));
    }
    member.stop(PATIENCE).unwrap();

    let counts = stored_counts(&terminal);
    let wrong: Vec<_> = (1..=produced).map(|page| (page, counts.get(&page))).filter(|it| it.1 != Some(&1)).collect();
    assert!(wrong.is_empty(), "pages with their wrong counts: {wrong:?}");
}

fn start(terminal: &Terminal) -> Process {
    let folder = terminal.folder();
    let mut command = Command::new(built("visits"));
    command.current_dir(folder).env("TIDELOG_BOOTSTRAP", terminal.bootstrap());
    command.stdout(File::create(folder.join("counted.txt")).unwrap());
    command.stderr(File::create(folder.join("errors.txt")).unwrap());
    Process::spawn(&mut command)
}

/// Returns the output of the latest run: one line after each commit.
fn printed(terminal: &Terminal) -> String {
    fs::read_to_string(terminal.folder().join("counted.txt")).unwrap()
}

fn stored_counts(terminal: &Terminal) -> BTreeMap<usize, u64> {
    let database = Database::open(terminal.folder().join("visits.redb")).unwrap();
    let counts = database.begin_read().unwrap().open_table(TableDefinition::<&str, u64>::new("counts")).unwrap();
    let entries = counts.iter().unwrap().map(Result::unwrap);
    entries.map(|(page, visits)| (page.value().parse().unwrap(), visits.value())).collect()
}
