//! The work that waits for the housekeeper.

use std::collections::VecDeque;

use tidelog_proto::ids::TopicId;

/// The topics take turns, so that a small topic does not wait until all partitions of a large one have rolled.
pub(in crate::storage) struct Backlog<Work> {
    /// The work of each topic that has any, oldest first.
    topics: VecDeque<(TopicId, VecDeque<Work>)>,
}

impl<Work> Backlog<Work> {
    pub(in crate::storage) fn new() -> Self {
        Self { topics: VecDeque::new() }
    }

    pub(in crate::storage) fn push(&mut self, topic_id: TopicId, work: Work) {
        match self.topics.iter_mut().find(|(id, _)| *id == topic_id) {
            Some((_, waiting)) => waiting.push_back(work),
            None => self.topics.push_back((topic_id, VecDeque::from([work]))),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Work> {
        let (topic_id, mut waiting) = self.topics.pop_front()?;
        let next = waiting.pop_front();
        if !waiting.is_empty() {
            self.topics.push_back((topic_id, waiting));
        }
        next
    }
}

#[test]
fn topics_take_turns_and_keep_their_order() {
    let mut backlog = Backlog::new();
    for (topic, work) in [(1, "a1"), (1, "a2"), (1, "a3"), (2, "b1"), (3, "c1"), (2, "b2")] {
        backlog.push(TopicId::new([topic; 16]), work);
    }
    let order: Vec<_> = std::iter::from_fn(|| backlog.pop()).collect();
    assert_eq!(order, ["a1", "b1", "c1", "a2", "b2", "a3"]);
}
