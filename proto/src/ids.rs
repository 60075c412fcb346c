//! Newtypes for ids and numbers, so that they cannot be confused.
//!
//! A number that may be absent is an `Option`. The value -1 for "none" appears only in encoders and decoders, where a
//! format requires it.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Add, Deref};
use std::str::FromStr;
use std::sync::Arc;

/// Defines a number newtype.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($inner);

        impl $name {
            /// Wraps the number.
            #[must_use]
            pub const fn new(number: $inner) -> Self {
                Self(number)
            }

            /// Returns the number.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

/// Adds arithmetic to a newtype that represents a position in a log.
macro_rules! place {
    ($name:ident) => {
        impl Default for $name {
            fn default() -> Self {
                Self::ZERO
            }
        }

        impl $name {
            /// The first position.
            pub const ZERO: Self = Self(0);

            /// Returns the next position.
            ///
            /// # Panics
            /// At `u64::MAX`, which no log reaches.
            #[must_use]
            #[inline]
            pub const fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("position in a log overflows u64"))
            }

            /// Advances the position by `count`. Returns `None` if the result would exceed `u64::MAX`.
            #[must_use]
            pub const fn checked_add(self, count: u64) -> Option<Self> {
                match self.0.checked_add(count) {
                    Some(number) => Some(Self(number)),
                    None => None,
                }
            }

            /// Returns the distance from `earlier` to this position; `None` if `earlier` is after this position.
            #[must_use]
            pub const fn distance_from(self, earlier: Self) -> Option<u64> {
                self.0.checked_sub(earlier.0)
            }
        }

        impl Add<u64> for $name {
            type Output = Self;

            /// # Panics
            /// If the sum exceeds `u64::MAX`. For untrusted numbers, use `checked_add`.
            #[inline]
            fn add(self, count: u64) -> Self {
                self.checked_add(count).expect("position in a log overflows u64")
            }
        }
    };
}

number! {
    /// The offset of a record in its partition. In a batch, an offset is a signed number and cannot exceed `i64::MAX`.
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(transparent)]
    Offset(u64)
}
place!(Offset);

impl Offset {
    /// The largest offset that a record batch can store.
    pub const MAX: Self = Self(i64::MAX.unsigned_abs());
}

number! {
    /// The index of an entry in the Raft log of its partition.
    RaftIndex(u64)
}
place!(RaftIndex);

impl RaftIndex {
    /// The largest index that a frame or a segment may store. It is well below `u64::MAX`, to leave room for additions.
    pub const MAX: Self = Self(i64::MAX.unsigned_abs());
}

number! {
    /// The Raft term in which an entry was proposed.
    RaftTerm(u64)
}

number! {
    /// The leader epoch of a batch, which is the Raft term; at most `i32::MAX` in a batch.
    LeaderEpoch(u32)
}

number! {
    /// The number of a partition in its topic.
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(transparent)]
    PartitionId(u32)
}

number! {
    /// The id of a broker.
    BrokerId(u32)
}

number! {
    /// The id of an idempotent producer; at most `i64::MAX` in a batch.
    ProducerId(u64)
}

number! {
    /// The epoch of a producer id; at most `i16::MAX` in a batch.
    ProducerEpoch(u16)
}

number! {
    /// A record's sequence number, counted per producer and partition; at most `i32::MAX`.
    Sequence(u32)
}

impl Sequence {
    /// The largest sequence. It is followed by 0.
    pub const MAX: Self = Self(i32::MAX.unsigned_abs());

    /// Returns the sequence `count` records later. Wraps from `i32::MAX` to 0, like Kafka's clients.
    #[must_use]
    pub const fn advanced_by(self, count: u32) -> Self {
        let modulus = Self::MAX.0 as u64 + 1;
        let sum = (self.0 as u64 + count as u64) % modulus;
        #[expect(clippy::cast_possible_truncation, reason = "below 2^31 by the modulus")]
        let wrapped = sum as u32;
        Self(wrapped)
    }
}

/// The id of a topic. A topic that is created again with the same name gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId([u8; 16]);

impl TopicId {
    /// Wraps the 16 bytes of a UUID.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the 16 bytes.
    #[must_use]
    pub const fn get(self) -> [u8; 16] {
        self.0
    }

    /// Returns the 16 bytes by reference.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = u128::from_be_bytes(self.0);
        let part = |bits: u32| id >> (128 - bits);
        let (a, b, c, d) = (part(32), part(48) & 0xffff, part(64) & 0xffff, part(80) & 0xffff);
        write!(f, "{a:08x}-{b:04x}-{c:04x}-{d:04x}-{:012x}", id & 0xffff_ffff_ffff)
    }
}

/// The error for a text that is not a topic id. A valid id has 32 hexadecimal digits in the form 8-4-4-4-12.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("topic id is not a hyphenated UUID of 36 characters")]
pub struct TopicIdError;

impl FromStr for TopicId {
    type Err = TopicIdError;

