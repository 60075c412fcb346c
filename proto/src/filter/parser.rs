//! Parses a filter, and translates its text into the grammar of the first release.
//!
//! Queues store that text, and consumers send it to brokers. A text that is in that grammar already stays as it is,
//! apart from its times.

use std::ops::Range;

use super::expression::{Comparison, Expression, Field, Literal, Number, quoted};
use super::pattern::Patterns;
use super::{BYTES_MAX, DEPTH_MAX, Filter, FilterError, PARTS_MAX, time_literal};
use crate::text::{Clock, TimeError, parse_time};

const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::AtMost),
    (">=", Comparison::AtLeast),
    ("<", Comparison::Less),
    (">", Comparison::More),
];

pub(super) fn parse(text: &str, clock: &Clock) -> Result<Filter, FilterError> {
    if text.len() > BYTES_MAX {
        return Err(FilterError::TooLong { bytes: text.len() });
    }
    let mut parser = Parser { text, at: 0, parts: 0, clock, patterns: Patterns::default(), changes: Vec::new() };
    let expression = parser.any(0)?;
    parser.skip_spaces();
    if !parser.rest().is_empty() {
        return Err(parser.expected("&&, || or the end"));
    }
    Ok(Filter { text: parser.translated(0), expression, has_extended_patterns: parser.patterns.are_extended() })
}

/// A recursive descent parser.
struct Parser<'a> {
    text: &'a str,
    at: usize,
    /// The number of JSON paths, such as `value.user.id`, parsed so far.
    parts: usize,
    clock: &'a Clock,
    patterns: Patterns,
    /// The translated pieces of the text, in order and without overlaps.
    changes: Vec<Change>,
}

struct Change {
    place: Range<usize>,
    text: String,
}

impl<'a> Parser<'a> {
    fn any(&mut self, depth: usize) -> Result<Expression, FilterError> {
        let mut parts = vec![self.all(depth)?];
        while self.takes_operator("||", "or") {
            parts.push(self.all(depth)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Expression::Any(parts) })
    }

    fn all(&mut self, depth: usize) -> Result<Expression, FilterError> {
        let mut parts = vec![self.one(depth)?];
        while self.takes_operator("&&", "and") {
            parts.push(self.one(depth)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Expression::All(parts) })
    }

    fn one(&mut self, depth: usize) -> Result<Expression, FilterError> {
        if depth > DEPTH_MAX {
            return Err(FilterError::TooDeep);
        }
        if self.takes_operator("!", "not") {
            return Ok(negated(self.one(depth + 1)?));
        }
        if self.takes("(") {
            let inner = self.any(depth + 1)?;
            return if self.takes(")") { Ok(inner) } else { Err(self.expected("a closing parenthesis")) };
        }
        self.condition()
    }

    /// Parses a field, and what it is tested for.
    fn condition(&mut self) -> Result<Expression, FilterError> {
        let start = self.skip_spaces();
        let field = self.field()?;
        if self.takes("~") {
            let at = self.at;
            let pattern = self.required_text("a pattern in quotes")?;
            return self.matching(field, pattern, at);
        }
        if self.takes("!~") {
            let at = self.at;
            let pattern = self.required_text("a pattern in quotes")?;
            self.translate(start, format!("!{field} ~ {}", quoted(&pattern)));
            return self.matching(field, pattern, at).map(negated);
        }
        if self.takes_word("contains") {
            let at = self.at;
            let pattern = regex::escape(&self.required_text("a text in quotes")?);
            self.translate(start, format!("{field} ~ {}", quoted(&pattern)));
            return self.matching(field, pattern, at);
        }
        if self.takes_word("in") {
            return self.list(&field, start);
        }
        if self.takes_word("not") {
            if !self.takes_word("in") {
                return Err(self.expected("in"));
            }
            let list = self.list(&field, start)?;
            self.translate(start, format!("!{}", self.translated(start)));
            return Ok(negated(list));
        }
        match COMPARISONS.into_iter().find(|(sign, _)| self.takes(sign)) {
            Some((_, Comparison::Equal)) if self.takes_word("null") => {
                self.translate(start, format!("!{field}"));
                Ok(negated(Expression::Has(field)))
            }
            Some((_, Comparison::NotEqual)) if self.takes_word("null") => {
                self.translate(start, field.to_string());
                Ok(Expression::Has(field))
            }
            Some((_, comparison)) => self.comparison(field, comparison),
            None => Ok(Expression::Has(field)),
        }
    }

