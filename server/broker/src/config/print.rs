//! Prints a configuration file that lists every config with its default.

use std::fmt::{self, Write as _};

use tidelog_raft::metadata::TopicConfigKey;

use super::kind::Kind;
use super::table::BrokerConfigKey;

/// Writes `tidelog.toml`: each config with its description and, commented out, its default.
///
/// # Panics
/// Never: writing to a string does not fail.
#[must_use]
pub fn print_default() -> String {
    let mut text = String::new();
    write_all(&mut text).expect("writing to a string does not fail");
    text
}

fn write_all(text: &mut String) -> fmt::Result {
    for key in BrokerConfigKey::ALL {
        describe(text, key.description(), &key.kind(), key.unit())?;
        let quote = if matches!(key.kind(), Kind::Number { .. } | Kind::Flag) { "" } else { "\"" };
        match key.default_value() {
            Some(value) => writeln!(text, "#{key} = {quote}{value}{quote}\n")?,
            None if *key == BrokerConfigKey::DataDir => writeln!(text, "#{key} = \"data\"\n")?,
            None => writeln!(text, "#{key} =\n")?,
        }
    }
    writeln!(text, "# For every topic that does not set its own:\n[topic]")?;
    for key in TopicConfigKey::ALL {
        writeln!(text)?;
        describe(text, key.description(), &key.kind(), key.unit())?;
        writeln!(text, "#{key} = \"{}\"", key.default_value())?;
    }
    Ok(())
}

fn describe(text: &mut String, description: &str, kind: &impl fmt::Display, unit: Option<&str>) -> fmt::Result {
    let unit = unit.map_or_else(String::new, |unit| format!("; in {unit}"));
    writeln!(text, "# {description}\n# {}{unit}", sentence(&kind.to_string()))
}

/// Capitalizes the first letter.
fn sentence(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().map_or_else(String::new, |first| format!("{}{}", first.to_uppercase(), characters.as_str()))
}
