//! Makes one call for each of many groups or queues, and reports those without an answer.

use std::fmt::Display;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use maud::{Html, html};
use tokio::time::{Instant, timeout_at};

/// The maximum number of calls in flight.
const IN_FLIGHT_MAX: usize = 32;

/// The time limit of all calls together.
const TIME: Duration = Duration::from_secs(5);

pub(super) struct Lookups<T> {
    /// The results, in any order.
    pub(super) found: Vec<T>,
    unanswered_count: usize,
    first_error: Option<String>,
}

impl<T> Lookups<T> {
    /// Calls `look_up` with each index below `count`.
    pub(super) async fn run<E: Display, F: Future<Output = Result<T, E>>>(
        count: usize,
        look_up: impl Fn(usize) -> F,
    ) -> Self {
        let deadline = Instant::now() + TIME;
        let mut answers = stream::iter(0..count).map(look_up).buffer_unordered(IN_FLIGHT_MAX);
        let mut found = Vec::new();
        let mut first_error = None;
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            match answer {
                Ok(result) => found.push(result),
                Err(error) => first_error = first_error.or_else(|| Some(error.to_string())),
            }
        }
        Self { unanswered_count: count - found.len(), found, first_error }
    }

    /// Renders a warning if the results are incomplete. `subjects` is a plural, such as "queues".
    pub(super) fn warning(&self, subjects: &str) -> Html {
        html! {
            @if self.unanswered_count > 0 {
                p.problem {
                    (self.unanswered_count) " of the " (subjects) " could not be checked: "
                    (self.first_error.as_deref().unwrap_or("the time is up; search by name")) "."
                }
            }
        }
    }
}
