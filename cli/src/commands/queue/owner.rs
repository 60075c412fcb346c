//! The owner of a queue, as `tidelog queue describe` and `alter` show it.

use serde_json::json;
use tidelog_client::{Queue, QueueOwner};

use crate::error::CommandError;
use crate::terminal::Output;

/// Prints the owner of a queue, if it has one, and why the queue is suspended, if it is.
pub(super) async fn print(queue: &Queue, output: &mut Output) -> Result<(), CommandError> {
    let Some(QueueOwner { user, suspension, .. }) = queue.owner().await? else { return Ok(()) };
    let (name, mut text) = (queue.name(), format!("owner: {user}\n"));
    if let Some(reason) = &suspension {
        text += &format!(
            "suspended: {reason}\nthe queue keeps its dead records, but writes no dead letters; restore the \
             permission, or run: tidelog queue alter {name} --owner USER\n"
        );
    }
    output.line(text, || json!({ "type": "owner", "queue": name, "owner": user, "suspension": suspension }))
}
