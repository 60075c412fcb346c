//! Suggestions for misspelled config names.

/// Maximum number of characters compared. Every config name is shorter.
const COMPARED_CHARS_MAX: usize = 64;

/// Returns the known name with the smallest edit distance to `name`; `None` if `known` is empty.
///
/// Names that extend `name` are preferred, such as `retention_ms` for `retention`. The comparison ignores case, and
/// treats `.` and `-` as `_`.
pub fn nearest<N: AsRef<str>>(name: &str, known: impl IntoIterator<Item = N>) -> Option<N> {
    let folded = fold(name);
    known.into_iter().min_by_key(|known| {
        let known = fold(known.as_ref());
        let is_longer = known.strip_prefix(&folded).is_some_and(|rest| rest.starts_with('_'));
        (!is_longer, strsim::levenshtein(&known, &folded))
    })
}

fn fold(name: &str) -> String {
    let plain = |c: char| if matches!(c, '.' | '-' | ' ') { '_' } else { c.to_ascii_lowercase() };
    name.chars().take(COMPARED_CHARS_MAX).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_name_finds_the_nearest_known_name() {
        let known = || ["listen", "http_listen", "topic.retention_ms"].map(str::to_owned).into_iter();
        for (key, meant) in [
            ("lisen", "listen"),
            ("http", "http_listen"),
            ("HTTP-Listen", "http_listen"),
            ("topic.retention.ms", "topic.retention_ms"),
        ] {
            assert_eq!(nearest(key, known()).as_deref(), Some(meant));
        }
    }
}
