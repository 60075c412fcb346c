//! The values of `--from` and `--to`.

use std::collections::BTreeMap;
use std::str::FromStr;

use tidelog_client::{Admin, TopicDescription};
use tidelog_command::error::{CommandError, ReplayError};
use tidelog_command::views::groups::offsets_of;
use tidelog_command::views::offsets::{OffsetsError, Place};
use tidelog_command::views::partitions::chosen;

/// Where a replay starts or ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    /// The same place in each partition.
    Place(Place),
    /// The committed offsets of a group.
    Group(String),
    /// One offset for each partition.
    Offsets(BTreeMap<u32, Place>),
}

impl Bound {
    /// Returns the place, if it is the same in each partition.
    pub(super) const fn common(&self) -> Option<Place> {
        if let Self::Place(place) = self { Some(*place) } else { None }
    }

    /// Returns the place in each of the partitions, in their order.
    pub(super) async fn places(
        &self,
        admin: &Admin,
        topic: &TopicDescription,
        partitions: &[u32],
    ) -> Result<Vec<Place>, CommandError> {
        match self {
            Self::Place(place) => Ok(vec![*place; partitions.len()]),
            Self::Group(group) => {
                let name = topic.name.to_string();
                let committed = offsets_of(admin.describe_group(group).await?);
                if committed.keys().all(|(of_topic, _)| *of_topic != name) {
                    return Err(ReplayError::GroupWithoutOffsets { group: group.clone(), topic: name }.into());
                }
                // The group has processed nothing of a partition in which it has no offset.
                let place = |partition: &u32| match committed.get(&(name.clone(), *partition)) {
                    Some(offset) => Place::Offset(offset.get()),
                    None => Place::Start,
                };
                Ok(partitions.iter().map(place).collect())
            }
            Self::Offsets(offsets) => {
                let named = chosen(topic, &Vec::from_iter(offsets.keys().copied()))?;
                let missing = |partition| ReplayError::OffsetMissing { partition, named: named.clone() }.into();
                partitions.iter().map(|it| offsets.get(it).copied().ok_or_else(|| missing(*it))).collect()
            }
        }
    }
}

impl FromStr for Bound {
    type Err = OffsetsError;

    fn from_str(text: &str) -> Result<Self, OffsetsError> {
        if let Some(group) = text.strip_prefix("group:").filter(|group| !group.is_empty()) {
            return Ok(Self::Group(group.to_owned()));
        }
        if !text.contains('=') {
            return text.parse().map(Self::Place).map_err(|error| match error {
                OffsetsError::Form(text) => OffsetsError::Bound(text),
                error => error,
            });
        }
        let mut offsets = BTreeMap::new();
        for entry in text.split(',') {
            let invalid = || OffsetsError::PartitionOffset(entry.to_owned());
            let (partition, offset) = entry.split_once('=').ok_or_else(invalid)?;
            let partition = partition.trim().parse().map_err(|_| invalid())?;
            let Ok(offset @ Place::Offset(_)) = offset.trim().parse() else { return Err(invalid()) };
            if offsets.insert(partition, offset).is_some() {
                return Err(OffsetsError::PartitionTwice(partition));
            }
        }
        Ok(Self::Offsets(offsets))
    }
}
