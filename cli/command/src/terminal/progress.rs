//! Progress bars, drawn on standard error if it is a terminal.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};

/// Inputs smaller than this get no bar, because they finish too quickly.
const SHOWN_FROM_BYTES: u64 = 64 * 1024 * 1024;

/// A bar that shows progress, rate and remaining time. It is hidden if standard error is not a terminal, if `--quiet`
/// is set, or if the work is short.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    pub fn new(total_bytes: u64, is_quiet: bool) -> Self {
        Self::input(Some(total_bytes), is_quiet || total_bytes < SHOWN_FROM_BYTES)
    }

    /// Creates a spinner that counts bytes, for work of unknown size.
    pub fn bytes(is_quiet: bool) -> Self {
        Self::input(None, is_quiet)
    }

    /// Shows how many input bytes were read, with a bar if the total is known.
    pub fn input(total: Option<u64>, is_quiet: bool) -> Self {
        let template = match total {
            Some(_) => "{percent}% of {binary_total_bytes}, {binary_bytes_per_sec}, {eta} left",
            None => "{spinner} {binary_bytes}, {binary_bytes_per_sec}, {elapsed}",
        };
        Self::always(is_quiet, total, template)
    }

    /// Creates a bar that counts records up to `total`.
    pub fn records(total: u64, is_quiet: bool) -> Self {
        Self::always(is_quiet, Some(total), "{percent}% of {human_len} records, {rate}, {eta} left")
    }

    /// Creates a bar that counts partitions. [`Self::left`] sets the total.
    pub fn partitions(is_quiet: bool) -> Self {
        Self::always(is_quiet, Some(0), "{pos} of {len} partitions, {elapsed}")
    }

    /// Creates a bar for one step of a longer command, which counts `total` things, such as "queues created".
    pub fn step(things: &str, total: usize, is_quiet: bool) -> Self {
        Self::always(is_quiet, Some(total as u64), &format!("{{human_pos}} of {{human_len}} {things}, {{eta}} left"))
    }

    fn always(is_quiet: bool, total: Option<u64>, template: &str) -> Self {
        if is_quiet {
            return Self { bar: ProgressBar::hidden() };
        }
        // The bar fills the rest of the line.
        let template = if total.is_some() { format!("{template} [{{wide_bar}}]") } else { template.to_owned() };
        let style = ProgressStyle::with_template(&template).expect("the template is well-formed");
        let rate = |state: &ProgressState, to: &mut dyn std::fmt::Write| {
            // Writing to a string cannot fail.
            let _ = write!(to, "{:.0}/s", state.per_sec());
        };
        // Draws nothing if the standard error is not a terminal.
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr());
        Self { bar: bar.with_style(style.with_key("rate", rate).progress_chars("=> ")) }
    }

    /// Advances the bar. The amount is in the bar's own unit, such as bytes or records.
    pub fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    /// Shows how many partitions are left. The first call also sets the total.
    pub fn left(&self, partitions: u64) {
        if self.bar.length() == Some(0) {
            self.bar.set_length(partitions);
        }
        self.bar.set_position(self.bar.length().unwrap_or_default().saturating_sub(partitions));
    }

    /// Hides the bar while `print` runs, so that the bar does not garble the printed text.
    pub fn aside<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}

impl tidelog_records::Progress for Progress {
    fn advance(&self, amount: u64) {
        self.bar.inc(amount);
    }

    fn aside(&self, print: &dyn Fn()) {
        self.bar.suspend(print);
    }
}
