//! Parses the format strings of `consume` (output) and `produce` (input).

use std::str::FromStr;

/// A parsed format string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatParts(pub Vec<Part>);

/// A piece of a format string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Literal(Vec<u8>),
    Field(Field),
}

/// A part of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    Key(Encoding),
    Value(Encoding),
    Topic,
    Partition,
    Offset,
    /// Milliseconds since 1970.
    Timestamp,
    /// The timestamp in RFC 3339, in UTC.
    IsoTimestamp,
    Header(String),
}

/// The encoding of a key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// The bytes themselves.
    Raw,
    Hex,
    Base64,
    /// A JSON string, or `null` for a missing key or value.
    Json,
}

/// An invalid format string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("the format is empty; '%k %v\\n' is an example")]
    Empty,
    #[error("the format has no field such as %v; '%k:%v' is an example")]
    NoField,
    #[error("%{text} is not a field; {}", field_hint(.text))]
    Field { text: String },
    #[error("{{{text}}} is not an encoding; allowed are hex, base64 and json")]
    Encoding { text: String },
    #[error("there is no }} after {{{text}")]
    Open { text: String },
    #[error("%h needs the name of a header, as in %h{{trace-id}}")]
    HeaderName,
    #[error("\\{text} is not an escape; allowed are \\n, \\t, \\r, \\0, \\\\ and \\xHH")]
    Escape { text: String },
    /// An input format uses a field that exists only in output formats, such as the offset.
    #[error("{field} is only for output; leave it out")]
    NotForInput { field: &'static str },
    #[error("{field} is used twice")]
    Twice { field: &'static str },
    #[error("nothing separates two fields; put a character between them")]
    Adjacent,
}

impl FromStr for FormatParts {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        if text.is_empty() {
            return Err(FormatError::Empty);
        }
        let mut parts = Vec::new();
        let mut literal = Vec::new();
        let mut rest = text;
        while let Some(c) = rest.chars().next() {
            rest = &rest[c.len_utf8()..];
            match c {
                '\\' => literal.push(escape(&mut rest)?),
                '%' if rest.starts_with('%') => {
                    literal.push(b'%');
                    rest = &rest[1..];
                }
                '%' => {
                    if !literal.is_empty() {
                        parts.push(Part::Literal(std::mem::take(&mut literal)));
                    }
                    parts.push(Part::Field(field(&mut rest)?));
                }
                c => literal.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        if !literal.is_empty() {
            parts.push(Part::Literal(literal));
        }
        Ok(Self(parts))
    }
}

/// Parses an escape sequence. `rest` starts just after the `\`.
fn escape(rest: &mut &str) -> Result<u8, FormatError> {
    let refused = |rest: &str| FormatError::Escape { text: rest.chars().take(3).collect() };
    let Some(c) = rest.chars().next() else { return Err(refused(rest)) };
    let byte = match c {
        'n' => b'\n',
        't' => b'\t',
        'r' => b'\r',
        '0' => 0,
        '\\' => b'\\',
        'x' => {
            let digits = rest.get(1..3).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
            let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).ok_or_else(|| refused(rest))?;
            *rest = &rest[3..];
            return Ok(byte);
        }
        _ => return Err(refused(rest)),
    };
    *rest = &rest[1..];
    Ok(byte)
}

/// Parses a field. `rest` starts just after the `%`.
fn field(rest: &mut &str) -> Result<Field, FormatError> {
    let letter = rest.chars().next();
    let Some(letter @ ('k' | 'v' | 't' | 'p' | 'o' | 'T' | 'h')) = letter else {
        return Err(FormatError::Field { text: letter.map_or_else(String::new, String::from) });
    };
    *rest = &rest[1..];
    if letter == 'T'
        && let Some(after) = rest.strip_prefix("{iso}")
    {
        *rest = after;
        return Ok(Field::IsoTimestamp);
    }
    // Otherwise, only %k, %v and %h take an argument in braces. After any other field, a brace is literal text.
    let option = if matches!(letter, 'k' | 'v' | 'h') { braces(rest)? } else { None };
    Ok(match letter {
        'k' => Field::Key(encoding(option)?),
        'v' => Field::Value(encoding(option)?),
        't' => Field::Topic,
        'p' => Field::Partition,
        'o' => Field::Offset,
        'T' => Field::Timestamp,
        _ => Field::Header(option.filter(|name| !name.is_empty()).ok_or(FormatError::HeaderName)?.to_owned()),
    })
}

fn braces<'a>(rest: &mut &'a str) -> Result<Option<&'a str>, FormatError> {
    let Some(inner) = rest.strip_prefix('{') else { return Ok(None) };
    let (option, after) = inner.split_once('}').ok_or_else(|| FormatError::Open { text: inner.to_owned() })?;
    *rest = after;
    Ok(Some(option))
}

fn encoding(option: Option<&str>) -> Result<Encoding, FormatError> {
    match option {
        None => Ok(Encoding::Raw),
        Some("hex") => Ok(Encoding::Hex),
        Some("base64") => Ok(Encoding::Base64),
        Some("json") => Ok(Encoding::Json),
        Some(other) => Err(FormatError::Encoding { text: other.to_owned() }),
    }
}

fn field_hint(text: &str) -> &'static str {
    match text {
        // In kcat, `%s` is the value.
        "s" => "the value is %v",
        _ => {
            "allowed are %k key, %v value, %t topic, %p partition, %o offset, %T timestamp, %h{name} header, and %% \
             for a percent sign"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_and_escape_is_parsed() {
        let field = Part::Field;
        let literal = |bytes: &[u8]| Part::Literal(bytes.to_vec());
        for (text, expected) in [
            ("%v", vec![field(Field::Value(Encoding::Raw))]),
            (
                "%k\\t%v\\n",
                vec![
                    field(Field::Key(Encoding::Raw)),
                    literal(b"\t"),
                    field(Field::Value(Encoding::Raw)),
                    literal(b"\n"),
                ],
            ),
            (
                "%t/%p@%o %T",
                vec![
                    field(Field::Topic),
                    literal(b"/"),
                    field(Field::Partition),
                    literal(b"@"),
                    field(Field::Offset),
                    literal(b" "),
                    field(Field::Timestamp),
                ],
            ),
            (
                "%v{hex}%k{base64}%v{json}",
                vec![
                    field(Field::Value(Encoding::Hex)),
                    field(Field::Key(Encoding::Base64)),
                    field(Field::Value(Encoding::Json)),
                ],
            ),
            ("%h{a b}", vec![field(Field::Header("a b".to_owned()))]),
            ("100%% \\\\\\r\\0\\xfFé", vec![literal(b"100% \\\r\0\xff\xc3\xa9")]),
            ("%o{x}", vec![field(Field::Offset), literal(b"{x}")]),
        ] {
            assert_eq!(text.parse(), Ok(FormatParts(expected)), "{text}");
        }
    }

    #[test]
    fn invalid_formats_are_rejected() {
        for (text, expected) in [
            ("", "the format is empty"),
            ("%", "% is not a field"),
            ("%x", "%x is not a field; allowed are %k"),
            ("%é", "%é is not a field"),
            ("%v{xml}", "{xml} is not an encoding"),
            ("%v{hex", "there is no } after {hex"),
            ("%h", "%h needs the name"),
            ("%h{}", "%h needs the name"),
            ("\\q", "\\q is not an escape"),
            ("\\", "\\ is not an escape"),
            ("\\x1", "\\x1 is not an escape"),
            ("\\x+1", "\\x+1 is not an escape"),
        ] {
            let error = text.parse::<FormatParts>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
