//! The remedy for groups whose unread records were deleted.

use std::fmt;

/// Displays the command that lets a group resume after its unread records were deleted.
pub struct Resume<'a> {
    /// The name of the group.
    pub group: &'a str,
}

impl fmt::Display for Resume<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "to resume at the first remaining records, run: tidelog group seek {} --to start (--to +0 moves only \
             partitions with deleted records)",
            self.group
        )
    }
}
