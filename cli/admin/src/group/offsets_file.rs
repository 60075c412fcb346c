//! Reads group offsets from a file. The file holds either the output of `tidelog group describe --output json`, or a
//! table with the columns topic, partition and offset.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::Value;
use tidelog_client::{Offset, TopicId};
use tidelog_command::error::CommandError;
use tidelog_command::views::groups::Offsets;
use tidelog_records::input::read_to_string;

/// The column separators that a table may use, in order of precedence.
const SEPARATORS: [char; 3] = [';', '\t', ','];

/// The offsets in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedOffsets {
    pub(super) offsets: Offsets,
    /// The IDs that the topics had when the offsets were saved. Empty if the file has no IDs.
    pub(super) topic_ids: BTreeMap<String, TopicId>,
    /// Topics that were already deleted when the offsets were saved. Their offsets are skipped.
    pub(super) deleted: BTreeSet<String>,
}

/// A line without a valid offset.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Malformed {
    line: usize,
    text: String,
}

/// Reads the offsets in a file. Skips JSON objects that do not describe a partition, and partitions without an offset.
pub(super) fn read(path: &Path) -> Result<SavedOffsets, CommandError> {
    let text = read_to_string(path)?;
    let malformed = |Malformed { line, text }| CommandError::OffsetsFile { path: PathBuf::from(path), line, text };
    parse(&text).map_err(malformed)
}

fn parse(text: &str) -> Result<SavedOffsets, Malformed> {
    if text.trim_start().starts_with(['{', '[']) { parse_json(text) } else { parse_table(text) }
}

/// Parses a sequence or an array of JSON objects.
fn parse_json(text: &str) -> Result<SavedOffsets, Malformed> {
    let mut saved = SavedOffsets::default();
    for value in serde_json::Deserializer::from_str(text).into_iter::<Value>() {
        let value = value.map_err(|error| {
            let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
            Malformed { line: error.line(), text: line.to_owned() }
        })?;
        let objects = if let Value::Array(objects) = value { objects } else { vec![value] };
        for object in objects {
            if saved.add_object(&object).is_none() {
                let found = text.lines().position(|line| line.contains(&object.to_string()));
                return Err(Malformed { line: found.map_or(1, |line| line + 1), text: object.to_string() });
            }
        }
    }
    Ok(saved)
}

/// Parses lines of fields. The first line may name the columns. By default they are topic, partition and offset.
fn parse_table(text: &str) -> Result<SavedOffsets, Malformed> {
    let mut saved = SavedOffsets::default();
    let separator = SEPARATORS.into_iter().find(|separator| text.contains(*separator)).unwrap_or(',');
    let mut columns = None;
    // Accept three quirks of spreadsheets: CR alone as a line end, a first line naming the separator, and rows of
    // nothing but separators.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let has_text =
        |line: &str| line.contains(|sign: char| !SEPARATORS.contains(&sign) && !sign.is_whitespace() && sign != '"');
    let lines = text.lines().enumerate().filter(|(_, line)| has_text(line));
    for (place, line) in lines.skip_while(|(_, line)| line.starts_with("sep=")) {
        let fields: Vec<&str> = line.split(separator).map(|field| field.trim().trim_matches('"').trim()).collect();
        let is_first = columns.is_none();
        let columns = columns.get_or_insert_with(|| Columns::named(&fields).unwrap_or(Columns::UNNAMED));
        if is_first && *columns != Columns::UNNAMED {
            continue;
        }
        let is_added = columns.fields(&fields).and_then(|fields| saved.add_fields(fields));
        is_added.ok_or_else(|| Malformed { line: place + 1, text: line.to_owned() })?;
    }
    Ok(saved)
}

/// Which column holds which field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Columns {
    /// The number of columns. `None` if the columns have no names: then each line is topic, partition and offset.
    count: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
    topic_id: Option<usize>,
}

impl Columns {
    const UNNAMED: Self = Self { count: None, topic: 0, partition: 1, offset: 2, topic_id: None };

    /// Parses a line of column names; `None` if it is a line of values.
    fn named(fields: &[&str]) -> Option<Self> {
        let place = |name: &str| fields.iter().position(|field| field.eq_ignore_ascii_case(name));
        Some(Self {
            count: Some(fields.len()),
            topic: place("topic")?,
            partition: place("partition")?,
            offset: place("offset").or_else(|| place("committed"))?,
            topic_id: place("topic_id"),
        })
    }

    /// Returns topic, partition, offset and topic ID of a line; `None` if it has the wrong number of fields.
    fn fields<'a>(&self, fields: &[&'a str]) -> Option<[&'a str; 4]> {
        if fields.len() != self.count.unwrap_or(3) {
            return None;
        }
        let topic_id = self.topic_id.map_or("", |place| fields[place]);
        Some([fields[self.topic], fields[self.partition], fields[self.offset], topic_id])
    }
}

