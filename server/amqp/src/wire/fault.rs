//! The errors that close a channel or a connection.

use std::fmt::Display;

macro_rules! codes {
    ($($code:ident = $number:literal, $name:literal;)*) => {
        /// A reply code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code { $($code = $number,)* }

        impl Code {
            pub const fn name(self) -> &'static str {
                match self { $(Self::$code => $name,)* }
            }
        }
    };
}

codes! {
    ConnectionForced = 320, "CONNECTION_FORCED";
    AccessRefused = 403, "ACCESS_REFUSED";
    NotFound = 404, "NOT_FOUND";
    ResourceLocked = 405, "RESOURCE_LOCKED";
    PreconditionFailed = 406, "PRECONDITION_FAILED";
    FrameError = 501, "FRAME_ERROR";
    CommandInvalid = 503, "COMMAND_INVALID";
    ChannelError = 504, "CHANNEL_ERROR";
    UnexpectedFrame = 505, "UNEXPECTED_FRAME";
    ResourceError = 506, "RESOURCE_ERROR";
    NotAllowed = 530, "NOT_ALLOWED";
    NotImplemented = 540, "NOT_IMPLEMENTED";
    Unavailable = 541, "INTERNAL_ERROR";
}

/// Why a channel or a connection closes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub code: Code,
    /// Starts with the name of the code, which clients match.
    pub text: String,
    /// The class and the method that have failed; zeros if no method has.
    pub method: (u16, u16),
}

pub type Result<T, E = Fault> = std::result::Result<T, E>;

impl Fault {
    /// Returns the text without the name of the code.
    pub fn reason(&self) -> &str {
        self.text.split_once(" - ").map_or(&self.text, |(_, reason)| reason)
    }
}

impl Code {
    pub fn because(self, reason: &dyn Display) -> Fault {
        Fault { code: self, text: format!("{} - {reason}", self.name()), method: (0, 0) }
    }

    /// Checks whether the code closes only a channel.
    pub const fn is_soft(self) -> bool {
        matches!(self, Self::AccessRefused | Self::NotFound | Self::ResourceLocked | Self::PreconditionFailed)
    }
}

/// Creates a [`Fault`] from a code and a format.
macro_rules! fault {
    ($code:ident, $($text:tt)*) => { $crate::wire::fault::Code::$code.because(&format_args!($($text)*)) };
}

/// Returns a [`Fault`] unless a condition holds.
macro_rules! ensure {
    ($condition:expr, $($fault:tt)*) => {
        if !$condition {
            return Err($crate::wire::fault::fault!($($fault)*));
        }
    };
}

pub(crate) use {ensure, fault};
