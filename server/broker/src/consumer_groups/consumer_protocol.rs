//! Reads and writes the topics and partitions of classic members of the type `consumer`. Each message begins with a
//! version and a list, and later versions only append fields.

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _, Bytes};
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_raft::metadata::MetadataState;

/// The protocol type of consumers.
pub(super) const CONSUMER: &str = "consumer";

/// Topics with the numbers of their partitions.
type Named = Vec<(String, Vec<i32>)>;

/// Returns the topics of a subscription; `None` if it is malformed.
pub(super) fn subscription(bytes: &[u8]) -> Option<Vec<String>> {
    list(&mut bytes.get(2..)?, string)
}

/// Returns the topics of an assignment with their partitions; `None` if it is malformed.
pub(super) fn assignment(bytes: &[u8]) -> Option<Named> {
    partitions(&mut bytes.get(2..)?)
}

/// Returns the partitions that a subscription reports as still being read; `None` in version 0, which has no such field.
pub(super) fn owned(mut bytes: &[u8]) -> Option<Named> {
    bytes.try_get_i16().ok().filter(|version| *version >= 1)?;
    list(&mut bytes, string)?;
    user_data(&mut bytes)?;
    partitions(&mut bytes)
}

/// Checks whether an assignment carries more than partitions.
pub(super) fn has_user_data(assignment: &[u8]) -> bool {
    let mut bytes = assignment.get(2..).unwrap_or_default();
    partitions(&mut bytes).and_then(|_| user_data(&mut bytes)).is_some_and(|data| !data.is_empty())
}

/// Returns those of the named partitions that exist.
pub(super) fn resolve(metadata: &MetadataState, named: Option<Named>) -> BTreeSet<LogIdentity> {
    let mut found = BTreeSet::new();
    for (name, numbers) in named.unwrap_or_default() {
        let Some(topic) = TopicName::new(name).ok().and_then(|name| metadata.topic_by_name(&name)) else { continue };
        let numbers = numbers.into_iter().flat_map(u32::try_from).filter(|number| *number < topic.partition_count());
        found.extend(numbers.map(|number| LogIdentity { topic_id: topic.id, partition: PartitionId::new(number) }));
    }
    found
}

pub(super) fn encode_subscription(topics: &BTreeSet<TopicName>) -> Bytes {
    message(topics.iter(), put_name)
}

/// Encodes an assignment, without the partitions of deleted topics.
pub(super) fn encode_assignment(metadata: &MetadataState, partitions: &BTreeSet<LogIdentity>) -> Bytes {
    let partitions = Vec::from_iter(partitions);
    let topics = partitions.chunk_by(|one, other| one.topic_id == other.topic_id);
    let topics: Vec<_> = topics.filter_map(|chunk| Some((metadata.topic(chunk.first()?.topic_id)?, chunk))).collect();
    message(topics.into_iter(), |bytes, (topic, partitions)| {
        put_name(bytes, &topic.name);
        bytes.put_uint(partitions.len() as u64, 4);
        partitions.iter().for_each(|it| bytes.put_u32(it.partition.get()));
    })
}

/// Encodes version 0 of a message: a list, and empty user data.
fn message<T>(items: impl ExactSizeIterator<Item = T>, put: impl Fn(&mut Vec<u8>, T)) -> Bytes {
    let mut bytes = vec![0; 2];
    bytes.put_uint(items.len() as u64, 4);
    items.for_each(|item| put(&mut bytes, item));
    bytes.put_i32(0);
    bytes.into()
}

fn put_name(bytes: &mut Vec<u8>, name: &TopicName) {
    bytes.put_uint(name.as_str().len() as u64, 2);
    bytes.put_slice(name.as_str().as_bytes());
}

fn partitions(bytes: &mut &[u8]) -> Option<Named> {
    list(bytes, |bytes| Some((string(bytes)?, list(bytes, |bytes| bytes.try_get_i32().ok())?)))
}

fn user_data<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(bytes.try_get_i32().ok()?).unwrap_or(0);
    bytes.split_off(..length)
}

/// Reads a list. Every item takes bytes, so the input bounds time and memory.
fn list<T>(bytes: &mut &[u8], item: fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..bytes.try_get_i32().ok()?).map(|_| item(bytes)).collect()
}

fn string(bytes: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    str::from_utf8(bytes.split_off(..length)?).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_lists_are_read_and_later_fields_are_ignored() {
        let assigned = b"\0\x03\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x04\0\0\0\x07\xff\xff\xff\xff";
        assert_eq!(assignment(assigned), Some(vec![("t".to_owned(), vec![4, 7])]));
        assert!((0..assigned.len() - 4).all(|length| assignment(&assigned[..length]).is_none()));
        assert_eq!(subscription(assigned), Some(vec!["t".to_owned()]));
        assert_eq!(subscription(b"\0\0\x7f\xff\xff\xff\0\0"), None);
    }
}
