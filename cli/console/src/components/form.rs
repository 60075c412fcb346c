//! Forms. A rejected form keeps its input and shows the error at the field.

use maud::{Html, html};
use tidelog_client::TopicDescription;

use crate::place::Zone;
use crate::request::{FieldError, Parameters, field};

/// The times that a picker offers with one click, as pairs of input and label.
const SHORTCUTS: [(&str, &str); 4] =
    [("-15m", "15 min ago"), ("-1h", "1 hour ago"), ("today", "Today 00:00"), ("yesterday", "Yesterday 00:00")];

/// A rejected form: its input and the error.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) form: &'static str,
    pub(crate) fields: Parameters,
    pub error: FieldError,
}

impl Refusal {
    /// Combines the input of a search or preview form with its error, so that both can be shown. Returns `None` if
    /// there is no error.
    pub(crate) fn of(form: &'static str, fields: &Parameters, error: Option<&FieldError>) -> Option<Self> {
        error.map(|error| Self { form, fields: fields.clone(), error: error.clone() })
    }
}

/// A form to render. If it was just rejected, it also holds what the user entered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Form<'a> {
    name: &'static str,
    refusal: Option<&'a Refusal>,
}

/// A field of a form. `value` is its initial value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Field<'a> {
    pub(crate) label: &'a str,
    pub name: &'static str,
    pub value: &'a str,
    pub(crate) placeholder: &'a str,
    /// The accepted values, shown as a tooltip.
    pub(crate) hint: &'a str,
    pub(crate) is_required: bool,
    /// Whether the field fills the width of the form.
    pub(crate) is_wide: bool,
}

impl<'a> Form<'a> {
    /// Creates a form. If `refusal` belongs to this form, the rejected input is filled in again.
    pub(crate) fn new(name: &'static str, refusal: Option<&'a Refusal>) -> Self {
        Self { name, refusal: refusal.filter(|refusal| refusal.form == name) }
    }

    pub(crate) const fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Returns the value to show in a field: what the user entered if the form was rejected, or else `otherwise`.
    pub(crate) fn value<'b>(&'b self, name: &str, otherwise: &'b str) -> &'b str {
        match self.refusal {
            Some(refusal) => refusal.fields.get(name).map_or_default(String::as_str),
            None => otherwise,
        }
    }

    fn error(&self, name: &str) -> Option<&str> {
        Some(&self.refusal?.error).filter(|error| error.field == name).map(|error| error.message.as_str())
    }

    /// Renders the form as a collapsible section with its fields and submit button. `action` is the URL it submits to.
    pub(crate) fn section(&self, id: &str, summary: &str, action: &str, fields: &Html, button: &Html) -> Html {
        html! {
            section id=(id) {
                details open[self.is_refused()] {
                    summary { (summary) }
                    form.fields method="post" action=(action) { (fields) (self.problem()) (button) }
                }
            }
        }
    }

    /// Renders a field that confirms a permanent change: the user must type the name of the topic, group or queue.
    pub(crate) fn confirmation(&self, name: &str) -> Html {
        let label = format!("Type {name} to confirm");
        self.input(Field { label: &label, name: "confirmation", is_required: true, ..Field::default() })
    }

    /// Renders the error message, if it concerns the form as a whole rather than one field.
    pub(crate) fn problem(&self) -> Html {
        html! { @if let Some(error) = self.error("") { p.problem.whole role="alert" { (error) } } }
    }

    pub(crate) fn input(&self, field: Field<'_>) -> Html {
        let invalid = self.error(field.name).map(|_| "true");
        self.labelled(
            field,
            &html! {
                input name=(field.name) value=(self.value(field.name, field.value)) placeholder=(field.placeholder)
                    title=[Some(field.hint).filter(|hint| !hint.is_empty())] required[field.is_required]
                    aria-invalid=[invalid] aria-describedby=[invalid.map(|_| self.error_id(field.name))]
                    autocomplete="off" spellcheck="false";
            },
        )
    }

    /// Renders a field for an offset or a time, with a picker that `console.js` reveals. The form also needs a
    /// [`Self::zone`].
    pub(crate) fn place(&self, field: Field<'_>) -> Html {
        html! {
            div.place {
                (self.input(field))
                details.picker hidden {
                    summary aria-label={ (field.label) ": pick a date and time" } title="Pick a date and time" {
                        svg viewBox="0 0 16 16" aria-hidden="true" {
                            path d="M2 3.5h12v10.5H2zM2 7h12M5 1.5v3M11 1.5v3" {}
                        }
                    }
                    div.popup {
                        // It belongs to no form, because a half-entered date would block the submission.
                        label { span { "Date and time" } input type="datetime-local" step="1" form="none"; }
                        @for (input, label) in SHORTCUTS {
                            button.second-choice type="button" value=(input) { (label) }
                        }
                        button type="button" { "Done" }
                    }
                }
            }
        }
    }

