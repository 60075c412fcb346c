//! The owner of a queue, as `tidelog queue describe` and `alter` show it.

use serde_json::json;
use tidelog_client::{Name, Queue, QueueOwner};
use tidelog_command::error::CommandError;
use tidelog_command::terminal::{Output, note};

/// What the end of a suspension reveals.
const DISCLOSURE: &str = "a new owner copies the withheld records to the dead-letter topic, which the previous owner \
                          may still be allowed to read";

/// Warns before a suspended queue gets another owner.
pub(super) async fn warn_if_withheld(queue: &Queue, new_owner: &Name) -> Result<(), CommandError> {
    if let Some(QueueOwner { user, suspension: Some(_), .. }) = queue.owner().await?
        && let Some(topic) = queue.listing().dead_letter_topic.as_ref().filter(|_| user != new_owner.as_str())
    {
        note(format!("{DISCLOSURE}; to prevent that, run: tidelog acl deny {user} read topic:{topic}"));
    }
    Ok(())
}

/// Prints the owner of a queue, if it has one, and why the queue is suspended, if it is.
pub(super) async fn print(queue: &Queue, output: &mut Output) -> Result<(), CommandError> {
    let Some(QueueOwner { user, suspension, .. }) = queue.owner().await? else { return Ok(()) };
    let (name, mut text) = (queue.name(), format!("owner: {user}\n"));
    if let Some(reason) = &suspension {
        text += &format!(
            "suspended: {reason}\nthe queue keeps its dead records, but writes no dead letters; restore the \
             permission, or run: tidelog queue alter {name} --owner USER\n{DISCLOSURE}\n"
        );
    }
    output.line(text, || json!({ "type": "owner", "queue": name, "owner": user, "suspension": suspension }))
}
