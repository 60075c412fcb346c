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
        let is_longer = known.strip_prefix(folded.as_slice()).is_some_and(|rest| rest.first() == Some(&'_'));
        (!is_longer, edits(&known, &folded))
    })
}

fn fold(name: &str) -> Vec<char> {
    let plain = |c: char| if matches!(c, '.' | '-' | ' ') { '_' } else { c.to_ascii_lowercase() };
    name.chars().take(COMPARED_CHARS_MAX).map(plain).collect()
}

/// Returns the Levenshtein distance.
fn edits(from: &[char], to: &[char]) -> usize {
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (above, from_char) in from.iter().enumerate() {
        let mut diagonal = above;
        row[0] = above + 1;
        for (column, to_char) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(from_char != to_char);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[to.len()]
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

    #[test]
    fn edit_distance_counts_insertions_deletions_and_replacements() {
        let chars = |text: &str| text.chars().collect::<Vec<_>>();
        for (from, to, count) in [("", "abc", 3), ("abc", "", 3), ("kitten", "sitting", 3), ("same", "same", 0)] {
            assert_eq!(edits(&chars(from), &chars(to)), count, "{from} {to}");
        }
    }
}
