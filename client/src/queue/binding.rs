//! Translates the binding patterns of RabbitMQ's topic exchanges to filters on the key.

/// Converts a binding pattern to a filter expression. The pattern consists of dot-separated words, where `*` matches
/// one word and `#` matches any number of words.
pub(super) fn binding_filter(pattern: &str) -> String {
    let mut words: Vec<&str> = pattern.split('.').collect();
    words.dedup_by(|word, previous| *word == "#" && *previous == "#");
    // A record without a key corresponds to an empty routing key.
    match words[..] {
        ["#"] => return "key || !key".to_owned(),
        [""] => return "key == \"\" || !key".to_owned(),
        _ if !words.iter().any(|word| matches!(*word, "*" | "#")) => return format!("key == {}", quoted(pattern)),
        _ => {}
    }
    let mut regex = "^".to_owned();
    let mut separator = "";
    for word in words {
        if word == "#" {
            regex.push_str(if separator.is_empty() { r"([^.]*\.)*" } else { r"(\.[^.]*)*" });
            continue;
        }
        regex.push_str(separator);
        regex.push_str(&if word == "*" { "[^.]+".to_owned() } else { escaped(word, r"\+*?()|[]{}^$") });
        separator = r"\.";
    }
    format!("key ~ {}", quoted(&(regex + "$")))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", escaped(text, "\\\""))
}

fn escaped(text: &str, special: &str) -> String {
    text.chars().flat_map(|next| special.contains(next).then_some('\\').into_iter().chain([next])).collect()
}

#[cfg(test)]
mod tests {
    use tidelog_proto::batch::Record;

    use super::*;
    use crate::{Filter, Offset};

    fn record(key: &str) -> Record {
        let key = (!key.is_empty()).then(|| key.to_owned().into());
        Record { offset: Offset::ZERO, timestamp: 0, key, value: None, headers: [].into_iter().collect() }
    }

    /// The reference implementation: matches a key against a pattern word by word, as AMQP defines it.
    fn model(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            (["#", rest @ ..], _) => (0..=key.len()).any(|skipped| model(rest, &key[skipped..])),
            ([word, rest @ ..], [first, others @ ..]) => (*word == "*" || word == first) && model(rest, others),
            _ => pattern.is_empty() && key.is_empty(),
        }
    }

    /// Returns all sequences of up to four words.
    fn sequences<'a>(words: &[&'a str]) -> Vec<Vec<&'a str>> {
        let longer = |all: &Vec<Vec<&'a str>>| {
            Some(all.iter().flat_map(|start| words.iter().map(|word| [&start[..], &[*word]].concat())).collect())
        };
        std::iter::successors(Some(vec![Vec::new()]), longer).take(5).flatten().collect()
    }

    #[test]
    fn every_short_pattern_matches_the_same_keys_as_the_model() {
        let keys = sequences(&["a", "aa"]);
        for pattern in sequences(&["a", "*", "#"]) {
            let filter: Filter = binding_filter(&pattern.join(".")).parse().unwrap();
            for key in &keys {
                assert_eq!(filter.matches(&record(&key.join("."))), model(&pattern, key), "{pattern:?} {key:?}");
            }
        }
    }

    #[test]
    fn special_characters_in_words_are_literal() {
        let word = r#"a*+("\[$|#"#;
        for pattern in [format!("{word}.*"), format!("{word}.x")] {
            let filter: Filter = binding_filter(&pattern).parse().unwrap();
            assert!(filter.matches(&record(&format!("{word}.x"))) && !filter.matches(&record("a.x")));
        }
    }
}
