//! Shows the configs of topics and queues, with units, and the form that changes one.

use std::time::Duration;

use maud::{Html, html};
use tidelog_proto::text::{DurationText, SizeText};

use crate::components::form::{Field, Form};
use crate::components::table::{table, text};
use crate::view::View;

/// A config and its effective value.
#[derive(Debug)]
pub(crate) struct Config<'a> {
    pub key: &'a str,
    pub value: &'a str,
    /// What has set the value; `None` for a default.
    pub(crate) set_by: Option<&'static str>,
    pub(crate) is_read_only: bool,
}

impl Config<'_> {
    /// Returns the value with its unit. It is exact, and brokers accept it as input.
    fn text(&self) -> String {
        match self.value.parse() {
            Ok(ms) if self.key.ends_with("_ms") => DurationText(Duration::from_millis(ms)).to_string(),
            Ok(bytes) if self.key.contains("_bytes") => SizeText(bytes).to_string(),
            _ => self.value.to_owned(),
        }
    }
}

/// Lists configs. With `may_change`, each has a link that opens the [`form`] with its value.
pub(crate) fn list(configs: &[Config<'_>], may_change: bool) -> Html {
    let row = |config: &Config<'_>| {
        vec![
            html! { span.config {
                @if may_change && !config.is_read_only {
                    a href={ "?key=" (config.key) "#change-configs" } title="Change this config" { (config.key) }
                } @else {
                    (config.key)
                }
            } },
            html! { span.config title=(config.value) { (config.text()) } },
            html! { @match config.set_by {
                Some(setter) => { strong { (setter) } },
                None => { span.hint { "default" } },
            } },
        ]
    };
    table("Configs", &[text("Config"), text("Value"), text("Set by")], configs.iter().map(row), "There are none.")
}

/// Renders the form that changes a config. It starts with the config that the URL parameter `key` names.
pub(crate) fn form(view: View<'_>, configs: &[Config<'_>], action: &str) -> Html {
    let form = Form::new("configs", view.refusal);
    let changeable = configs.iter().filter(|config| !config.is_read_only);
    let keys: Vec<(&str, &str)> = changeable.map(|config| (config.key, config.key)).collect();
    let key = view.parameter("key");
    let value = configs.iter().find(|config| config.key == key).map_or_default(Config::text);

    let fields = html! {
        (form.select(Field { label: "Config", name: "key", value: key, ..Field::default() }, &keys))
        (form.input(Field { label: "Value", name: "value", value: &value, ..Field::default() }))
    };
    let button = html! {
        button { "Change" }
        p.hint.whole {
            "Durations and sizes take units, such as " code { "12h" } ", " code { "7d" } " or " code { "512MiB" }
            ". An empty value resets the config to its default."
        }
    };
    form.section("change-configs", "Change a config", action, &fields, &button)
}