    /// Parses the form that `Display` writes. Accepts upper-case digits too.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_expected = |(position, byte): (usize, u8)| match position {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        };
        if text.len() != 36 || !text.bytes().enumerate().all(is_expected) {
            return Err(TopicIdError);
        }
        let id = u128::from_str_radix(&text.replace('-', ""), 16).map_err(|_| TopicIdError)?;
        Ok(Self(id.to_be_bytes()))
    }
}

/// The name of a topic: `[A-Za-z0-9._-]{1,249}`, except `.` and `..`. Cheap to clone: clones share the text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName(Arc<str>);

impl TopicName {
    /// The maximum length of a name, the same as in Kafka.
    pub const BYTES_MAX: usize = 249;

    /// Validates a name.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn new(name: impl Into<String>) -> Result<Self, TopicNameError> {
        let name = name.into();
        if name.is_empty() {
            return Err(TopicNameError::Empty);
        }
        if name.len() > Self::BYTES_MAX {
            return Err(TopicNameError::TooLong { bytes: name.len() });
        }
        if name == "." || name == ".." {
            return Err(TopicNameError::Dots);
        }
        let forbidden = name.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')));
        match forbidden {
            Some(character) => Err(TopicNameError::Character(character)),
            None => Ok(Self(name.into())),
        }
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Allows maps keyed by name to be searched with a `&str`. A name compares and hashes exactly like its text.
impl Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Lets the topic of a record stand wherever a `&str` is expected.
impl Deref for TopicName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for TopicName {
    type Err = TopicNameError;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::new(name)
    }
}

/// The name of a topic is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicNameError {
    /// The name is empty.
    #[error("topic name is empty")]
    Empty,
    /// The name has more than [`TopicName::BYTES_MAX`] bytes.
    #[error("topic name has {bytes} bytes, at most {} are allowed", TopicName::BYTES_MAX)]
    TooLong {
        /// The length of the name.
        bytes: usize,
    },
    /// The name is `.` or `..`, which file systems reserve.
    #[error("topic name is . or ..")]
    Dots,
    /// The name contains a character outside `[A-Za-z0-9._-]`.
    #[error("topic name contains {0:?}, allowed are A-Z a-z 0-9 . _ -")]
    Character(char),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_id_round_trips_through_its_hyphenated_form() {
        let id = TopicId::new(*b"\x01\x23\x45\x67\x89\xab\xcd\xef\x00\x11\x22\x33\x44\x55\x66\x77");
        assert_eq!(id.to_string(), "01234567-89ab-cdef-0011-223344556677");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("01234567-89AB-CDEF-0011-223344556677".parse(), Ok(id));
    }

    #[test]
    fn malformed_topic_ids_are_refused() {
        for text in [
            "",
            "01234567-89ab-cdef-0011-22334455667",
            "01234567-89ab-cdef-0011-2233445566777",
            "0123456789abcdef0011223344556677",
            "0123456-789ab-cdef-0011-223344556677",
            "g1234567-89ab-cdef-0011-223344556677",
            "é1234567-89ab-cdef-0011-22334455667",
        ] {
            assert_eq!(text.parse::<TopicId>(), Err(TopicIdError), "{text:?}");
        }
    }

    #[test]
    fn topic_names_are_validated() {
        for name in ["a", "A.b_c-9", "...", &"x".repeat(249)] {
            assert_eq!(TopicName::new(name).unwrap().as_str(), name);
        }
        assert_eq!(TopicName::new(""), Err(TopicNameError::Empty));
        assert_eq!(TopicName::new("."), Err(TopicNameError::Dots));
        assert_eq!(TopicName::new(".."), Err(TopicNameError::Dots));
        assert_eq!(TopicName::new("a/b"), Err(TopicNameError::Character('/')));
        assert_eq!(TopicName::new("ä"), Err(TopicNameError::Character('ä')));
        assert_eq!(TopicName::new("x".repeat(250)), Err(TopicNameError::TooLong { bytes: 250 }));
    }

    #[test]
    fn sequences_wrap_to_zero_after_the_largest() {
        assert_eq!(Sequence::new(5).advanced_by(3), Sequence::new(8));
        assert_eq!(Sequence::MAX.advanced_by(1), Sequence::new(0));
        assert_eq!(Sequence::MAX.advanced_by(u32::MAX), Sequence::MAX.advanced_by(i32::MAX.unsigned_abs()));
    }

    #[test]
    fn positions_only_increase() {
        assert_eq!(Offset::new(4).next(), Offset::new(5));
        assert_eq!(Offset::new(4) + 6, Offset::new(10));
        assert_eq!(Offset::new(u64::MAX).checked_add(1), None);
        assert_eq!(RaftIndex::new(9).distance_from(RaftIndex::new(4)), Some(5));
        assert_eq!(RaftIndex::new(4).distance_from(RaftIndex::new(9)), None);
    }
}
