//! Counts the elements (nested messages and list items) of requests before they are decoded.
//!
//! An empty element takes 2 bytes on the wire and about 100 in memory: a message of 8 MiB could need 400 MiB before its
//! size can be checked. The bytes are scanned as they arrive, in parts, and are not buffered.

use std::sync::Arc;

use crate::request_limits::schema::{Field, MessageShapes, ShapeId};

/// Size of the prefix of each gRPC message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The size of an empty element: its tag and its length.
const ELEMENT_BYTES_MIN: usize = 2;

/// Maximum nesting of messages; more than any request has.
const DEPTH_MAX: usize = 16;

/// The longest varint, in bytes.
const VARINT_BYTES_MAX: u32 = 10;

/// Incrementally scans the request bytes of one call, and checks each message's size and number of elements. Does no
/// I/O.
#[derive(Debug)]
pub(crate) struct MessageScan {
    shapes: Arc<MessageShapes>,
    request: ShapeId,
    limits: MessageLimits,
    /// A message of up to this size is skipped, because it cannot have too many elements.
    skipped_bytes_max: usize,
    at: At,
    /// How many bytes of the current gRPC message are still to be scanned.
    message_left: usize,
    /// The protobuf messages that enclose the current position, innermost last. Each has its type and remaining bytes.
    open: Vec<(ShapeId, usize)>,
    elements: usize,
    /// The length of the most recently started message. [`MessageScan::take_begun`] takes and clears it.
    begun: Option<usize>,
}

/// The scanner's state: which part of the encoding the next byte belongs to.
#[derive(Debug)]
enum At {
    Prefix {
        bytes: [u8; PREFIX_BYTES],
        count: usize,
    },
    /// Reading a field's tag, which holds its number and wire type.
    Tag(Varint),
    /// Reading the length of a length-delimited field.
    Length {
        number: u32,
        length: Varint,
    },
    /// Skipping a varint value.
    Number,
    /// Skipping a value of known length; `left` bytes remain.
    Skip {
        left: usize,
    },
    /// Skipping the rest of a malformed message. That is safe, because the decoder fails at the same position.
    GivenUp,
}

#[derive(Clone, Copy, Debug, Default)]
struct Varint {
    value: u64,
    count: u32,
}

/// Limits of a single message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageLimits {
    pub(crate) bytes_max: usize,
    pub(crate) elements_max: usize,
}

/// A message exceeds a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TooMuch {
    Bytes { actual: usize, allowed: usize },
    Elements { allowed: usize },
}

impl MessageScan {
    pub(crate) fn new(shapes: Arc<MessageShapes>, request: ShapeId, limits: MessageLimits) -> Self {
        let at = At::Prefix { bytes: [0; PREFIX_BYTES], count: 0 };
        let skipped_bytes_max = limits.elements_max * ELEMENT_BYTES_MIN;
        Self {
            shapes,
            request,
            limits,
            skipped_bytes_max,
            at,
            message_left: 0,
            open: Vec::new(),
            elements: 0,
            begun: None,
        }
    }

    /// If a message has started since this method was last called, returns its length.
    pub(crate) fn take_begun(&mut self) -> Option<usize> {
        self.begun.take()
    }

    /// Returns whether the next byte starts a message.
    pub(crate) fn is_between_messages(&self) -> bool {
        matches!(self.at, At::Prefix { count: 0, .. })
    }

    /// Scans the next bytes, up to the end of the current message; returns how many were scanned.
    pub(crate) fn feed(&mut self, fed: &[u8]) -> Result<usize, TooMuch> {
        let mut bytes = fed;
        while let Some((first, rest)) = bytes.split_first() {
            if let At::Prefix { bytes: prefix, count } = &mut self.at {
                prefix[*count] = *first;
                *count += 1;
                bytes = rest;
                if *count == PREFIX_BYTES {
                    let [_, length @ ..] = *prefix;
                    self.begin_message(u32::from_be_bytes(length) as usize)?;
                    if self.message_left == 0 {
                        break;
                    }
                }
                continue;
            }
            let taken = match &mut self.at {
                At::Skip { left } => {
                    let taken = (*left).min(bytes.len());
                    *left -= taken;
                    if *left == 0 {
                        self.at = At::Tag(Varint::default());
                    }
                    taken
                }
                At::GivenUp => bytes.len().min(self.message_left),
                _ => {
                    self.step(*first)?;
                    1
                }
            };
            self.consume(taken);
            bytes = &bytes[taken..];
            if self.message_left == 0 {
                break;
            }
        }
        Ok(fed.len() - bytes.len())
    }