    fn matching(&mut self, field: Field, pattern: String, at: usize) -> Result<Expression, FilterError> {
        let regex = self.patterns.compile(&pattern).map_err(|_| FilterError::Pattern { at, pattern })?;
        Ok(Expression::Matches(field, regex))
    }

    /// Parses the list after `in`. The condition begins at `start`.
    fn list(&mut self, field: &Field, start: usize) -> Result<Expression, FilterError> {
        let Some((_, closing)) = [("(", ")"), ("[", "]")].into_iter().find(|(opening, _)| self.takes(opening)) else {
            return Err(self.expected("a list in parentheses"));
        };
        let mut parts = Vec::new();
        let mut texts = Vec::new();
        loop {
            let item = self.skip_spaces();
            if self.takes_word("null") {
                parts.push(negated(Expression::Has(field.clone())));
                texts.push(format!("!{field}"));
            } else {
                parts.push(self.comparison(field.clone(), Comparison::Equal)?);
                texts.push(format!("{field} == {}", self.translated(item)));
            }
            let bytes = texts.iter().map(String::len).sum();
            if bytes > BYTES_MAX {
                return Err(FilterError::TooLong { bytes });
            }
            if self.takes(closing) {
                self.translate(start, format!("({})", texts.join(" || ")));
                return Ok(Expression::Any(parts));
            }
            if !self.takes(",") {
                return Err(self.expected("a comma, or the end of the list"));
            }
        }
    }

    /// Parses what a field is compared with.
    fn comparison(&mut self, field: Field, comparison: Comparison) -> Result<Expression, FilterError> {
        let start = self.skip_spaces();
        let is_equality = matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        let literal = if field == Field::Timestamp {
            Literal::Number(Number::Integer(self.time()?.into()))
        } else if let Some(text) = self.text()? {
            match Number::read(&text) {
                Some(number) if !is_equality => Literal::QuotedNumber(text, number),
                _ => Literal::Text(text),
            }
        } else if is_equality && let Some(word) = ["true", "false"].into_iter().find(|word| self.takes_word(word)) {
            self.translate(start, quoted(word));
            Literal::Text(word.to_owned())
        } else if let Some(number) = Number::read(self.word()) {
            Literal::Number(number)
        } else {
            self.at = start;
            let what = if is_equality {
                "a text in quotes, a number, true, false or null"
            } else {
                "a number, or a text in quotes"
            };
            return Err(self.expected(what));
        };
        Ok(Expression::Compare(field, comparison, literal))
    }

    fn field(&mut self) -> Result<Field, FilterError> {
        let start = self.at;
        let word = self.word();
        match (word, word.split_once('.')) {
            ("key", _) => Ok(Field::Key),
            ("timestamp", _) => Ok(Field::Timestamp),
            ("header", _) if self.takes("[") => {
                let name = self.required_text("a name in quotes, and ]")?;
                if self.takes("]") { Ok(Field::Header(name)) } else { Err(self.expected("]")) }
            }
            (_, Some(("header", name))) if !name.is_empty() => {
                let field = Field::Header(name.to_owned());
                if !name.is_ascii() {
                    self.translate(start, field.to_string());
                }
                Ok(field)
            }
            ("value", _) => self.path(Vec::new(), start),
            (_, Some(("value", path))) if !path.is_empty() => {
                self.path(path.split('.').map(str::to_owned).collect(), start)
            }
            _ => {
                self.at = start;
                Err(self.expected("key, value, timestamp or header.NAME"))
            }
        }
    }

    /// Parses the rest of a JSON path that begins at `start`, and has had the names in `path` after dots.
    fn path(&mut self, mut path: Vec<String>, start: usize) -> Result<Field, FilterError> {
        // The first grammar has either ASCII names after dots, or quoted names in brackets.
        let has_dots = !path.is_empty();
        let mut is_short_form = !path.iter().all(|name| name.is_ascii());
        while self.takes("[") {
            if let Some(name) = self.text()? {
                is_short_form |= has_dots;
                path.push(name);
            } else {
                let expected = self.expected("an index, or a name in quotes");
                path.push(self.word().parse::<usize>().map_err(|_| expected)?.to_string());
                is_short_form = true;
            }
            if !self.takes("]") {
                return Err(self.expected("]"));
            }
            if self.rest().starts_with('.') {
                path.extend(self.word().split('.').skip(1).map(str::to_owned));
                is_short_form = true;
            }
        }
        self.parts += usize::from(!path.is_empty());
        let field = Field::Value(path);
        if is_short_form {
            self.translate(start, field.to_string());
        }
        if self.parts > PARTS_MAX { Err(FilterError::TooManyParts) } else { Ok(field) }
    }

