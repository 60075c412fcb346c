//! The trace context of a record or request.

use std::fmt;

/// Identifies a trace, and the parent span for new spans in that trace.
///
/// The text form is the value of the header `traceparent` in [W3C's Trace
/// Context](https://www.w3.org/TR/trace-context/).
///
/// ```
/// use tidelog_proto::api::TraceContext;
///
/// let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// let context = TraceContext::parse(text).expect("a valid context");
/// assert!(context.is_sampled);
/// assert_eq!(context.to_string(), text);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The id of the trace. Not all zeros.
    pub trace_id: [u8; 16],
    /// The id of the span. Not all zeros.
    pub span_id: [u8; 8],
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

impl TraceContext {
    /// The length of the text form.
    const TEXT_BYTES: usize = 55;

    /// Parses the text form; `None` if it is invalid. Ignores fields that newer versions of the format append, as W3C
    /// requires.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (known, rest) = text.split_at_checked(Self::TEXT_BYTES)?;
        let mut parts = known.split('-');
        let [version, trace_id, span_id, flags] = [2, 32, 16, 2].map(|digits| parts.next().and_then(hex(digits)));
        let (version, is_ended) = (version?, rest.is_empty());
        let is_known = if version == 0 { is_ended } else { version != 0xff && (is_ended || rest.starts_with('-')) };
        let span_id = u64::try_from(span_id?).ok()?;
        let context =
            Self { trace_id: trace_id?.to_be_bytes(), span_id: span_id.to_be_bytes(), is_sampled: flags? & 1 == 1 };
        (is_known && context.trace_id != [0; 16] && context.span_id != [0; 8]).then_some(context)
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace_id, span_id) = (u128::from_be_bytes(self.trace_id), u64::from_be_bytes(self.span_id));
        write!(f, "00-{trace_id:032x}-{span_id:016x}-{:02x}", u8::from(self.is_sampled))
    }
}

/// Returns a parser for exactly `digits` lower-case hexadecimal digits.
fn hex(digits: usize) -> impl Fn(&str) -> Option<u128> {
    move |text| {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_plain = text.len() == digits && text.bytes().all(is_digit);
        is_plain.then(|| u128::from_str_radix(text, 16).ok()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn the_example_of_the_standard_is_parsed() {
        let context = TraceContext::parse(TEXT).unwrap();
        assert_eq!((context.trace_id[0], context.trace_id[15]), (0x4b, 0x36));
        assert_eq!((context.span_id, context.is_sampled), ([0, 0xf0, 0x67, 0xaa, 0x0b, 0xa9, 2, 0xb7], true));
        assert!(!TraceContext::parse(&TEXT.replace("-01", "-02")).unwrap().is_sampled, "another flag");
    }

    #[test]
    fn only_newer_versions_may_have_additions() {
        let (newer, more) = (TEXT.replacen("00", "cc", 1), "-what-the-future-brings");
        for text in [newer.clone(), newer.clone() + more] {
            assert_eq!(TraceContext::parse(&text), TraceContext::parse(TEXT), "{text}");
        }
        for text in [newer + ".more", TEXT.to_owned() + more, TEXT.replacen("00", "ff", 1)] {
            assert_eq!(TraceContext::parse(&text), None, "{text}");
        }
    }

    #[test]
    fn invalid_contexts_are_refused() {
        let upper = TEXT.to_uppercase();
        let zero_trace = TEXT.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32));
        let zero_span = TEXT.replace("00f067aa0ba902b7", &"0".repeat(16));
        let moved = TEXT.replace("4736-00f0", "473-600f0");
        let signed = TEXT.replace("-00f067", "-+0f067");
        for text in ["", "00", &TEXT[..54], &upper, &zero_trace, &zero_span, &moved, &signed, &"é".repeat(40)] {
            assert_eq!(TraceContext::parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(text: String, trace_id: [u8; 16], span_id: [u8; 8], is_sampled: bool) {
            let _ = TraceContext::parse(&text);
            let context = TraceContext { trace_id, span_id, is_sampled };
            let is_valid = trace_id != [0; 16] && span_id != [0; 8];
            prop_assert_eq!(TraceContext::parse(&context.to_string()), is_valid.then_some(context));
        }
    }
}
