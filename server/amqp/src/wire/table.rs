//! Field tables and arrays, with RabbitMQ's type letters.

use bytes::BufMut;

/// How deep tables and arrays may nest. It bounds the recursion, which a client reaches before its login.
pub const DEPTH_MAX: usize = 32;

/// The entries of a valid table, without its length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(Vec<u8>);

/// A type letter, and the bytes of a value without their length.
#[derive(Clone, Copy, Debug)]
pub struct Value<'a>(pub u8, pub &'a [u8]);

/// Reads the entries of a table. Ends at the first malformed one.
#[derive(Clone, Debug)]
pub struct Entries<'a>(pub &'a [u8]);

impl Table {
    /// Copies a table; `None` if it is malformed.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        Value(b'F', bytes).is_valid(DEPTH_MAX).then(|| Self(bytes.to_vec()))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn entries(&self) -> Entries<'_> {
        Entries(&self.0)
    }

    pub fn put(&mut self, key: &[u8], value: Value<'_>) {
        put_short(&mut self.0, key);
        value.write(&mut self.0);
    }

    #[must_use]
    pub fn with(mut self, key: &str, value: Value<'_>) -> Self {
        self.put(key.as_bytes(), value);
        self
    }

    pub fn value(&self) -> Value<'_> {
        Value(b'F', &self.0)
    }
}

impl<'a> Entries<'a> {
    pub fn get(&self, key: &str) -> Option<Value<'a>> {
        self.clone().find(|(other, _)| *other == key.as_bytes()).map(|(_, value)| value)
    }

    /// Copies all entries but those with these keys.
    pub fn without(self, keys: &[&str]) -> Table {
        let mut table = Table::default();
        self.filter(|(key, _)| keys.iter().all(|it| it.as_bytes() != *key)).for_each(|(key, it)| table.put(key, it));
        table
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], Value<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        Some((take_short(&mut self.0)?, Value::read(&mut self.0)?))
    }
}

impl<'a> Value<'a> {
    pub const TRUE: Self = Self(b't', &[1]);

    pub const fn of_text(text: &'a str) -> Self {
        Self(b'S', text.as_bytes())
    }

    pub fn integer(self) -> Option<i64> {
        let sign = match self.0 {
            b'b' | b's' | b'I' | b'l' | b'L' => -i64::from(*self.1.first()? >> 7),
            b'B' | b'u' | b'i' | b'T' => 0,
            _ => return None,
        };
        Some(self.1.iter().fold(sign, |number, byte| number << 8 | i64::from(*byte)))
    }

    /// Returns a float, a double or a decimal.
    pub(crate) fn real(self) -> Option<f64> {
        match (self.0, self.1) {
            (b'f', &[a, b, c, d]) => Some(f32::from_be_bytes([a, b, c, d]).into()),
            (b'd', bytes) => Some(f64::from_be_bytes(bytes.try_into().ok()?)),
            (b'D', &[scale, a, b, c, d]) => {
                Some(f64::from(i32::from_be_bytes([a, b, c, d])) / 10_f64.powi(scale.into()))
            }
            _ => None,
        }
    }

    pub fn string(self) -> Option<&'a [u8]> {
        matches!(self.0, b'S' | b'x').then_some(self.1)
    }

    pub fn text(self) -> Option<&'a str> {
        str::from_utf8(self.string()?).ok()
    }

    pub fn flag(self) -> Option<bool> {
        (self.0 == b't').then(|| self.1 != [0])
    }

    /// Returns the entries of a table, and none for another type.
    pub const fn entries(self) -> Entries<'a> {
        Entries(if self.0 == b'F' { self.1 } else { &[] })
    }

    /// Returns the items of an array, and none for another type.
    pub fn items(self) -> impl Iterator<Item = Value<'a>> {
        let mut rest = if self.0 == b'A' { self.1 } else { &[] };
        std::iter::from_fn(move || Self::read(&mut rest))
    }

    pub fn write(self, output: &mut Vec<u8>) {
        output.push(self.0);
        if matches!(self.0, b'S' | b'x' | b'A' | b'F') { put_long(output, self.1) } else { output.put_slice(self.1) }
    }

    /// Checks that all nested values are well formed, and nest at most `depth` times.
    pub(super) fn is_valid(self, depth: usize) -> bool {
        let mut rest = if matches!(self.0, b'A' | b'F') { self.1 } else { &[] };
        while !rest.is_empty() {
            let has_key = self.0 == b'A' || take_short(&mut rest).is_some();
            if depth == 0 || !has_key || !Self::read(&mut rest).is_some_and(|value| value.is_valid(depth - 1)) {
                return false;
            }
        }
        true
    }

    fn read(input: &mut &'a [u8]) -> Option<Self> {
        let kind = *input.split_off_first()?;
        let length = match kind {
            b'V' => 0,
            b't' | b'b' | b'B' => 1,
            b's' | b'u' => 2,
            b'I' | b'i' | b'f' => 4,
            b'D' => 5,
            b'l' | b'L' | b'd' | b'T' => 8,
            b'S' | b'x' | b'A' | b'F' => return Some(Self(kind, take_long(input)?)),
            _ => return None,
        };
        Some(Self(kind, input.split_off(..length)?))
    }
}

impl PartialEq for Value<'_> {
    /// Clients choose different widths for the same integer, and different types for the same string.
    fn eq(&self, other: &Self) -> bool {
        match (self.integer(), self.string()) {
            (Some(number), _) => other.integer() == Some(number),
            (_, Some(string)) => other.string() == Some(string),
            _ => (self.0, self.1) == (other.0, other.1),
        }
    }
}

pub(super) fn take_short<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = *input.split_off_first()?;
    input.split_off(..usize::from(length))
}

pub(super) fn take_long<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(input.split_off(..4)?.try_into().ok()?);
    input.split_off(..length as usize)
}

/// Writes the first 255 bytes behind their length.
pub(super) fn put_short(output: &mut Vec<u8>, bytes: &[u8]) {
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    output.push(length);
    output.put_slice(&bytes[..length.into()]);
}

pub(super) fn put_long(output: &mut Vec<u8>, bytes: &[u8]) {
    output.put_uint(bytes.len() as u64, 4);
    output.put_slice(bytes);
}
