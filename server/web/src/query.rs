//! The parameters in the address of a request. They may hold a ticket, so nothing logs them.

use std::ops::RangeInclusive;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tidelog_proto::text::{DurationText, parse_duration};

use crate::failure::{Result, ensure, invalid};

/// Proxies often end a request after a minute.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The parameters that a handler has not taken yet, and the names that it has asked for.
pub(crate) struct Query {
    left: Vec<(String, String)>,
    known: Vec<&'static str>,
}

impl Query {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        // `form_urlencoded` would replace invalid UTF-8, and a caller would then read or write another key.
        decoded(text)?;
        let mut left: Vec<_> = form_urlencoded::parse(text.as_bytes()).into_owned().collect();
        // Libraries add this parameter to get past caches.
        left.retain(|(name, _)| name != "_");
        Ok(Self { left, known: Vec::new() })
    }

    pub(crate) fn all(&mut self, name: &'static str) -> Vec<String> {
        self.known.push(name);
        self.left.extract_if(.., |(other, _)| other == name).map(|(_, value)| value).collect()
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Result<Option<String>> {
        let mut all = self.all(name);
        ensure!(all.len() <= 1, "the parameter {name} is given more than once");
        Ok(all.pop())
    }

    pub(crate) fn flag(&mut self, name: &'static str) -> Result<bool> {
        let text = self.text(name)?.map_or_else(|| "false".to_owned(), |text| text.to_ascii_lowercase());
        text.parse().map_err(|_| invalid(format!("{name} must be true or false")))
    }

    pub(crate) fn number(&mut self, name: &'static str, range: RangeInclusive<u32>) -> Result<Option<u32>> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| range.contains(number));
        let min = range.start();
        let max = range.end();
        ensure!(number.is_some(), "{name} must be a whole number from {min} to {max}");
        Ok(number)
    }

    pub(crate) fn duration(&mut self, name: &'static str, max: Duration) -> Result<Option<Duration>> {
        self.text(name)?.map(|text| duration(name, &text, max)).transpose()
    }

    pub(crate) fn wait(&mut self) -> Result<Option<Duration>> {
        self.duration("wait", WAIT_MAX)
    }

    /// Checks that the handler has taken all parameters. A misspelt one would otherwise do nothing.
    pub(crate) fn finish(&self) -> Result<()> {
        let Some((name, _)) = self.left.first() else { return Ok(()) };
        Err(invalid(format!("this call has no parameter \"{name:.40}\"; it takes {}", self.known.join(", "))))
    }
}

pub(crate) fn duration(name: &str, text: &str, max: Duration) -> Result<Duration> {
    let duration = parse_duration(text, None).map_err(|error| invalid(error).at(&name))?;
    ensure!(duration <= max, 400, InvalidRequest, "{name} must be at most {}", DurationText(max));
    Ok(duration)
}

pub(crate) fn decoded(text: &str) -> Result<String> {
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| invalid("the address is not UTF-8"))?.into_owned())
}
