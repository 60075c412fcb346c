//! Detects an application that still holds earlier records when it asks the stream for more.
//!
//! Each record holds a reference to the name of its topic, so the reference count rises with the records that are held.
//! That justifies a warning, but not a later commit: an application may also keep records that it has processed.

use std::sync::Arc;

use tidelog_proto::ids::TopicName;

/// The count also changes between topics and in rebalances, but then it does not rise by one this often in a row.
const RISES_MIN: u8 = 3;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    references: usize,
    rises: u8,
}

impl ReadAhead {
    /// Notes the topic of a returned record. Returns true at most once: when the application is seen to read ahead.
    pub(super) fn is_first_seen(&mut self, topic: &Arc<TopicName>) -> bool {
        if self.rises == RISES_MIN {
            return false;
        }
        let references = Arc::strong_count(topic);
        self.rises = if references == self.references + 1 { self.rises + 1 } else { 0 };
        self.references = references;
        self.rises == RISES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_records_are_reported_once_and_dropped_ones_never() {
        let topic = Arc::new(TopicName::new("t").unwrap());
        let mut read_ahead = ReadAhead::default();
        assert!((0..20).all(|_| !read_ahead.is_first_seen(&Arc::clone(&topic))));
        let mut held = Vec::new();
        let reports = (0..20).filter(|_| {
            held.push(Arc::clone(&topic));
            read_ahead.is_first_seen(&topic)
        });
        assert_eq!(reports.count(), 1);
    }
}
