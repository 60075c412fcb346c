//! Tests logs with corrupt, truncated, swapped or missing files. The log returns exactly the written data, rebuilds an
//! index, or fails with the position of the damage. It never returns wrong records, and never panics.

mod blocks;
mod closed;
mod mixed_up_files;
mod sample;
mod unclean;
mod verdict;
