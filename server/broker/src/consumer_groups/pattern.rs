//! Compiles the topic patterns of members. Kafka's clients write them for RE2.

use regex::bytes::{Regex, RegexBuilder};
use tidelog_proto::ids::TopicName;

/// Memory limit of a compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 256 * 1024;

/// The Unicode classes of letters and digits, each with its characters in ASCII.
const CLASSES: [(&str, &str); 8] = [
    ("L", "A-Za-z"),
    ("N", "0-9"),
    ("{L}", "A-Za-z"),
    ("{Latin}", "A-Za-z"),
    ("{Ll}", "a-z"),
    ("{Lu}", "A-Z"),
    ("{N}", "0-9"),
    ("{Nd}", "0-9"),
];

/// A compiled pattern, which must match whole names.
#[derive(Debug)]
pub(crate) struct Pattern(Regex);

impl Pattern {
    pub(crate) fn matches(&self, topic: &TopicName) -> bool {
        self.0.is_match(topic.as_str().as_bytes())
    }
}

/// Compiles a topic pattern.
///
/// # Errors
/// The pattern is not a regular expression, or needs too much memory.
pub(crate) fn pattern(text: &str) -> Result<Pattern, regex::Error> {
    let text = translated(text);
    let compile = |is_unicode| {
        let build = |text: &str| RegexBuilder::new(text).unicode(is_unicode).size_limit(PATTERN_BYTES_MAX).build();
        // Compile the pattern alone first, because the added brackets could balance those of an invalid one.
        build(&text).and_then(|_| build(&format!("^(?:{text})$")))
    };
    // Topic names are ASCII, whose classes are far smaller. Only a class with other characters needs Unicode.
    compile(false).or_else(|error| compile(true).or(Err(error))).map(Pattern)
}

/// Rewrites the escapes that RE2 reads differently.
fn translated(mut rest: &str) -> String {
    let mut text = String::new();
    while let Some((before, escape)) = rest.split_once('\\') {
        text += before;
        let mut characters = escape.chars();
        let letter = characters.next();
        rest = characters.as_str();
        let class = CLASSES.iter().find_map(|(name, class)| Some((class, rest.strip_prefix(name)?)));
        match (letter, class) {
            (Some('Q'), _) => {
                let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                text += &regex::escape(quoted);
                rest = after;
            }
            (Some(letter @ ('p' | 'P')), Some((class, after))) => {
                text.extend([if letter == 'p' { "[" } else { "[^" }, class, "]"]);
                rest = after;
            }
            // The hyphen in `[\w-.]` is a character, not a range.
            (Some(letter @ ('d' | 's' | 'w')), _) if rest.starts_with('-') && !rest.starts_with("--") => {
                text.extend(['\\', letter, '\\']);
            }
            (letter, _) => text.extend(['\\'].into_iter().chain(letter)),
        }
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_re2_match_whole_names() {
        for (text, matching, other) in [
            (r"orders-\w{8}", "orders-1234abcd", "orders-1234abcde"),
            (r"tenant-[\w-]{1,249}", "tenant-a-b", "tenant-a.b"),
            (r"\w+\.\w+\.\w+\.\w+\.\w+\.\w+", "a.b.c.d.e.f", "a.b"),
            ("(?i)orders.*", "ORDERS.eu", "my-orders"),
            (r"\Qa.b\E\d", "a.b1", "a-b1"),
            (r"\p{Lu}[\pL_]\PN", "A_b", "A_1"),
            (r"a[\w-.]+", "a-.b", "b"),
            ("[aé]|b", "a", "ab"),
        ] {
            let pattern = pattern(text).unwrap();
            let found = [matching, other].map(|name| pattern.matches(&TopicName::new(name).unwrap()));
            assert_eq!(found, [true, false], "{text}");
        }
        for invalid in ["a)|(b", "(", "a\\", "(a{1000}){1000}"] {
            assert!(pattern(invalid).is_err(), "{invalid}");
        }
    }
}
