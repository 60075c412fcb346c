//! The subject of a client certificate, written as Kafka writes it: by RFC 2253, in the spelling of Java's
//! `X500Principal`.
//!
//! Subjects from certificates and from administrators are both brought into this spelling, and then compared as text.

use std::fmt::{self, Write as _};

use tidelog_proto::security::Name;
use tidelog_raft::metadata::security::SUBJECT_PREFIX;
use x509_cert::der::{Decode as _, Encode as _, Length};

use super::claims::derived_name;

/// The attributes that RFC 2253 writes by name. All others are written as their OID, with the value as DER in hex.
const KEYWORDS: [(&str, &str); 9] = [
    ("CN", "2.5.4.3"),
    ("C", "2.5.4.6"),
    ("L", "2.5.4.7"),
    ("ST", "2.5.4.8"),
    ("STREET", "2.5.4.9"),
    ("O", "2.5.4.10"),
    ("OU", "2.5.4.11"),
    ("DC", "0.9.2342.19200300.100.1.25"),
    ("UID", "0.9.2342.19200300.100.1.1"),
];

/// Further names that OpenSSL prints, each with its OID and the only type that its values may have.
const ALIASES: [(&str, &str, u8); 2] =
    [("EMAILADDRESS", "1.2.840.113549.1.9.1", IA5_STRING), ("SERIALNUMBER", "2.5.4.5", PRINTABLE_STRING)];

const OID: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const T61_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

/// The maximum length of a subject as text before it is parsed. A stored one is shorter still.
const TEXT_BYTES_MAX: usize = 1024;

/// A distinguished name that is not empty, such as `CN=billing,OU=shop,O=Example`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject(String);

/// A text is not a distinguished name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the subject of a certificate must be a distinguished name by RFC 2253, such as CN=billing,OU=shop,O=Example")]
pub struct SubjectError;

impl Subject {
    /// Reads the content of a certificate's field `subject`. Returns `None` if it is empty or malformed.
    pub fn from_der(mut der: &[u8]) -> Option<Self> {
        let mut names = Vec::new();
        while !der.is_empty() {
            let (mut set, mut attributes) = (take(&mut der, SET)?, Vec::new());
            while !set.is_empty() || attributes.is_empty() {
                let mut pair = take(&mut set, SEQUENCE)?;
                let oid = dotted(take(&mut pair, OID)?)?;
                attributes.push(attribute(&oid, pair)?);
            }
            names.push(joined(attributes));
        }
        names.reverse();
        (!names.is_empty()).then(|| Self(names.join(",")))
    }

    /// Parses a subject. Also accepts spaces around separators, names in lower case, and the escapes of OpenSSL.
    ///
    /// # Errors
    /// The text is not a distinguished name.
    pub fn parse(text: &str) -> Result<Self, SubjectError> {
        let name = |name| split(name, '+').into_iter().map(parsed_attribute).collect::<Option<_>>().map(joined);
        let text = Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX).ok_or(SubjectError)?;
        let names: Vec<String> = split(text, ',').into_iter().map(name).collect::<Option<_>>().ok_or(SubjectError)?;
        Ok(Self(names.join(",")))
    }

    /// Returns the subject as a name that identifies a user: `subject:DN`.
    pub fn certificate_name(&self) -> String {
        format!("{SUBJECT_PREFIX}{}", self.0)
    }

    /// Returns the name for a user that is created for this subject: its first value, and its hash.
    pub fn user_name(&self) -> Option<Name> {
        let (_, first) = split(&self.0, ',').first()?.split_once('=')?;
        derived_name(first, "certificate", &self.certificate_name())
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Joins the attributes of one relative name. They are a set, and tools print them in different orders.
fn joined(mut attributes: Vec<String>) -> String {
    attributes.sort();
    attributes.join("+")
}

/// Removes a DER value with this tag from the front, and returns its content.
fn take<'a>(der: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (length, rest) = Length::from_der_partial(der.strip_prefix(&[tag])?).ok()?;
    let (content, rest) = rest.split_at_checked(length.try_into().ok()?)?;
    *der = rest;
    Some(content)
}

/// Writes an OID with dots. Unlike those of `x509_cert`, its arcs may be UUIDs.
fn dotted(oid: &[u8]) -> Option<String> {
    oid.last().filter(|last| **last < 0x80)?;
    let mut arcs = oid.split_inclusive(|byte| *byte < 0x80).map(|arc| {
        arc.iter().try_fold(0_u128, |number, byte| Some(number.checked_mul(128)? | u128::from(byte & 0x7f)))
    });
    let both = arcs.next()??;
    let first = (both / 40).min(2);
    arcs.try_fold(format!("{first}.{}", both - 40 * first), |text, arc| Some(format!("{text}.{}", arc?)))
}

/// Writes an attribute, whose value is given as DER.
fn attribute(oid: &str, value: &[u8]) -> Option<String> {
    let (tag, mut rest) = (*value.first()?, value);
    let content = take(&mut rest, tag).filter(|_| rest.is_empty())?;
    let text = match tag {
        UTF8_STRING | PRINTABLE_STRING | T61_STRING | IA5_STRING => str::from_utf8(content).ok().map(str::to_owned),
        BMP_STRING if content.len().is_multiple_of(2) => {
            String::from_utf16(&Vec::from_iter(content.as_chunks().0.iter().copied().map(u16::from_be_bytes))).ok()
        }
        _ => None,
    };
    let keyword = KEYWORDS.iter().find(|(_, known)| *known == oid).map(|(keyword, _)| *keyword);
    Some(match keyword.zip(text) {
        Some((keyword, text)) => format!("{keyword}={}", escaped(&text)),
        None => value.iter().fold(format!("{}=#", keyword.unwrap_or(oid)), |text, byte| format!("{text}{byte:02x}")),
    })
}

