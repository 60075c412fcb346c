//! Finds reported log end offsets that exclude an acknowledged record, and log start offsets that move back.

use std::collections::HashMap;

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Moment, Outcome};

/// The lowest log start offset and log end offset that a partition may report.
#[derive(Clone, Copy, Debug, Default)]
struct Least {
    start: u64,
    end: u64,
}

pub(crate) fn check(history: &History, anomalies: &mut Anomalies) {
    // Lower bounds for the offsets that a partition may report. `known` holds the current bounds. `asked` holds the
    // bounds at the start of each `ListOffsets` request.
    let mut known: HashMap<&str, Least> = HashMap::new();
    let mut asked: HashMap<usize, Least> = HashMap::new();
    for moment in history.moments() {
        match moment {
            Moment::Begun(place, operation) => {
                if let Action::ListOffsets { partition, .. } = &operation.action {
                    asked.insert(place, known.get(partition.as_str()).copied().unwrap_or_default());
                }
            }
            Moment::Ended(place, operation) if operation.outcome == Outcome::Ok => match &operation.action {
                Action::Send { partition, records } => {
                    let known = known.entry(partition).or_default();
                    let behind = records.iter().filter_map(|(_, offset)| Some((*offset)? + 1)).max();
                    known.end = known.end.max(behind.unwrap_or(0));
                }
                Action::ListOffsets { partition, start, end } => {
                    let least = asked.remove(&place).unwrap_or_default();
                    if *end < least.end {
                        let least = least.end;
                        anomalies
                            .add(Rule::EndStale, || format!("{partition} ends at {end}, but ended at {least} before"));
                    }
                    if *start < least.start {
                        let least = least.start;
                        anomalies.add(Rule::StartStale, || {
                            format!("{partition} starts at {start}, but started at {least} before")
                        });
                    }
                    let known = known.entry(partition).or_default();
                    (known.start, known.end) = (known.start.max(*start), known.end.max(*end));
                }
                _ => {}
            },
            Moment::Ended(..) => {}
        }
    }
}
