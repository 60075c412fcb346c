//! Exit codes. The generator of `docs/reference/errors.md` includes this file, so it uses nothing else of this crate.

/// The exit code of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    Done = 0,
    Failed = 1,
    WrongUsage = 2,
    NotHealthy = 10,
}

impl ExitStatus {
    pub const ALL: [Self; 4] = [Self::Done, Self::Failed, Self::WrongUsage, Self::NotHealthy];

    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns what this exit code means, for the help text and `docs/reference/errors.md`.
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed, or damage was found",
            Self::WrongUsage => "wrong usage",
            Self::NotHealthy => "not healthy",
        }
    }
}
