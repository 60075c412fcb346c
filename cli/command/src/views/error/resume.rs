//! The remedy for groups whose unread records were deleted.

use std::fmt;

/// Displays the command that lets a group resume after its unread records were deleted. `--to +0` moves only the
/// partitions with deleted records; `--to start` would repeat the records of the others.
pub struct Resume<'a> {
    /// The name of the group.
    pub group: &'a str,
}

impl fmt::Display for Resume<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "to resume at the first remaining records, run: tidelog group seek {} --to +0", self.group)
    }
}
