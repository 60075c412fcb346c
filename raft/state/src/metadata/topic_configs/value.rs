//! Config values, their kinds and their text form.

use std::fmt;

/// Ratios are stored in millionths, so this value represents the ratio 1.
pub(super) const MILLION: u32 = 1_000_000;

/// Maximum number of decimal places in a ratio.
const DECIMALS: usize = 6;

/// Allowed values of a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigKind {
    /// A whole number.
    Number {
        /// Minimum.
        min: u64,
        /// Maximum.
        max: u64,
    },
    /// A whole number, or no limit.
    NumberOrNone {
        /// Minimum.
        min: u64,
        /// Maximum.
        max: u64,
    },
    /// A ratio from 0 to 1 with at most six decimal places.
    Share,
    /// One of these words.
    Word(&'static [&'static str]),
}

/// Value of a config.
///
/// A ratio is stored in millionths, so that equality does not depend on floating-point rounding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigValue {
    /// A whole number.
    Number(u64),
    /// No limit.
    Unlimited,
    /// A ratio from 0 to 1, in millionths.
    Millionths(u32),
    /// One of the words allowed for the config.
    Word(&'static str),
}

impl ConfigKind {
    /// Parses a value; `None` if it is not allowed.
    ///
    /// Numbers consist of decimal digits only. An unlimited value is written as `none`, or as `-1` like in Kafka. For
    /// `cleanup_policy`, `compact` and `delete` may be listed in either order.
    #[must_use]
    pub fn parse(self, text: &str) -> Option<ConfigValue> {
        match self {
            Self::Number { min, max } => {
                number(text).filter(|number| (min..=max).contains(number)).map(ConfigValue::Number)
            }
            Self::NumberOrNone { .. } if matches!(text, "none" | "-1") => Some(ConfigValue::Unlimited),
            Self::NumberOrNone { min, max } => Self::Number { min, max }.parse(text),
            Self::Share => millionths(text).map(ConfigValue::Millionths),
            Self::Word(words) => {
                let swapped = text.split_once(',').map(|(first, second)| format!("{second},{first}"));
                let is_meant = |word: &&&str| **word == text || Some(**word) == swapped.as_deref();
                words.iter().find(is_meant).map(|word| ConfigValue::Word(word))
            }
        }
    }
}

/// Parses decimal digits, without sign or whitespace.
fn number(text: &str) -> Option<u64> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if is_digits { text.parse().ok() } else { None }
}

/// Parses a ratio such as `0`, `1` or `0.25` to millionths.
fn millionths(text: &str) -> Option<u32> {
    let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
    if decimals.is_empty() || decimals.len() > DECIMALS {
        return None;
    }
    let whole = number(whole)?;
    let padded = number(&format!("{decimals:0<DECIMALS$}"))?;
    let sum = whole.checked_mul(u64::from(MILLION))?.checked_add(padded)?;
    u32::try_from(sum).ok().filter(|sum| *sum <= MILLION)
}

impl fmt::Display for ConfigKind {
    /// Describes the allowed values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number { min, max } => write!(f, "a whole number from {min} to {max}"),
            Self::NumberOrNone { min, max } => write!(f, "a whole number from {min} to {max}, or none"),
            Self::Share => write!(f, "a number from 0 to 1 of at most {DECIMALS} decimals"),
            Self::Word(words) => write!(f, "one of {}", words.join(" | ")),
        }
    }
}

impl fmt::Display for ConfigValue {
    /// Writes the canonical text.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Unlimited => f.write_str("none"),
            Self::Millionths(0) => f.write_str("0"),
            Self::Millionths(MILLION) => f.write_str("1"),
            Self::Millionths(millionths) => {
                let decimals = format!("{millionths:0DECIMALS$}");
                write!(f, "0.{}", decimals.trim_end_matches('0'))
            }
            Self::Word(word) => f.write_str(word),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_written_in_its_shortest_form() {
        for (text, millionths, shortest) in [
            ("0", 0, "0"),
            ("0.0", 0, "0"),
            ("1", 1_000_000, "1"),
            ("1.000000", 1_000_000, "1"),
            ("0.5", 500_000, "0.5"),
            ("0.050", 50_000, "0.05"),
            ("0.000001", 1, "0.000001"),
            ("0.999999", 999_999, "0.999999"),
        ] {
            let value = ConfigKind::Share.parse(text);
            assert_eq!(value, Some(ConfigValue::Millionths(millionths)), "{text}");
            assert_eq!(value.unwrap().to_string(), shortest);
            assert_eq!(ConfigKind::Share.parse(shortest), value);
        }
    }

    #[test]
    fn invalid_shares_are_rejected() {
        for text in
            ["", ".", ".5", "0.", "1.000001", "2", "-0", "-0.5", "+1", "NaN", "inf", "1e-1", "0.0000001", "0.5.5"]
        {
            assert_eq!(ConfigKind::Share.parse(text), None, "{text}");
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        let kind = ConfigKind::Number { min: 0, max: u64::MAX };
        for text in ["", " 1", "1 ", "+1", "-1", "1_000", "0x10", "1.0", "18446744073709551616", "١"] {
            assert_eq!(kind.parse(text), None, "{text}");
        }
        assert_eq!(kind.parse("007"), Some(ConfigValue::Number(7)));
        assert_eq!(kind.parse("18446744073709551615"), Some(ConfigValue::Number(u64::MAX)));
    }

    #[test]
    fn none_is_allowed_only_for_limits() {
        for text in ["none", "-1"] {
            assert_eq!(ConfigKind::NumberOrNone { min: 0, max: 9 }.parse(text), Some(ConfigValue::Unlimited));
            assert_eq!(ConfigKind::Number { min: 0, max: 9 }.parse(text), None);
        }
    }
}
