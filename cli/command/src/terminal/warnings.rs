//! Prints the warnings of the client, which say why a reader gets no records.

use std::fmt::{self, Write as _};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use super::output::note;
use crate::views::text::printable;

/// Prints the client's warnings as notes from now on. A process that runs a broker has its own log instead.
pub fn show_client_warnings() {
    let warnings = Targets::new().with_target("tidelog_client", Level::WARN);
    // Commands count the records that they could not store, and report them in their own words.
    let warnings = warnings.with_target("tidelog_client::deliveries", LevelFilter::OFF);
    // This fails only if the process already has a log.
    let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Notes).with(warnings));
}

struct Notes;

impl<S: Subscriber> Layer<S> for Notes {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(text, "{value:?}"),
                "client" => Ok(()),
                name => write!(text, "; {name}: {value:?}"),
            };
        });
        note(printable(&text));
    }
}
