//! The ledger: a Markdown table of past campaigns (long randomized test runs), with one row per campaign and test
//! method.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

/// The path of the ledger file, relative to the root of the source tree.
const PATH: &str = "target/campaign/ledger.md";

const HEAD: &str = "| Date | Commit | Layer | Minutes | Done | Found |\n|---|---|---|---|---|---|\n";

/// One row of the ledger: what one test method did and found during one campaign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    date: String,
    commit: String,
    layer: String,
    pub(crate) minutes: u64,
    done: BTreeMap<String, u64>,
    /// Commands that reproduce the violations that were found.
    pub(crate) found: Vec<String>,
}

/// The result of one round.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// What the round did, as pairs of a name and a count, such as `("seeds", 100)`.
    pub(crate) done: Vec<(String, u64)>,
    pub(crate) found: Option<String>,
    /// Why this machine cannot run the test method; `None` if it can.
    pub(crate) obstacle: Option<String>,
}

impl Entry {
    pub(crate) fn new(date: String, commit: String, layer: &str) -> Self {
        Self { date, commit, layer: layer.to_owned(), minutes: 0, done: BTreeMap::new(), found: Vec::new() }
    }

    pub(crate) fn add(&mut self, round: Round) {
        for (what, count) in round.done {
            *self.done.entry(what).or_default() += count;
        }
        self.found.extend(round.found);
    }

    pub(crate) fn count(&self, what: &str) -> u64 {
        self.done.get(what).copied().unwrap_or(0)
    }

    /// Parses a line of the table; `None` for other lines.
    fn parse(line: &str) -> Option<Self> {
        let cells: Vec<&str> = line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ").collect();
        let [date, commit, layer, minutes, done, found] = cells[..] else { return None };
        let mut entry = Self::new(date.to_owned(), commit.to_owned(), layer);
        entry.minutes = minutes.parse().ok()?;
        for part in done.split(", ").filter(|part| !part.is_empty()) {
            let (count, what) = part.split_once(' ')?;
            entry.done.insert(what.to_owned(), count.parse().ok()?);
        }
        entry.found.extend((found != "nothing").then(|| found.to_owned()));
        Some(entry)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { date, commit, layer, minutes, .. } = self;
        let done: Vec<String> = self.done.iter().map(|(what, count)| format!("{count} {what}")).collect();
        let found = if self.found.is_empty() { "nothing".to_owned() } else { self.found.join("; ") };
        write!(f, "| {date} | {commit} | {layer} | {minutes} | {} | {found} |", done.join(", "))
    }
}

/// The results of all campaigns that were run in this checkout.
#[derive(Debug)]
pub(crate) struct Ledger(Vec<Entry>);

impl Ledger {
    /// Reads the ledger file, and creates it if it does not exist yet.
    pub(crate) fn read() -> io::Result<Self> {
        if !Path::new(PATH).exists() {
            fs::create_dir_all(Path::new(PATH).parent().expect("the ledger is in a folder"))?;
            fs::write(PATH, HEAD)?;
        }
        Ok(Self(fs::read_to_string(PATH)?.lines().filter_map(Entry::parse).collect()))
    }

    /// Appends a line with one write, so campaigns can run concurrently.
    pub(crate) fn append(&mut self, entry: Entry) -> io::Result<()> {
        OpenOptions::new().append(true).open(PATH)?.write_all(format!("{entry}\n").as_bytes())?;
        self.0.push(entry);
        Ok(())
    }

    /// Sums one counter of the test method `layer` over all campaigns. `what` names the counter, such as "seeds".
    pub(crate) fn total(&self, layer: &str, what: &str) -> u64 {
        self.0.iter().filter(|entry| entry.layer == layer).map(|entry| entry.count(what)).sum()
    }

    /// Formats the totals of all campaigns, with one line per method.
    pub(crate) fn totals(&self) -> String {
        let mut layers: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
        for entry in &self.0 {
            let sums = layers.entry(&entry.layer).or_default();
            *sums.entry("minutes").or_default() += entry.minutes;
            for (what, count) in &entry.done {
                *sums.entry(what).or_default() += count;
            }
        }
        let line = |(layer, sums): (&&str, &BTreeMap<&str, u64>)| {
            let sums: Vec<String> = sums.iter().map(|(what, sum)| format!("{sum} {what}")).collect();
            format!("{layer}: {}\n", sums.join(", "))
        };
        layers.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed_as_written_and_summed() {
        let mut entry = Entry::new("2026-12-17".to_owned(), "0123abc+".to_owned(), "kills");
        let round = |count, found: Option<&str>| Round {
            done: vec![("kill".to_owned(), count), ("leader changes".to_owned(), 2)],
            found: found.map(str::to_owned),
            obstacle: None,
        };
        entry.add(round(3, None));
        let failed = Entry { found: vec!["prove".to_owned()], ..Entry::new("d".to_owned(), "c".to_owned(), "fuzz") };
        assert_eq!(Entry::parse(&failed.to_string()), Some(failed));
        let line = "| 2026-12-17 | 0123abc+ | kills | 0 | 3 kill, 2 leader changes | nothing |";
        assert_eq!(entry.to_string(), line);
        assert_eq!(Entry::parse(line), Some(entry.clone()));
        entry.add(round(4, Some("prove --brokers 3: lost-write")));
        assert_eq!(Entry::parse(&entry.to_string()), Some(entry.clone()));
        for other in ["", "# Ledger", "|---|---|---|---|---|---|", "| Date | Commit | Layer | Minutes | Done | Found |"]
        {
            assert_eq!(Entry::parse(other), None, "{other}");
        }
        let ledger = Ledger(vec![entry.clone(), Entry::new(String::new(), String::new(), "fuzz"), entry]);
        assert_eq!(ledger.total("kills", "kill"), 14);
        assert_eq!(ledger.totals(), "fuzz: 0 minutes\nkills: 14 kill, 8 leader changes, 0 minutes\n");
    }
}
