//! The progress bar of a command, as the loops over records see it.

/// A progress bar. Its methods are slow, so callers use them once for many records.
pub trait Progress {
    /// Advances the bar. The amount is in the bar's own unit, such as bytes or records.
    fn advance(&self, amount: u64);

    /// Hides the bar while `print` runs, so that the bar does not garble the printed text.
    fn aside(&self, print: &dyn Fn());
}
