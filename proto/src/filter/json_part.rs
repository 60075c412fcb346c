//! Extracts a part of a JSON text without keeping the rest, which may be large.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Returns the JSON value at `path`, which consists of field names and list indexes. A string is returned without its
/// quotes, anything else as written. Returns `None` if the value is missing or null, or the text is not JSON.
pub(super) fn json_part<'a>(json: &'a [u8], path: &[String]) -> Option<Cow<'a, str>> {
    let mut reader = serde_json::Deserializer::from_str(std::str::from_utf8(json).ok()?);
    let found = Path(path).deserialize(&mut reader).ok()?;
    reader.end().ok()?;
    match found?.get() {
        "null" => None,
        text if text.starts_with('"') => serde_json::from_str(text).ok().map(Cow::Owned),
        other => Some(Cow::Borrowed(other)),
    }
}

/// The steps of the JSON path that remain to be followed.
struct Path<'a>(&'a [String]);

impl<'de> DeserializeSeed<'de> for Path<'_> {
    type Value = Option<&'de RawValue>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        if self.0.is_empty() {
            <&RawValue>::deserialize(deserializer).map(Some)
        } else {
            deserializer.deserialize_any(self)
        }
    }
}

impl<'de> Visitor<'de> for Path<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(name) = map.next_key::<String>()? {
            // If a name occurs twice, the last value counts, as in most JSON parsers.
            if name == self.0[0] {
                found = map.next_value_seed(Path(&self.0[1..]))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let wanted = self.0[0].parse::<usize>().ok();
        for place in 0.. {
            if wanted == Some(place) {
                let found = list.next_element_seed(Path(&self.0[1..]))?.flatten();
                while list.next_element::<IgnoredAny>()?.is_some() {}
                return Ok(found);
            }
            if list.next_element::<IgnoredAny>()?.is_none() {
                break;
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_found_at_any_depth() {
        let json = br#" {"a": [1, {"b": "x\"y", "c": [2 , 3]}], "a.b": 12345678901234567890, "n": null, "t": true} "#;
        let part = |path: &[&str]| {
            let path: Vec<String> = path.iter().map(ToString::to_string).collect();
            json_part(json, &path).map(Cow::into_owned)
        };
        assert_eq!(part(&["a", "1", "b"]).as_deref(), Some("x\"y"));
        assert_eq!(part(&["a", "1", "c"]).as_deref(), Some("[2 , 3]"));
        assert_eq!(part(&["a.b"]).as_deref(), Some("12345678901234567890"));
        assert_eq!(part(&["t"]).as_deref(), Some("true"));
        for path in [&["n"][..], &["a", "2"], &["a", "x"], &["t", "x"], &["none"], &["a", "0", "b"]] {
            assert_eq!(part(path), None, "{path:?}");
        }
        for text in ["no json", "{\"a\":1} more", "{\"a\":1}{\"a\":1}"] {
            assert_eq!(json_part(text.as_bytes(), &["a".to_owned()]), None, "{text}");
        }
        assert_eq!(json_part(br#"{"a":1,"a":2}"#, &["a".to_owned()]).as_deref(), Some("2"));
        assert_eq!(json_part(&"[".repeat(100_000).into_bytes(), &vec!["0".to_owned(); 1000]), None);
    }
}
