//! The pages of queues, and their forms.
//!
//! | Address below `/queues` | Page |
//! |---|---|
//! | | all queues |
//! | `/NAME` | counts, members, partitions, records and configs |
//! | `/NAME/tasks/PARTITION/OFFSET` | the status and the result of a task |
//! | `/NAME/dlq` | the dead letters |
//! | `/NAME/dlq/PARTITION/OFFSET` | one dead letter, by its position in the dead-letter topic |

mod browse;
mod changes;
mod dead_letter;
mod dead_letters;
mod list;
mod matching;
mod page;
mod records;
mod redrive;
pub(super) mod schedules;
mod seek;
mod task;

use tidelog_client::{Client, Offset, Queue, QueueError};
use tidelog_command::views::queues::{Queues, Summary};

pub(super) use self::list::queues_table;
use self::redrive::Action;
use super::content::Schemas;
use super::request::{FieldError, Parameters};
use super::view::{ANSWER_TIMEOUT, Failure, Shown, View};

/// Shows the page at a path below `/queues`.
pub(super) async fn show(view: View<'_>, path: &[&str]) -> Shown {
    let queues = Queues::list(view.client).await?;
    let [name, rest @ ..] = path else { return list::show(view, &queues).await };
    let queue = open(view.client, &queues, name)?;
    match rest {
        [] => Ok(page::show(view, &queues, &queue).await),
        ["tasks"] => task::find(view, &queue).await,
        ["tasks", partition, offset] => task::show(view, &queue, position(partition, offset)?).await,
        ["dlq"] => dead_letters::show(view, &queues, &queue).await,
        ["dlq", partition, offset] => dead_letter::show(view, &queue, position(partition, offset)?).await,
        _ => Err(Failure::NotFound("There is no such page.".to_owned())),
    }
}

/// Looks up the queues of a topic, or of all topics, those with the largest backlog first. Also returns their number,
/// because only the first ones are looked up.
pub(super) async fn busiest(client: &Client, topic: Option<&str>) -> Result<(Vec<Summary>, usize), QueueError> {
    let queues = Queues::list(client).await?;
    let mut listed = queues.sources();
    listed.retain(|queue| topic.is_none_or(|topic| queue.topic == topic));
    Ok((queues.by_backlog(&listed[..listed.len().min(list::QUEUES_MAX)], ANSWER_TIMEOUT).await, listed.len()))
}

/// Handles a form submitted to a path below `/queues`. Returns the form's name, and the URL that shows the result.
pub(super) async fn change(
    client: &Client,
    schemas: &Schemas,
    path: &[&str],
    fields: &Parameters,
) -> Result<(&'static str, Result<String, FieldError>), Failure> {
    let [name, rest @ ..] = path else { return Ok(("create", changes::create(client, fields).await)) };
    let queue = open(client, &Queues::list(client).await?, name)?;
    let missing = || Failure::NotFound("There is no such form.".to_owned());
    Ok(match rest {
        ["configs"] => ("configs", changes::alter(client, name, fields).await),
        [verb @ ("pause" | "resume")] => ("pause", changes::pause(&queue, *verb == "pause").await),
        ["deletion"] => ("deletion", changes::delete(queue, fields).await),
        ["offsets"] => ("seek", seek::set(&queue, fields).await),
        ["tasks"] => ("submit", task::submit(&queue, schemas, fields).await),
        ["tasks", partition, offset, "cancel"] => ("cancel", task::cancel(&queue, position(partition, offset)?).await),
        ["dlq", action] => {
            ("apply", redrive::apply(&queue, schemas, Action::named(action).ok_or_else(missing)?, fields).await)
        }
        ["dlq", partition, offset, "edit"] => {
            ("edit", dead_letter::edit(&queue, schemas, position(partition, offset)?, fields).await)
        }
        ["dlq", partition, offset, action] => {
            let action = Action::named(action).ok_or_else(missing)?;
            ("apply", redrive::apply_to_one(&queue, action, position(partition, offset)?).await)
        }
        _ => return Err(missing()),
    })
}

/// Checks whether a request may take long. That is the case for bulk redrives and drops of dead letters, and for their
/// dry runs.
pub(super) fn is_long(path: &[String], parameters: &Parameters) -> bool {
    let [tab, _, page, rest @ ..] = path else { return false };
    tab == "queues" && page == "dlq" && (rest.len() == 1 || redrive::is_dry_run(parameters))
}

fn open(client: &Client, queues: &Queues<'_>, name: &str) -> Result<Queue, QueueError> {
    let listing = queues.get(name).ok_or_else(|| QueueError::Unknown { name: name.to_owned() })?;
    client.listed_queue(listing.clone())
}

fn position(partition: &str, offset: &str) -> Result<(u32, u64), Failure> {
    let position = partition.parse().ok().zip(offset.parse().ok().filter(|offset| *offset < Offset::MAX.get()));
    position.ok_or_else(|| Failure::NotFound("There is no such record.".to_owned()))
}
