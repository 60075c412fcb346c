//! The native names of AMQP queues whose usual name is taken.
//!
//! Such a name shows the usual one, so a rule that denies that covers the queue in every protocol, without a lookup.

use super::Pattern;
use crate::queue::DLQ_SUFFIX;

const MARKER: &str = "_alt-";
const HASH_DIGITS: usize = 16;

/// How much of the usual name fits into the name of a queue, beside the marker and the hash.
const STEM_BYTES_MAX: usize = 224;

/// Returns a spare name for the queue whose native name would be `usual`.
#[must_use]
pub fn spare_name(usual: &str, hash: u64) -> String {
    format!("{usual:.STEM_BYTES_MAX$}{MARKER}{hash:0HASH_DIGITS$x}")
}

/// Checks whether `name` is a spare name, or that of its dead letters, and the pattern matches the usual one.
pub(super) fn matches_usual_name(pattern: &Pattern, name: &str) -> bool {
    let Some((stem, rest)) = name.rsplit_once(MARKER) else { return false };
    let Some((hash, suffix)) = rest.split_at_checked(HASH_DIGITS) else { return false };
    if !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) || !matches!(suffix, "" | DLQ_SUFFIX) {
        return false;
    }
    // The end of a long name is lost, so any continuation counts.
    let may_be_cut = stem.len() == STEM_BYTES_MAX;
    pattern.matches(&format!("{stem}{suffix}")) || may_be_cut && pattern.text().starts_with(stem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_spare_name_stands_for_the_usual_one() {
        let matches = |usual: &str, name: &str| matches_usual_name(&Pattern::Exact(usual.to_owned()), name);
        assert_eq!(spare_name("pay", 0xab), "pay_alt-00000000000000ab");
        assert!(matches("pay", "pay_alt-00000000000000ab"));
        assert!(matches("pay.dlq", "pay_alt-00000000000000ab.dlq"));
        for other in ["pay_alt-ab", "pay_alt-00000000000000xy", "pay_00000000000000ab", "pay_alt-00000000000000ab.dlq"]
        {
            assert!(!matches("pay", other), "{other}");
        }
        assert!(!matches("payroll", &spare_name("pay", 1)));
        let longest = "q".repeat(245);
        assert_eq!(spare_name(&longest, 1).len(), longest.len());
        assert!(matches(&longest, &spare_name(&longest, 1)));
    }
}
