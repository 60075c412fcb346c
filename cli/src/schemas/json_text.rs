//! Writes the JSON of a decoded value, up to a size.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::error::ValueFault;
use super::limits::VALUE_BYTES_MAX;

/// JSON on one line, with members in the order in which they are written.
#[derive(Default)]
pub(super) struct JsonText(Vec<u8>);

impl JsonText {
    /// Writes a bracket or a brace.
    pub(super) fn sign(&mut self, sign: u8) -> Result<(), ValueFault> {
        self.0.push(sign);
        self.check_size()
    }

    /// Starts an item of a list.
    pub(super) fn item(&mut self) {
        if !matches!(self.0.last(), Some(b'[' | b'{')) {
            self.0.push(b',');
        }
    }

    /// Starts a member of an object.
    pub(super) fn member(&mut self, name: &str) -> Result<(), ValueFault> {
        self.item();
        self.value(name)?;
        self.sign(b':')
    }

    pub(super) fn value(&mut self, value: impl Serialize) -> Result<(), ValueFault> {
        serde_json::to_writer(&mut self.0, &value).map_err(ValueFault::mismatch)?;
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

    pub(super) fn finish(self) -> String {
        String::from_utf8(self.0).expect("JSON is written in UTF-8")
    }

    const fn check_size(&self) -> Result<(), ValueFault> {
        if self.0.len() > VALUE_BYTES_MAX { Err(ValueFault::TooLarge) } else { Ok(()) }
    }
}