    /// Renders the choice of the time zone for the fields of [`Self::place`]. `console.js` adds the browser's zone.
    pub(crate) fn zone(&self, fields: &Parameters) -> Html {
        let chosen: Zone = field(fields, "zone").parse().unwrap_or_default();
        let mut options = Vec::from([chosen, Zone::default()].map(|zone| (zone.to_string(), zone.name())));
        options.dedup();
        self.select(Field { label: "Time zone", name: "zone", ..Field::default() }, &options)
    }

    pub(crate) fn area(&self, field: Field<'_>, rows: u32) -> Html {
        let invalid = self.error(field.name).map(|_| "true");
        self.labelled(
            Field { is_wide: true, ..field },
            &html! {
                // Browsers drop the first line break in a `textarea`, so an extra one precedes the value.
                textarea name=(field.name) rows=(rows) placeholder=(field.placeholder) spellcheck="false"
                    aria-invalid=[invalid] aria-describedby=[invalid.map(|_| self.error_id(field.name))]
                    { "\n" (self.value(field.name, field.value)) }
            },
        )
    }

    /// Renders a drop-down list of a topic's partitions. `first` labels an optional extra entry at the top, whose value
    /// is empty.
    pub(crate) fn partition(&self, topic: &TopicDescription, value: &str, first: Option<&str>) -> Html {
        let numbers = topic.partitions.iter().map(|it| (it.partition.to_string(), it.partition.to_string()));
        let first = first.map(|first| (String::new(), first.to_owned()));
        let options: Vec<(String, String)> = first.into_iter().chain(numbers).collect();
        self.select(Field { label: "Partition", name: "partition", value, ..Field::default() }, &options)
    }

    /// Renders a drop-down list. Each option is a pair of submitted value and label.
    pub(crate) fn select<T: AsRef<str>>(&self, field: Field<'_>, options: &[(T, T)]) -> Html {
        let value = self.value(field.name, field.value);
        let invalid = self.error(field.name).map(|_| "true");
        self.labelled(
            field,
            &html! {
                select name=(field.name) aria-invalid=[invalid]
                    aria-describedby=[invalid.map(|_| self.error_id(field.name))] {
                    @for (option, text) in options {
                        option value=(option.as_ref()) selected[option.as_ref() == value] { (text.as_ref()) }
                    }
                }
            },
        )
    }

    fn error_id(&self, name: &str) -> String {
        format!("{}-{name}-error", self.name)
    }

    fn labelled(&self, field: Field<'_>, control: &Html) -> Html {
        html! {
            div.field.wide[field.is_wide] {
                label { span { (field.label) } (control) }
                @if let Some(error) = self.error(field.name) {
                    p.problem id=(self.error_id(field.name)) role="alert" { (error) }
                }
            }
        }
    }
}

/// Checks that the user typed `name` into the field from [`Form::confirmation`]. `kind` says what has that name.
pub(crate) fn check_confirmation(kind: &str, name: &str, fields: &Parameters) -> Result<(), FieldError> {
    let message = || format!("type the name of the {kind}, {name}, to confirm");
    if field(fields, "confirmation") == name.trim() { Ok(()) } else { Err(FieldError::new("confirmation", message())) }
}

/// Renders a search box that filters a list by name.
pub(crate) fn name_search(value: &str) -> Html {
    html! {
        form method="get" role="search" {
            label {
                span { "Name" }
                input type="search" name="name" value=(value) placeholder="part of a name";
            }
            button { "Find" }
        }
    }
}

/// Renders the `tidelog` command that a read-only console shows in place of a form.
pub(crate) fn read_only(command: &str) -> Html {
    html! {
        p.hint {
            "This console is read-only. Use " code { (command) } ", or set the broker's config "
            code { "console_changes" } "."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_form_keeps_its_input_and_shows_the_error_at_the_field() {
        let fields = Parameters::from([("key".to_owned(), "\"k\"".to_owned())]);
        let refusal = Refusal { form: "write", fields, error: FieldError::new("key", "too <long>") };
        let field = Field { label: "Key", name: "key", value: "default", ..Field::default() };
        let refused = Form::new("write", Some(&refusal)).input(field).into_string();
        assert!(refused.contains("value=\"&quot;k&quot;\"") && refused.contains("aria-invalid=\"true\""), "{refused}");
        assert!(refused.contains("id=\"write-key-error\" role=\"alert\">too &lt;long&gt;</p>"), "{refused}");
        let other = Form::new("create", Some(&refusal)).input(field).into_string();
        assert!(other.contains("value=\"default\"") && !other.contains("invalid"), "{other}");
    }
}