    /// Parses a time with or without quotes. Returns it in milliseconds since 1970.
    fn time(&mut self) -> Result<i64, FilterError> {
        let start = self.at;
        let text = self.text()?.unwrap_or_else(|| self.word().to_owned());
        if text.is_empty() {
            return Err(self.expected("a time such as \"2026-03-01T06:38:00Z\" or \"-1h\""));
        }
        let ms = match parse_time(&text, self.clock) {
            Ok(time) => time.ms,
            // Accept small numbers, which `parse_time` rejects: records may have timestamps in the first days of 1970.
            Err(TimeError::Early { ms }) => ms,
            Err(error) => return Err(FilterError::Time { at: start, error }),
        };
        if text != ms.to_string() {
            self.translate(start, time_literal(ms));
        }
        Ok(ms)
    }

    fn required_text(&mut self, what: &'static str) -> Result<String, FilterError> {
        self.text()?.ok_or_else(|| self.expected(what))
    }

    /// Parses a text in quotes, if one comes next.
    fn text(&mut self) -> Result<Option<String>, FilterError> {
        let start = self.skip_spaces();
        let Some(quote @ ('"' | '\'')) = self.rest().chars().next() else { return Ok(None) };
        self.at += 1;
        let mut text = String::new();
        let mut is_escaped = false;
        for (place, character) in self.rest().char_indices() {
            if std::mem::take(&mut is_escaped) {
                // Only the quote and the backslash are escaped. Regular expressions need all other backslashes.
                if character != quote && character != '\\' {
                    text.push('\\');
                }
                text.push(character);
            } else if character == '\\' {
                is_escaped = true;
            } else if character == quote {
                self.at += place + 1;
                if quote == '\'' {
                    self.translate(start, quoted(&text));
                }
                return Ok(Some(text));
            } else {
                text.push(character);
            }
        }
        Err(self.expected("a closing quote"))
    }

    fn word(&mut self) -> &'a str {
        let is_end = |character: char| !character.is_alphanumeric() && !"_-.".contains(character);
        let word = self.rest().split(is_end).next().unwrap_or_default();
        self.at += word.len();
        word
    }

    /// Consumes `sign` if it comes next in the input. Returns whether it did.
    fn takes(&mut self, sign: &str) -> bool {
        let Some(rest) = self.rest().trim_start().strip_prefix(sign) else { return false };
        self.at = self.text.len() - rest.len();
        true
    }

    /// Consumes a whole word in upper or lower case, if it comes next.
    fn takes_word(&mut self, word: &str) -> bool {
        let start = self.skip_spaces();
        let is_next = self.word().eq_ignore_ascii_case(word);
        if !is_next {
            self.at = start;
        }
        is_next
    }

    /// Consumes an operator that is written as a sign or as a word, if it comes next.
    fn takes_operator(&mut self, sign: &str, word: &str) -> bool {
        let start = self.skip_spaces();
        if self.takes_word(word) {
            self.translate(start, sign.to_owned());
            return true;
        }
        self.takes(sign)
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Moves to the next character that is no space, and returns its position.
    fn skip_spaces(&mut self) -> usize {
        self.at = self.text.len() - self.rest().trim_start().len();
        self.at
    }

    fn expected(&self, what: &'static str) -> FilterError {
        FilterError::Expected { what, at: self.at, rest: self.rest().chars().take(20).collect() }
    }

    /// Sets the translation of all that was parsed since `start`.
    fn translate(&mut self, start: usize, text: String) {
        self.changes.retain(|change| change.place.start < start);
        self.changes.push(Change { place: start..self.at, text });
    }

    /// Returns the translation of all that was parsed since `start`.
    fn translated(&self, start: usize) -> String {
        let mut text = self.text[start..self.at].to_owned();
        for change in self.changes.iter().rev().take_while(|change| change.place.start >= start) {
            text.replace_range(change.place.start - start..change.place.end - start, &change.text);
        }
        text
    }
}

fn negated(expression: Expression) -> Expression {
    Expression::Not(Box::new(expression))
}
