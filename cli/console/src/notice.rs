//! The confirmation that the next page shows after a form was submitted successfully.

use maud::{Html, html};
use tidelog_client::TopicName;
use tidelog_command::views::text::Counted;

use super::components::number::number;
use super::request::Parameters;

/// Returns the message for the URL parameter `done`. Any web page can link here with its own parameters, so only valid
/// names and numbers are copied into the message.
pub(super) fn notice(path: &[String], parameters: &Parameters) -> Option<Html> {
    let numeric = |name: &str| parameters.get(name)?.parse::<u64>().ok();
    let named = |name: &str| TopicName::new(parameters.get(name)?.as_str()).ok();
    Some(match (parameters.get("done")?.as_str(), path.first()?.as_str()) {
        ("written", "topics") => {
            let (partition, offset) = (numeric("partition")?, number(numeric("from")?));
            html! { "The record is written: partition " (partition) ", offset " (offset) "." }
        }
        ("created", "topics") => html! { "The topic is created." },
        ("deleted", "topics") => html! { "The topic " (named("topic")?) " is deleted." },
        ("grown", "topics") => html! { "The partitions are added." },
        ("altered", "topics" | "queues") => html! { "The config is changed." },
        ("trimmed", "topics") => {
            let (partition, start) = (numeric("partition")?, number(numeric("start")?));
            html! { "The records are deleted: partition " (partition) " starts at offset " (start) "." }
        }
        ("deleted", "groups") => html! { "The group is deleted." },
        ("moved", "groups") => html! { "The offsets are reset." },
        ("created", "queues") => html! {
            "The queue is created."
            @if let count @ 1.. = numeric("count")? {
                " It skips " (Counted(count, "existing record", "existing records"))
                "; a seek to the start includes them."
            }
        },
        ("deleted", "queues") => html! { "The queue " (named("queue")?) " is deleted. Its topics stay." },
        ("resumed", "queues") => html! { "The queue is resumed." },
        ("moved", "queues") => html! { "The queue is moved." },
        ("submitted", "queues") => html! { "The task is submitted." },
        ("cancelled", "queues") => html! { "The task is cancelled. If a member processes it, it is asked to stop." },
        ("edited", "queues") => html! { "The edited dead letter is redriven as this task." },
        (done @ ("redriven" | "dropped"), "queues") => html! {
            (Counted(numeric("count")?, "dead letter is ", "dead letters are ")) (done) "."
            @if let copied @ 1.. = numeric("copied")? { " Copies that consumer groups read too: " (number(copied)) "." }
            @if let left @ 1.. = numeric("left")? { " Not " (done) ": " (number(left)) "." }
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::request::parameters;
    use super::*;

    #[test]
    fn notices_contain_no_free_text_of_the_address() {
        let notice = |query: &str| notice(&["topics".to_owned()], &parameters(query)).map(Html::into_string);
        let written = notice("done=written&partition=1&from=7").unwrap();
        assert!(written.starts_with("The record is written: partition 1, offset "), "{written}");
        assert_eq!(notice("done=deleted&topic=orders").unwrap(), "The topic orders is deleted.");
        for query in ["", "done=call+0800", "done=deleted&topic=all+your+data", "done=written&partition=all&from=1"] {
            assert_eq!(notice(query), None, "{query}");
        }
    }
}
