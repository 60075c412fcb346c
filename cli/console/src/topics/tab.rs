//! The parts of a topic's page, each at its own address.

/// A part of a topic's page. Buttons lead to `Write` and `Deletion`, and the row of tabs to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Records,
    Partitions,
    Consumers,
    Configs,
    Write,
    Deletion,
}

impl Tab {
    /// Returns the tab that the last segment of `/topics/NAME/SEGMENT` names.
    pub(crate) fn named(segment: &str) -> Option<Self> {
        let tabs = [Self::Records, Self::Partitions, Self::Consumers, Self::Configs, Self::Write, Self::Deletion];
        tabs.into_iter().find(|tab| tab.segment() == segment)
    }

    /// Returns the tab with the form that posts to `/topics/NAME/SEGMENT`.
    pub(crate) fn of_form(segment: &str) -> Option<Self> {
        match segment {
            "records" => Some(Self::Write),
            "start" => Some(Self::Partitions),
            _ => Self::named(segment),
        }
    }

    pub(crate) const fn segment(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Partitions => "partitions",
            Self::Consumers => "consumers",
            Self::Configs => "configs",
            Self::Write => "write",
            Self::Deletion => "deletion",
        }
    }

    pub(crate) fn address(self, topic: &str) -> String {
        if self == Self::Records { format!("/topics/{topic}") } else { format!("/topics/{topic}/{}", self.segment()) }
    }
}
