//! The mark with which a route says what its committed offsets belong to.

use std::collections::BTreeMap;
use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use tidelog_client::{GroupDescription, OffsetCommit};

const PREFIX: &str = "tidelog-route";

/// The last word in the mark of a route that decodes. No percent-encoded filter has this form.
const SCHEMAS: &str = " %schemas";

/// The characters that are percent-encoded in the text of a filter.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// A longer filter is left out of the mark, because each commit repeats the mark for each partition.
const FILTER_BYTES_MAX: usize = 256;

/// The metadata of the offsets with which an operator creates a group. A route may take them, because no application has
/// read with them. It is valid Base64, for clients that decode the metadata of their offsets.
pub const UNREAD_GROUP: &str = "TidelogSeek1";

/// The metadata of a route's offset: `tidelog-route TOPIC TOPIC_ID FILTER [TEXT] [%schemas]`. Readers ignore further words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteMark {
    /// The name of the target.
    pub topic: String,
    /// The id of the target. It differs in another cluster, and after the topic is created again.
    pub topic_id: String,
    /// A checksum of the filter.
    pub filter: u32,
    /// The filter, for display; `None` without one, or if it was too long to be stored.
    pub filter_text: Option<String>,
    /// Whether the route has a registry or a schema file.
    pub has_schemas: bool,
}

impl RouteMark {
    /// Returns `None` if the metadata is not that of a route.
    pub fn parse(metadata: &str) -> Option<Self> {
        let has_schemas = metadata.contains(SCHEMAS);
        let metadata = metadata.split(SCHEMAS).next()?;
        let [PREFIX, topic, topic_id, filter, ..] = metadata.split(' ').collect::<Vec<_>>()[..] else { return None };
        let filter_text = metadata.split(' ').nth(4).map(|text| percent_decode_str(text).decode_utf8_lossy().into());
        Some(Self {
            topic: topic.to_owned(),
            topic_id: topic_id.to_owned(),
            filter: filter.parse().ok()?,
            filter_text,
            has_schemas,
        })
    }
}

impl fmt::Display for RouteMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX} {} {} {}", self.topic, self.topic_id, self.filter)?;
        let text = self.filter_text.as_ref().map(|text| utf8_percent_encode(text, ESCAPED).to_string());
        text.filter(|text| text.len() <= FILTER_BYTES_MAX).map_or(Ok(()), |text| write!(f, " {text}"))?;
        f.write_str(if self.has_schemas { SCHEMAS } else { "" })
    }
}

/// Gives new offsets the marks of those that they replace, so that a route recognises its group after a seek. The
/// offsets of a group that only operators have set get [`UNREAD_GROUP`].
pub fn with_marks(mut commits: Vec<OffsetCommit>, group: Option<&GroupDescription>) -> Vec<OffsetCommit> {
    let marks = group.iter().flat_map(|group| &group.partitions).filter_map(|it| {
        let metadata = &it.committed.as_ref()?.metadata;
        RouteMark::parse(metadata).and(Some(((it.topic.as_ref()?.as_str(), it.partition.get()), metadata)))
    });
    let marks: BTreeMap<_, _> = marks.collect();
    let mut committed = group.iter().flat_map(|group| &group.partitions).filter_map(|it| it.committed.as_ref());
    let is_unread = committed.all(|it| it.metadata == UNREAD_GROUP);
    for commit in &mut commits {
        if let Some(mark) = marks.get(&(commit.topic.as_str(), commit.partition)) {
            commit.metadata.clone_from(mark);
        } else if is_unread {
            UNREAD_GROUP.clone_into(&mut commit.metadata);
        }
    }
    commits
}