fn escaped(value: &str) -> String {
    let inner = value.len() - value.trim_start_matches(' ').len()..value.trim_end_matches(' ').len();
    let mut text = String::new();
    for (at, letter) in value.char_indices() {
        if letter.is_control() {
            // Writing to a string does not fail.
            letter.to_string().bytes().for_each(|byte| write!(text, "\\{byte:02X}").unwrap_or_default());
        } else if ",=+<>#;\"\\".contains(letter) || !inner.contains(&at) {
            text.extend(['\\', letter]);
        } else {
            text.push(letter);
        }
    }
    text
}

/// Splits at the separators that no backslash escapes.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut is_escaped = false;
    let is_separator = |letter| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && letter == '\\';
        !was_escaped && letter == separator
    };
    text.split(is_separator).collect()
}

/// Parses `KEY=VALUE`, and writes it as [`attribute`] does.
fn parsed_attribute(text: &str) -> Option<String> {
    let (key, value) = text.split_once('=')?;
    let (key, value) = (key.trim().to_ascii_uppercase(), value.trim_start_matches(' '));
    let named = KEYWORDS.iter().map(|(keyword, oid)| (*keyword, *oid, UTF8_STRING)).chain(ALIASES);
    let known = named.into_iter().find(|(keyword, oid, _)| *keyword == key || *oid == key);
    if let Some(hex) = value.strip_prefix('#') {
        let is_oid =
            key.contains('.') && key.split('.').all(|arc| arc.parse().is_ok_and(|it: u128| it.to_string() == arc));
        let oid = known.map(|(_, oid, _)| oid).or(is_oid.then_some(&key))?;
        return attribute(oid, &hex.trim_end().as_bytes().chunks(2).map(hex_byte).collect::<Option<Vec<_>>>()?);
    }
    let ((_, oid, tag), content) = known.zip(unescaped(value.as_bytes()))?;
    let length = Length::try_from(content.len()).ok()?.to_der().ok()?;
    attribute(oid, &[vec![tag], length, content].concat())
}

/// Resolves the escapes of a value, and drops the spaces at its end that have none.
fn unescaped(mut value: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while value.iter().any(|byte| *byte != b' ') {
        let (byte, length) = match value {
            [b'\\', byte, ..] if !byte.is_ascii_alphanumeric() => (*byte, 2),
            [b'\\', rest @ ..] => (hex_byte(rest.get(..2)?)?, 3),
            [b'"', ..] | [] => return None,
            [byte, ..] => (*byte, 1),
        };
        bytes.push(byte);
        value = &value[length..];
    }
    Some(bytes)
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    let [high, low] = digits else { return None };
    u8::try_from(char::from(*high).to_digit(16)? * 16 + char::from(*low).to_digit(16)?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn der(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, u8::try_from(content.len()).unwrap()], content].concat()
    }

    /// Encodes a relative name with one attribute of the arc 2.5.4.
    fn name(number: u8, tag: u8, value: &[u8]) -> Vec<u8> {
        der(SET, &der(SEQUENCE, &[der(OID, &[0x55, 4, number]), der(tag, value)].concat()))
    }

    #[test]
    fn a_certificate_s_subject_is_written_last_name_first() {
        let names =
            [name(10, BMP_STRING, b"\0B\0\xf6"), name(5, PRINTABLE_STRING, b"7"), name(3, UTF8_STRING, b"a,O=b ")];
        let subject = Subject::from_der(&names.concat()).unwrap();
        assert_eq!(subject.to_string(), r"CN=a\,O\=b\ ,2.5.4.5=#130137,O=Bö");
        assert_eq!(
            [Subject::from_der(&[]), Subject::from_der(&[SET, 0]), Subject::from_der(&names[0][..9])],
            [None, None, None]
        );
    }

    #[test]
    fn other_spellings_are_converted() {
        for (text, expected) in [
            ("cn = billing , OU=shop", "CN=billing,OU=shop"),
            (r"CN=J\C3\B6rg a=b", r"CN=Jörg a\=b"),
            ("UID=1+CN=a", "CN=a+UID=1"),
            ("emailAddress=a@b,2.5.4.3=a", "1.2.840.113549.1.9.1=#1603614062,CN=a"),
            ("2.5.4.12=#0C0141", "2.5.4.12=#0c0141"),
        ] {
            assert_eq!(Subject::parse(text).unwrap().to_string(), expected);
        }
        for text in ["", "billing", "CN=a,", "X=a", "2.5.4.12=a", r"CN=a\", r"CN=\4", "CN=#0c02", "CN=\"a\""] {
            assert_eq!(Subject::parse(text), Err(SubjectError), "{text}");
        }
        assert!(Subject::parse("CN=my app,O=x").unwrap().user_name().unwrap().as_str().starts_with("my-app+"));
    }

    proptest! {
        /// Together with the second check, this shows that different values never share a subject.
        #[test]
        fn the_subject_of_a_certificate_parses_to_itself(one in "[ a4,=+#\\\\\"\nö]{0,8}", other in "[ a,+\\\\]{0,4}") {
            let names = [name(11, UTF8_STRING, other.as_bytes()), name(3, UTF8_STRING, one.as_bytes())];
            let subject = Subject::from_der(&names.concat()).unwrap();
            prop_assert_eq!(Subject::parse(&subject.to_string()), Ok(subject));
            prop_assert_eq!(unescaped(escaped(&one).as_bytes()), Some(one.into_bytes()));
        }
    }
}
