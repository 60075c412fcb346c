//! Writes the JSON of a decoded value, up to a size.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::MessageDescriptor;
use serde::Serialize;

use super::error::ValueFault;
use super::limits::VALUE_BYTES_MAX;
use super::time::TimeType;

/// JSON on one line, with members in the order in which they are written.
#[derive(Default)]
pub struct JsonText {
    bytes: Vec<u8>,
    marks: Marks,
}

/// What the schema knows about the parts of a JSON text, by the position at which they start.
pub(super) type Marks = BTreeMap<usize, Mark>;

#[derive(Clone, Debug)]
pub(super) enum Mark {
    Time(TimeType),
    /// An object whose members also have JSON names.
    Message(MessageDescriptor),
    /// An object whose only member names the branch of a union.
    Branch,
    /// The list of the values in a container file.
    Values,
}

impl JsonText {
    /// Marks the part that is written next.
    pub(super) fn mark(&mut self, mark: Mark) {
        self.marks.insert(self.bytes.len(), mark);
    }

    pub(super) const fn position(&self) -> usize {
        self.bytes.len()
    }

    /// Returns what was written since a position.
    pub(super) fn since(&self, position: usize) -> &str {
        str::from_utf8(&self.bytes[position..]).expect("JSON is written in UTF-8")
    }

    /// Removes what was written since a position.
    pub(super) fn truncate(&mut self, position: usize) {
        self.bytes.truncate(position);
        self.marks.split_off(&position);
    }

    /// Writes a bracket or a brace.
    pub(super) fn sign(&mut self, sign: u8) -> Result<(), ValueFault> {
        self.bytes.push(sign);
        self.check_size()
    }

    /// Starts an item of a list.
    pub(super) fn item(&mut self) {
        if !matches!(self.bytes.last(), Some(b'[' | b'{')) {
            self.bytes.push(b',');
        }
    }

    /// Starts a member of an object.
    pub(super) fn member(&mut self, name: &str) -> Result<(), ValueFault> {
        self.item();
        self.value(name)?;
        self.sign(b':')
    }

    pub(super) fn value(&mut self, value: impl Serialize) -> Result<(), ValueFault> {
        serde_json::to_writer(&mut self.bytes, &value).map_err(ValueFault::mismatch)?;
        self.check_size()
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<(), ValueFault> {
        self.value(STANDARD.encode(bytes))
    }

    /// Writes a number, or a text for one that JSON lacks.
    pub(super) fn float(&mut self, number: impl Serialize + Into<f64> + Copy) -> Result<(), ValueFault> {
        match number.into() {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            wide if wide.is_nan() => self.value("NaN"),
            _ => self.value(number),
        }
    }

    pub(super) fn finish(self) -> (String, Marks) {
        (String::from_utf8(self.bytes).expect("JSON is written in UTF-8"), self.marks)
    }

    const fn check_size(&self) -> Result<(), ValueFault> {
        if self.bytes.len() > VALUE_BYTES_MAX { Err(ValueFault::TooLarge) } else { Ok(()) }
    }
}
