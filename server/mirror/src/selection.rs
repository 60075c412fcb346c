//! The patterns by which a mirror chooses topics, groups and queues.

use regex::{Regex, RegexBuilder};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::MirrorDefinition;

/// The longest pattern, which can list several hundred names.
const PATTERN_BYTES_MAX: usize = 16 * 1024;

#[derive(Debug)]
pub(crate) struct Selection {
    topics: Regex,
    excluded_topics: Regex,
    groups: Regex,
}

/// A pattern of a mirror cannot be used. `what` names the things that it selects.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("the pattern of the {what} exceeds {PATTERN_BYTES_MAX} bytes")]
    TooLong { what: &'static str },
    #[error("the pattern of the {what} is no regular expression, such as 'orders|audit.*': {}", last_line(error))]
    Invalid { what: &'static str, error: regex::Error },
}

impl Selection {
    pub(crate) fn of(definition: &MirrorDefinition) -> Result<Self, PatternError> {
        Ok(Self {
            topics: compile("topics", &definition.topics)?,
            excluded_topics: compile("excluded topics", &definition.excluded_topics)?,
            groups: compile("groups", &definition.groups)?,
        })
    }

    pub(crate) fn has_topic(&self, name: &str) -> bool {
        self.topics.is_match(name) && !self.excludes(name)
    }

    pub(crate) fn excludes(&self, topic: &str) -> bool {
        self.excluded_topics.is_match(topic)
    }

    pub(crate) fn has_group(&self, name: &str) -> bool {
        !name.is_empty() && self.groups.is_match(name)
    }

    /// Checks whether a queue is selected. A queue of dead letters is selected together with its queue.
    pub(crate) fn has_queue(&self, name: &str) -> bool {
        self.has_group(name.strip_suffix(DLQ_SUFFIX).unwrap_or(name))
    }
}

fn compile(what: &'static str, pattern: &str) -> Result<Regex, PatternError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(PatternError::TooLong { what });
    }

    // MirrorMaker separates patterns by commas. Within braces, a comma is part of a repetition.
    let alternatives = || pattern.split(',').map(str::trim).collect::<Vec<_>>().join("|");
    let pattern = if pattern.contains('{') { pattern.to_owned() } else { alternatives() };
    let build = |text: &str| RegexBuilder::new(text).size_limit(4 * 1024 * 1024).build();
    // Compile the pattern alone first, because the added brackets could balance those of an invalid one.
    build(&pattern)
        .and_then(|_| build(&format!("^(?:{pattern})$")))
        .map_err(|error| PatternError::Invalid { what, error })
}

/// Returns the last line of an error. The earlier ones quote the pattern, and mark the mistake in it.
fn last_line(error: &regex::Error) -> String {
    error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}
