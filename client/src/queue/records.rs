//! Lists and changes the records of a queue without acquiring them.

pub(super) mod change;
pub(super) mod dead_letter;
pub(super) mod list;
mod originals;
pub(super) mod pace;
pub(super) mod redrive;
