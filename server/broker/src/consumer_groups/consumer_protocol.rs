//! Reads the topics and partitions in what classic members of the type `consumer` store. Each message begins with a
//! version and a list, and later versions only append fields.

use bytes::Buf as _;

/// Returns the topics of a subscription; `None` if it is malformed.
pub(super) fn subscription(bytes: &[u8]) -> Option<Vec<String>> {
    list(&mut bytes.get(2..)?, string)
}

/// Returns the topics of an assignment with their partitions; `None` if it is malformed.
pub(super) fn assignment(bytes: &[u8]) -> Option<Vec<(String, Vec<i32>)>> {
    list(&mut bytes.get(2..)?, |bytes| Some((string(bytes)?, list(bytes, |bytes| bytes.try_get_i32().ok())?)))
}

/// Reads a list. Every item takes bytes, so the input bounds time and memory.
fn list<T>(bytes: &mut &[u8], item: fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..bytes.try_get_i32().ok()?).map(|_| item(bytes)).collect()
}

fn string(bytes: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    str::from_utf8(bytes.split_off(..length)?).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_lists_are_read_and_later_fields_are_ignored() {
        let assigned = b"\0\x03\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x04\0\0\0\x07\xff\xff\xff\xff";
        assert_eq!(assignment(assigned), Some(vec![("t".to_owned(), vec![4, 7])]));
        assert!((0..assigned.len() - 4).all(|length| assignment(&assigned[..length]).is_none()));
        assert_eq!(subscription(assigned), Some(vec!["t".to_owned()]));
        assert_eq!(subscription(b"\0\0\x7f\xff\xff\xff\0\0"), None);
    }
}
