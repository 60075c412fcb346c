//! Frames: `type u8 | channel u16 | length u32 | payload | 0xCE`.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::fault::{Result, ensure, fault};
use super::method::Method;
use super::properties::Properties;
use super::table::DEPTH_MAX;

/// The first bytes of a connection.
pub const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\0\0\x09\x01";

pub const HEARTBEAT: [u8; OVERHEAD] = [8, 0, 0, 0, 0, 0, 0, END];

/// The bytes of a frame around its payload.
pub const OVERHEAD: usize = 8;

const END: u8 = 0xCE;

/// The only class whose methods have content.
const BASIC: u16 = 60;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Method(Method),
    /// Follows a method with content. The properties are valid.
    Header {
        body_bytes: u64,
        properties: Bytes,
    },
    Body(Bytes),
    Heartbeat,
}

/// Takes the first frame and its channel; `None` if it is incomplete. Like RabbitMQ, it allows a payload of
/// `frame_max`, because some clients do not count the overhead.
pub fn read(input: &mut BytesMut, frame_max: usize) -> Result<Option<(u16, Frame)>> {
    let Some(mut head) = input.get(..OVERHEAD - 1) else { return Ok(None) };
    let (kind, channel, length) = (head.get_u8(), head.get_u16(), head.get_u32() as usize);
    ensure!(length <= frame_max, FrameError, "a frame has {length} bytes, but frame_max is {frame_max}");
    let Some(end) = input.get(length + OVERHEAD - 1) else { return Ok(None) };
    ensure!(*end == END, FrameError, "a frame of {length} bytes lacks its end marker");
    // A slice would keep the whole buffer alive, and so take more memory than it is counted for.
    let mut payload = Bytes::copy_from_slice(&input[OVERHEAD - 1..][..length]);
    input.advance(OVERHEAD + length);
    let frame = match kind {
        1 => Frame::Method(Method::read(payload)?),
        2 => {
            let is_valid = payload.get(12..).is_some_and(Properties::are_valid);
            ensure!(is_valid, FrameError, "a content header is malformed, or nests more than {DEPTH_MAX} tables");
            let (class, _weight) = (payload.get_u16(), payload.get_u16());
            ensure!(class == BASIC, UnexpectedFrame, "expected a content header for class {BASIC}, not {class}");
            Frame::Header { body_bytes: payload.get_u64(), properties: payload }
        }
        3 => Frame::Body(payload),
        8 => Frame::Heartbeat,
        _ => return Err(fault!(FrameError, "unknown frame type {kind}")),
    };
    Ok(Some((channel, frame)))
}

pub fn write_method(output: &mut Vec<u8>, channel: u16, method: &Method) {
    write(output, 1, channel, &|output| method.write(output));
}

/// Writes the header and the body of a message.
pub fn write_content(output: &mut Vec<u8>, channel: u16, properties: &[u8], body: &[u8], frame_max: usize) {
    write(output, 2, channel, &|output| {
        output.put_u32(u32::from(BASIC) << 16);
        output.put_u64(body.len() as u64);
        output.put_slice(properties);
    });
    for part in body.chunks(frame_max - OVERHEAD) {
        write(output, 3, channel, &|output| output.put_slice(part));
    }
}

fn write(output: &mut Vec<u8>, kind: u8, channel: u16, payload: &dyn Fn(&mut Vec<u8>)) {
    let [high, low] = channel.to_be_bytes();
    output.put_slice(&[kind, high, low, 0, 0, 0, 0]);
    let start = output.len();
    payload(output);
    let length = (output.len() - start) as u64;
    output[start - 4..start].copy_from_slice(&length.to_be_bytes()[4..]);
    output.push(END);
}
