//! The cluster version, and the IDs that identify a cluster, a data directory and one run of a process.

use std::fmt;

use tidelog_proto::ids::TopicId;

/// Defines an ID of 16 random bytes.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 16]);

        impl $name {
            /// Creates an ID from the 16 bytes of a UUID.
            #[must_use]
            pub const fn new(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }

            /// Returns the 16 bytes.
            #[must_use]
            pub const fn get(self) -> [u8; 16] {
                self.0
            }
        }

        impl fmt::Display for $name {
            /// Formats the ID as a hyphenated UUID, the same format as for topic IDs.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                TopicId::new(self.0).fmt(f)
            }
        }
    };
}

random_id! {
    /// ID of a cluster. It never changes.
    ClusterId
}

random_id! {
    /// ID of a data directory. It is created at the first start, and lost when the directory is wiped.
    DirectoryId
}

random_id! {
    /// ID of one run of a broker's process.
    BootId
}

random_id! {
    /// ID of an object store. The first broker that finds none in the store creates it.
    StoreId
}

/// Version of the commands and formats that a cluster uses. Every broker must support it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(u32);

impl ClusterVersion {
    /// The first version.
    pub const FIRST: Self = Self(1);

    /// The version of release 0.2.0. Enables queues, security, and topics that gain replicas once enough brokers are
    /// registered.
    pub const SECOND: Self = Self(2);

    /// The version of release 0.3.0. Enables transactions, schedules, and the state of the other protocols.
    pub const THIRD: Self = Self(3);

    /// The version of release 0.4.0. Enables every entry that a broker of release 0.3.0 cannot read.
    pub const FOURTH: Self = Self(4);

    /// Enables forks, and requires that brokers store their lost time.
    pub const FIFTH: Self = Self(5);

    /// Newest version that this release supports. New clusters start with it.
    pub const NEWEST: Self = Self::FIFTH;

    /// Creates a version from its number.
    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