    fn begin_message(&mut self, length: usize) -> Result<(), TooMuch> {
        if length > self.limits.bytes_max {
            return Err(TooMuch::Bytes { actual: length, allowed: self.limits.bytes_max });
        }
        self.message_left = length;
        self.begun = Some(length);
        self.elements = 0;
        self.open.clear();
        self.open.push((self.request, length));
        self.at = if length > self.skipped_bytes_max { At::Tag(Varint::default()) } else { At::Skip { left: length } };
        self.end_message();
        Ok(())
    }

    /// Processes a byte of a tag, length or number.
    fn step(&mut self, byte: u8) -> Result<(), TooMuch> {
        match &mut self.at {
            At::Tag(tag) => {
                let Some(done) = tag.push(byte) else { return Ok(()) };
                self.at = done.map_or(At::GivenUp, after_tag);
            }
            At::Length { number, length } => {
                let Some(done) = length.push(byte) else { return Ok(()) };
                let number = *number;
                match done.and_then(|length| usize::try_from(length).ok()) {
                    Some(length) => self.begin_field(number, length)?,
                    None => self.at = At::GivenUp,
                }
            }
            At::Number if byte & 0x80 == 0 => self.at = At::Tag(Varint::default()),
            At::Number | At::Prefix { .. } | At::Skip { .. } | At::GivenUp => {}
        }
        Ok(())
    }

    /// Starts a field of `length` bytes. The last byte of its length prefix is not consumed yet.
    fn begin_field(&mut self, number: u32, length: usize) -> Result<(), TooMuch> {
        let Some((shape, left)) = self.open.last().copied() else { return Ok(()) };
        let field = self.shapes.field(shape, number);
        if field.is_some() {
            self.elements += 1;
            if self.elements > self.limits.elements_max {
                return Err(TooMuch::Elements { allowed: self.limits.elements_max });
            }
        }
        self.at = match field {
            _ if length >= left && length > 0 => At::GivenUp,
            Some(Field::Message(_)) if self.open.len() == DEPTH_MAX => At::GivenUp,
            Some(Field::Message(inner)) if length > 0 => {
                // Add 1 for the last byte of the length prefix, which is consumed after this call.
                self.open.push((inner, length + 1));
                At::Tag(Varint::default())
            }
            _ if length == 0 => At::Tag(Varint::default()),
            _ => At::Skip { left: length },
        };
        Ok(())
    }

    /// Subtracts `count` scanned bytes from the remaining length of the enclosing messages.
    fn consume(&mut self, count: usize) {
        self.message_left -= count;
        if matches!(self.at, At::GivenUp) {
            return self.end_message();
        }
        for (_, left) in &mut self.open {
            if *left < count {
                self.at = At::GivenUp;
                return self.end_message();
            }
            *left -= count;
        }
        while self.open.last().is_some_and(|(_, left)| *left == 0) && self.open.len() > 1 {
            self.open.pop();
        }
        self.end_message();
    }

    fn end_message(&mut self) {
        if self.message_left == 0 {
            self.at = At::Prefix { bytes: [0; PREFIX_BYTES], count: 0 };
        }
    }
}

/// Returns the scanner state that follows a field's tag. The tag holds the field number and the wire type.
fn after_tag(tag: u64) -> At {
    let Ok(number) = u32::try_from(tag >> 3) else { return At::GivenUp };
    match tag & 7 {
        0 => At::Number,
        1 => At::Skip { left: 8 },
        2 => At::Length { number, length: Varint::default() },
        // The start or end of a protobuf group. Its fields are scanned as fields of the enclosing message.
        3 | 4 => At::Tag(Varint::default()),
        5 => At::Skip { left: 4 },
        _ => At::GivenUp,
    }
}

