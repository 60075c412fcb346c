//! Converts configs between a file and the form in which brokers store them. Only that form can be compared.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::Filter;
use tidelog_command::topic_configs::Configs;
use tidelog_command::views::values;
use tidelog_proto::text::{Clock, DurationText, SizeText};
use tidelog_raft::metadata::{QueueConfigs, TopicConfigs, canonical_config, canonical_queue_config};
use toml::{Spanned, Value};

use super::file::{Named, unplaced};
use super::plan::{Difference, Plan, Subject};

/// Two times, years apart, at which a filter must mean the same.
const PROBE_TIMES_MS: [i64; 2] = [1_700_000_000_000, 1_800_000_000_000];

/// Checks a key and a value, and returns both as brokers store them.
pub(super) type Canonical = fn(&str, String) -> Result<(String, String), String>;

/// The valid configs of a file, by canonical key.
pub(super) type Wanted = BTreeMap<String, Spanned<String>>;

/// The configs of a topic or a queue.
#[derive(Clone, Default)]
pub(super) struct Settings {
    /// Those that are set on the topic or queue itself.
    pub(super) own: Configs,
    /// Also the defaults, as far as they are known.
    pub(super) effective: Configs,
}

impl Settings {
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.effective.get(key).map(String::as_str)
    }

    /// Sets configs, and returns those that have changed, with their description.
    pub(super) fn set(&mut self, wanted: &Wanted) -> (Configs, Vec<Difference>) {
        let mut changed = Configs::new();
        let mut differences = Vec::new();
        for (key, value) in wanted {
            let value = value.get_ref();
            let new = with_unit(key, value);
            let own = self.own.insert(key.clone(), value.clone());
            differences.push(match (own, self.effective.insert(key.clone(), value.clone())) {
                (Some(old), _) if old == *value => continue,
                (Some(old), _) => Difference::changed(key, with_unit(key, &old), new),
                (None, Some(default)) => {
                    Difference::changed(key, format!("{} (default)", with_unit(key, &default)), new)
                }
                (None, None) => Difference::added(key, new),
            });
            changed.insert(key.clone(), value.clone());
        }
        (changed, differences)
    }
}

pub(super) fn of_topic(key: &str, value: String) -> Result<(String, String), String> {
    let change = canonical_config(key.to_owned(), Some(value));
    let configs = TopicConfigs::default().altered(&[change]).map_err(|error| error.to_string())?;
    let stored = configs.iter().next().map(|(key, value)| (key.to_string(), value.to_string()));
    stored.ok_or_else(|| format!("{key} is a config of Kafka that has no effect here; remove it"))
}

pub(super) fn of_queue(key: &str, value: String) -> Result<(String, String), String> {
    let mut change = canonical_queue_config(key, Some(value.clone()));
    if change.key == "filter"
        && let [Ok(earlier), Ok(later)] = PROBE_TIMES_MS.map(|now_ms| Filter::parse(&value, &Clock::utc(now_ms)))
        && earlier.as_str() != later.as_str()
    {
        return Err("the filter has a relative time, so each run would change it; write a date".to_owned());
    }
    // Brokers would read a time without a zone as UTC.
    if change.key == "filter"
        && let Ok(filter) = values::filter(&value)
    {
        change = canonical_queue_config(key, Some(filter.as_str().to_owned()));
    }
    let configs = QueueConfigs::default().altered(&[change]).map_err(|error| error.to_string())?;
    Ok(configs.iter().next().map_or_default(|(key, value)| (key.to_owned(), value.to_owned())))
}

/// Returns the valid configs of a subject, and refuses the others.
pub(super) fn read(subject: &Subject, written: &Named<Value>, canonical: Canonical, plan: &mut Plan) -> Wanted {
    let mut wanted = Wanted::new();
    for (name, value) in written {
        let key = name.get_ref();
        let stored = match value {
            Value::String(text) => canonical(key, text.clone()),
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) => canonical(key, value.to_string()),
            Value::Table(_) => Err(format!(r#"{key} is a table; a key with a dot needs quotes, as in "retention.ms""#)),
            Value::Array(_) | Value::Datetime(_) => Err(format!("{key} must be a number, or a text in quotes")),
        };
        match stored {
            Ok((key, _)) if wanted.contains_key(&key) => plan.refuse(&subject.at(name), format!("{key} is set twice")),
            Ok((key, value)) => {
                wanted.insert(key, Spanned::new(name.span(), value));
            }
            Err(reason) => plan.refuse(&subject.at(name), reason),
        }
    }
    wanted
}

/// Returns configs as a file has them. A value has a unit if it is read back exactly.
pub(super) fn write(configs: &Configs, canonical: Canonical) -> Named<Value> {
    let written = configs.iter().map(|(key, value)| {
        let readable = with_unit(key, value);
        let is_exact = canonical(key, readable.clone()).is_ok_and(|(_, stored)| stored == *value);
        let text = if is_exact { readable } else { value.clone() };
        (unplaced(key.clone()), text.parse().map_or(Value::String(text), Value::Integer))
    });
    written.collect()
}

pub(super) fn with_unit(key: &str, value: &str) -> String {
    match value.parse() {
        Ok(ms) if key.ends_with("_ms") => DurationText(Duration::from_millis(ms)).to_string(),
        Ok(bytes) if key.contains("_bytes") => SizeText(bytes).to_string(),
        _ => value.to_owned(),
    }
}
