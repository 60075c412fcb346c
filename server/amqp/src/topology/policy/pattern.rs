//! The regular expressions that select names. They run in linear time, so only a leading `^(?!...)` can look ahead, and
//! the forms that translate into that.

mod exclusions;

use regex::bytes::{Regex, RegexBuilder};

use crate::wire::fault::{Result, ensure, fault};

const BYTES_MAX: usize = 2048;

/// Every broker keeps the patterns of all policies in memory.
const COMPILED_BYTES_MAX: usize = 128 * 1024;

/// Matches at no position.
const NEVER: &str = r"\b\B";

const LOOK_AROUND_HINT: &str = r", except to exclude names as in ^(?!.*\.dlq$), .*(?<!\.dlq)$ or ^((?!dead).)*$";

#[derive(Debug)]
pub(crate) struct Pattern {
    usual: Regex,
    exception: Option<Exception>,
}

/// The effect of a leading `^(?!...)`.
#[derive(Debug)]
struct Exception {
    names: Regex,
    /// The alternatives after the first, which the look-ahead does not cover.
    remaining: Regex,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Result<Self> {
        Self::build(text, false)
    }

    pub(crate) fn ignoring_case(text: &str) -> Result<Self> {
        Self::build(text, true)
    }

    /// Checks whether the pattern matches any part of a name.
    pub(crate) fn matches(&self, name: &str) -> bool {
        let exception = self.exception.as_ref().filter(|it| it.names.is_match(name.as_bytes()));
        exception.map_or(&self.usual, |it| &it.remaining).is_match(name.as_bytes())
    }

    fn build(text: &str, ignores_case: bool) -> Result<Self> {
        Self::compile(text, ignores_case).or_else(|fault| {
            let translation = (text.len() <= BYTES_MAX).then(|| exclusions::translated(text)).flatten();
            translation.and_then(|text| Self::compile(&text, ignores_case).ok()).ok_or(fault)
        })
    }

    fn compile(text: &str, ignores_case: bool) -> Result<Self> {
        ensure!(text.len() <= BYTES_MAX, PreconditionFailed, "the pattern exceeds {BYTES_MAX} bytes");
        let compile = |part: &str| {
            let mut builder = RegexBuilder::new(part);
            builder.unicode(false).case_insensitive(ignores_case).size_limit(COMPILED_BYTES_MAX);
            builder.build().map_err(|error| {
                let message = error.to_string();
                let cause = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
                let hint = if cause.starts_with("look-around") { LOOK_AROUND_HINT } else { "" };
                fault!(PreconditionFailed, "invalid pattern '{text}': {cause}{hint}")
            })
        };
        // The look-ahead ends at the first parenthesis that follows a complete expression.
        let inner = text.strip_prefix("^(?!").unwrap_or_default();
        let Some((end, _)) = inner.match_indices(')').find(|(end, _)| compile(&inner[..*end]).is_ok()) else {
            return Ok(Self { usual: compile(text)?, exception: None });
        };
        let rest = &inner[end + 1..];
        let names = compile(&format!("^(?:{})", &inner[..end]))?;
        let remaining = compile(&format!("(?:{NEVER}){rest}"))?;
        Ok(Self { usual: compile(&format!("^{rest}"))?, exception: Some(Exception { names, remaining }) })
    }
}