impl Varint {
    /// Adds a byte to the varint. Returns `None` if more bytes follow, `Some(Some(value))` if it is complete, and
    /// `Some(None)` if it is too long.
    fn push(&mut self, byte: u8) -> Option<Option<u64>> {
        self.value |= u64::from(byte & 0x7f).checked_shl(7 * self.count).unwrap_or(0);
        self.count += 1;
        let is_last = byte & 0x80 == 0;
        match (is_last, self.count > VARINT_BYTES_MAX) {
            (_, true) => Some(None),
            (true, false) => Some(Some(self.value)),
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use tidelog_broker::limits::{ELEMENTS_MAX, MESSAGE_BYTES_MAX};
    use tidelog_proto::api::{FILE_DESCRIPTOR_SET, v1};

    use super::*;

    const LIMITS: MessageLimits = MessageLimits { bytes_max: MESSAGE_BYTES_MAX, elements_max: ELEMENTS_MAX };
    const TOO_MANY: TooMuch = TooMuch::Elements { allowed: ELEMENTS_MAX };

    fn scan(call: &str) -> MessageScan {
        let shapes = Arc::new(MessageShapes::new(&[FILE_DESCRIPTOR_SET]));
        let request = shapes.request(&format!("/tidelog.v1.Broker/{call}")).unwrap();
        MessageScan { skipped_bytes_max: 0, ..MessageScan::new(shapes, request, LIMITS) }
    }

    #[test]
    fn the_shortest_message_with_too_many_elements_is_not_skipped() {
        let MessageScan { shapes, request, .. } = scan("ProduceRecords");
        let mut scan = MessageScan::new(shapes, request, LIMITS);
        for (count, expected) in [(ELEMENTS_MAX, Ok(())), (ELEMENTS_MAX + 1, Err(TOO_MANY))] {
            let records = vec![v1::NewRecord::default(); count];
            let bytes = on_the_wire(&v1::ProduceRecordsRequest { records, ..Default::default() });
            assert_eq!(bytes.len(), PREFIX_BYTES + count * ELEMENT_BYTES_MIN);
            assert_eq!(scan.feed(&bytes).map(drop), expected);
        }
    }

    fn on_the_wire(message: &impl Message) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
        message.encode(&mut bytes).unwrap();
        bytes
    }

    fn records(counts: &[usize]) -> v1::ProduceRecordsRequest {
        let record = |headers: &usize| v1::NewRecord {
            key: Some(bytes::Bytes::from_static(b"\x0a\x00\x0a\x00 looks like elements")),
            value: Some(bytes::Bytes::new()),
            headers: vec![v1::RecordHeader { key: String::new(), value: None }; *headers],
            timestamp_ms: Some(-1),
        };
        v1::ProduceRecordsRequest { records: counts.iter().map(record).collect(), ..Default::default() }
    }

    proptest! {
        #[test]
        fn elements_are_counted_however_the_bytes_are_split(
            counts in proptest::collection::vec(0..5_usize, 0..20),
            cuts in proptest::collection::vec(1..40_usize, 1..50),
        ) {
            let mut scan = scan("ProduceRecords");
            let mut bytes = on_the_wire(&records(&counts));
            let first = bytes.len();
            bytes.extend(on_the_wire(&records(&counts)));
            let mut fed = 0;
            for cut in cuts.iter().cycle() {
                let end = (fed + cut).min(first);
                scan.feed(&bytes[fed..end]).unwrap();
                fed = end;
                if fed == first { break; }
            }
            prop_assert_eq!(scan.elements, counts.len() + counts.iter().sum::<usize>());
            prop_assert!(scan.is_between_messages());
            // Append a stray byte: `feed` must stop at the end of the second message, and leave that byte unscanned.
            bytes.push(0);
            prop_assert_eq!(scan.feed(&bytes[first..]), Ok(first));
            prop_assert_eq!(scan.elements, counts.len() + counts.iter().sum::<usize>());
        }

        #[test]
        fn arbitrary_messages_cause_no_panic(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..30), 0..30),
        ) {
            let mut scan = scan("Fetch");
            for part in parts {
                // Wrap each random part in a valid gRPC prefix, so that the scan sees many small messages.
                let mut bytes = vec![0, 0, 0, 0, u8::try_from(part.len()).unwrap()];
                bytes.extend(part);
                scan.feed(&bytes).unwrap();
                prop_assert!(scan.is_between_messages());
            }
        }

        #[test]
        fn arbitrary_streams_cause_no_panic(bytes: Vec<u8>) {
            let _ = scan("Produce").feed(&bytes);
        }
    }

    #[test]
    fn excess_elements_are_rejected_while_they_arrive() {
        let batches = vec![v1::ProduceBatch::default(); ELEMENTS_MAX + 1];
        let bytes = on_the_wire(&v1::ProduceRequest { batches, ..Default::default() });
        assert_eq!(bytes.len(), 5 + 2 * (ELEMENTS_MAX + 1));
        let mut produce = scan("Produce");
        assert_eq!(produce.feed(&bytes[..bytes.len() - 2]), Ok(bytes.len() - 2));
        assert_eq!(produce.feed(&bytes[bytes.len() - 2..]), Err(TOO_MANY));

        let bytes = on_the_wire(&records(&[ELEMENTS_MAX]));
        assert_eq!(scan("ProduceRecords").feed(&bytes), Err(TOO_MANY));
    }

    #[test]
    fn oversized_message_is_rejected_before_it_arrives() {
        let allowed = u32::try_from(MESSAGE_BYTES_MAX).unwrap();
        let prefix = |length: u32| [&[0][..], &length.to_be_bytes()].concat();
        assert_eq!(scan("Produce").feed(&prefix(allowed)), Ok(PREFIX_BYTES));
        let refused = TooMuch::Bytes { actual: MESSAGE_BYTES_MAX + 1, allowed: MESSAGE_BYTES_MAX };
        assert_eq!(scan("Produce").feed(&prefix(allowed + 1)), Err(refused));
    }
}