impl SavedOffsets {
    /// Adds the offset from one table row. Returns `None` if the row is invalid.
    fn add_fields(&mut self, [topic, partition, offset, topic_id]: [&str; 4]) -> Option<()> {
        let number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok())?;
        let topic_id = if topic_id.is_empty() { None } else { Some(topic_id.parse().ok()?) };
        self.add(topic, number(partition)?, number(offset)?, topic_id)
    }

    /// Adds the offset from one JSON object. Returns `None` if the object describes a partition but is invalid.
    fn add_object(&mut self, object: &Value) -> Option<()> {
        let is_partition = object["type"].as_str().is_none_or(|kind| kind == "partition");
        let offset = &object["offset"];
        if !object.is_object() {
            return None;
        }
        if !is_partition || object.get("offset").is_some_and(Value::is_null) {
            return Some(());
        }
        let topic_id = object["topic_id"].as_str();
        // For a deleted topic, older versions wrote `ID (deleted)` in place of the name.
        let old_name = object["topic"].as_str().and_then(|topic| topic.strip_suffix(" (deleted)"));
        if object["topic_deleted"] == true || old_name.is_some() {
            self.deleted.extend(topic_id.or(old_name).map(str::to_owned));
            return Some(());
        }
        let topic_id = topic_id.map(str::parse).transpose().ok()?;
        self.add(object["topic"].as_str()?, object["partition"].as_u64()?, offset.as_u64()?, topic_id)
    }

    fn add(&mut self, topic: &str, partition: u64, offset: u64, topic_id: Option<TopicId>) -> Option<()> {
        let offset = Some(Offset::new(offset)).filter(|offset| *offset <= Offset::MAX)?;
        if topic.is_empty() {
            return None;
        }
        self.offsets.insert((topic.to_owned(), u32::try_from(partition).ok()?), offset);
        if let Some(topic_id) = topic_id {
            self.topic_ids.insert(topic.to_owned(), topic_id);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "01234567-89ab-cdef-0123-456789abcdef";

    fn offsets(text: &str) -> Vec<(String, u32, u64)> {
        let saved = parse(text).unwrap_or_else(|error| panic!("{text:?}: {error:?}"));
        saved.offsets.into_iter().map(|((topic, partition), offset)| (topic, partition, offset.get())).collect()
    }

    #[test]
    fn tables_of_spreadsheets_are_read() {
        let expected = [("orders".to_owned(), 2, 7), ("orders".to_owned(), 3, 0)];
        for text in [
            "orders,2,7\norders,3,0\n",
            "orders, 2, 7\r\norders, 3, 0\r\n\r\n",
            "topic,partition,offset\norders,2,7\norders,3,0",
            "Topic;Partition;Offset\norders;2;7\norders;3;0",
            "partition\toffset\tlag\ttopic\n2\t7\t1\torders\n3\t0\t9\torders",
            "topic,partition,offset\rorders,2,7\rorders,3,0\r",
            "sep=;\ntopic;partition;offset\n;;\norders;2;7\norders;3;0\n;;\n",
            "\"topic\",\"partition\",\"offset\"\n\"orders\",\"2\",\"7\"\n\"orders\",\"3\",\"0\"",
        ] {
            assert_eq!(offsets(text), expected, "{text:?}");
        }
    }

    #[test]
    fn objects_are_read_from_lines_and_arrays_with_any_line_breaks() {
        let objects = [
            format!(r#"{{"type":"partition","topic":"orders","topic_id":"{ID}","partition":2,"offset":7,"lag":1}}"#),
            r#"{"type":"member","member":"a"}"#.to_owned(),
            r#"{"type":"partition","topic":"orders","partition":4,"offset":null}"#.to_owned(),
        ];
        let array = format!("[{}]", objects.join(",\n"));
        let broken = format!("{:#}", serde_json::from_str::<Value>(&array).unwrap());
        for text in [objects.join("\n"), array, broken] {
            assert_eq!(offsets(&text), [("orders".to_owned(), 2, 7)], "{text}");
            assert_eq!(parse(&text).unwrap().topic_ids["orders"], ID.parse().unwrap());
        }
    }

    #[test]
    fn partitions_of_deleted_topics_are_skipped() {
        for text in [
            format!(
                r#"{{"type":"partition","topic":null,"topic_id":"{ID}","topic_deleted":true,"partition":0,"offset":7}}"#
            ),
            format!(r#"{{"type":"partition","topic":"{ID} (deleted)","partition":0,"offset":7}}"#),
        ] {
            let saved = parse(&text).unwrap();
            assert_eq!((saved.offsets.len(), saved.deleted.into_iter().collect()), (0, vec![ID.to_owned()]), "{text}");
        }
    }

    #[test]
    fn lines_without_a_valid_offset_are_reported() {
        for line in [
            "orders,2",
            "orders,2,7,8",
            "orders,x,7",
            "orders,2,-7",
            "orders,2,+7",
            "orders,2,9223372036854775808",
            "{",
            r#"{"type":"partition","offset":1}"#,
            r#"{"type":"partition","topic":"orders","partition":2}"#,
            "[1]",
        ] {
            assert_eq!(parse(line).map_err(|malformed| malformed.line), Err(1), "{line}");
        }
        let malformed = parse("topic,partition,offset\norders,2,7\norders,2").unwrap_err();
        assert_eq!(malformed, Malformed { line: 3, text: "orders,2".to_owned() });
    }
}
