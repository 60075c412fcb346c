//! The properties of a message: 16 bits that say which are present, then their values in order.

use std::ops::{Index, IndexMut};

use bytes::{BufMut, Bytes};

use super::table::{DEPTH_MAX, Entries, Value, put_long, put_short, take_long, take_short};

/// The properties that the broker reads or sets, by their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    ContentType = 0,
    Headers = 2,
    DeliveryMode = 3,
    Priority = 4,
    CorrelationId = 5,
    ReplyTo = 6,
    Expiration = 7,
    MessageId = 8,
    Timestamp = 9,
    Type = 10,
    UserId = 11,
}

const HEADERS: usize = Property::Headers as usize;
const DELIVERY_MODE: usize = Property::DeliveryMode as usize;
const PRIORITY: usize = Property::Priority as usize;
const TIMESTAMP: usize = Property::Timestamp as usize;

/// The value of each property, without its length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties<'a>([Option<&'a [u8]>; 14]);

impl<'a> Properties<'a> {
    /// Finds the values, but does not check the table of headers.
    pub fn read(mut input: &'a [u8]) -> Option<Self> {
        let (flags, mut properties) = (u16::from_be_bytes(input.split_off(..2)?.try_into().ok()?), Self::default());
        for (place, value) in properties.0.iter_mut().enumerate().filter(|(place, _)| flags & 0x8000 >> place != 0) {
            *value = Some(match place {
                HEADERS => take_long(&mut input),
                DELIVERY_MODE | PRIORITY => input.split_off(..1),
                TIMESTAMP => input.split_off(..8),
                _ => take_short(&mut input),
            }?);
        }
        (input.is_empty() && flags & 3 == 0).then_some(properties)
    }

    pub fn are_valid(input: &[u8]) -> bool {
        Properties::read(input).is_some_and(|properties| Value(b'F', properties.headers().0).is_valid(DEPTH_MAX))
    }

    /// Returns the values in their order on the wire.
    pub(crate) const fn values(&self) -> [Option<&'a [u8]>; 14] {
        self.0
    }

    pub fn headers(&self) -> Entries<'a> {
        Entries(self[Property::Headers].unwrap_or_default())
    }

    pub fn encode(&self) -> Bytes {
        let mut output = vec![0, 0];
        for (place, value) in self.0.iter().enumerate() {
            let Some(value) = value else { continue };
            output[place / 8] |= 0x80 >> (place % 8);
            match place {
                HEADERS => put_long(&mut output, value),
                DELIVERY_MODE | PRIORITY | TIMESTAMP => output.put_slice(value),
                _ => put_short(&mut output, value),
            }
        }
        output.into()
    }

    #[must_use]
    pub fn with(mut self, property: Property, value: Option<&'a [u8]>) -> Self {
        self[property] = value;
        self
    }
}

impl<'a> Index<Property> for Properties<'a> {
    type Output = Option<&'a [u8]>;

    fn index(&self, property: Property) -> &Self::Output {
        &self.0[property as usize]
    }
}

impl IndexMut<Property> for Properties<'_> {
    fn index_mut(&mut self, property: Property) -> &mut Self::Output {
        &mut self.0[property as usize]
    }
}
