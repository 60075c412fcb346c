//! `tidelog group list`.

use serde_json::json;
use tidelog_client::GroupListing;

use crate::error::CommandError;
use crate::session::Connection;
use crate::terminal::{Output, Table, or_dash};

pub(super) async fn run(connection: &Connection, output: &mut Output) -> Result<(), CommandError> {
    table(&connection.admin().await?.list_groups().await?).write(output)
}

/// Lists groups with their lag, which may be a few seconds old.
pub(crate) fn table<'a>(groups: impl IntoIterator<Item = &'a GroupListing>) -> Table<5> {
    let mut table = Table::new(&["GROUP", "MEMBERS", "PARTITIONS", "LAG", "OLDEST WAITS"]);
    for GroupListing { group_id, member_count, offset_count, lag } in groups {
        let object = json!({
            "type": "group",
            "group": group_id,
            "member_count": member_count,
            "offset_count": offset_count,
            "lag": lag.map(|lag| lag.records),
            "lag_ms": lag.map(|lag| lag.age_ms),
            "lag_known": lag.is_some(),
        });
        // The coordinator looks up the lag every few seconds, and does not know it right after its start.
        let unknown = if *offset_count == 0 { "-" } else { "not known yet" };
        let records = lag.map_or_else(|| unknown.to_owned(), |lag| lag.records.to_string());
        let waits = or_dash(lag.map(|lag| format!("{} s", lag.age_ms / 1000)));
        table.row([group_id.clone(), member_count.to_string(), offset_count.to_string(), records, waits], object);
    }
    table
}
