//! Decodes files and pipes to UTF-8 before they are split into lines. Handles byte order marks, UTF-16 and gzip.
//!
//! Other compressed files are rejected. The error names the program that unpacks them.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_16BE, UTF_16LE};
use flate2::bufread::MultiGzDecoder;
use tidelog_schemas::CONTAINER_MAGIC;

use crate::error::RunError;

/// The buffer size of a reader.
const READ_BYTES: usize = 256 * 1024;

/// The largest text that [`read_to_string`] accepts, in bytes.
const WHOLE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Decoded text.
pub(crate) type TextReader = Box<dyn BufRead + Send>;

/// The encoding or compression of an input, as detected from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signature {
    /// UTF-8 with a byte order mark.
    Utf8,
    Utf16(&'static Encoding),
    Gzip,
    /// An Avro container file. Its bytes pass unchanged, and the first buffer of the reader has all of its signature.
    Container,
    /// An unsupported encoding. The fields are its name, and a shell command that converts it.
    Refused(&'static str, &'static str),
}

const SIGNATURES: [(&[u8], Signature); 13] = [
    (b"\xef\xbb\xbf", Signature::Utf8),
    // UTF-32 must be listed before UTF-16, because its byte order mark starts with the UTF-16 mark.
    (b"\xff\xfe\0\0", Signature::Refused("text in UTF-32", "iconv -f UTF-32 -t UTF-8 FILE")),
    (b"\xff\xfe", Signature::Utf16(UTF_16LE)),
    (b"\xfe\xff", Signature::Utf16(UTF_16BE)),
    (b"\x1f\x8b\x08", Signature::Gzip),
    (CONTAINER_MAGIC, Signature::Container),
    (b"\x28\xb5\x2f\xfd", Signature::Refused("compressed with zstd", "zstd -dc FILE")),
    (b"\xfd7zXZ\0", Signature::Refused("compressed with xz", "xz -dc FILE")),
    (b"BZh91AY&SY", Signature::Refused("compressed with bzip2", "bzip2 -dc FILE")),
    (b"\x04\x22\x4d\x18", Signature::Refused("compressed with lz4", "lz4 -dc FILE")),
    (b"\xff\x06\0\0sNaPpY", Signature::Refused("compressed with snappy", "snzip -dc FILE")),
    (b"7z\xbc\xaf\x27\x1c", Signature::Refused("a 7z archive", "7z x -so FILE")),
    (b"PK\x03\x04", Signature::Refused("a zip archive or a workbook (save that as CSV)", "unzip -p FILE")),
];

/// Opens a file, or the standard input for `-`. Reads nothing.
pub fn open(path: &Path) -> Result<Box<dyn Read + Send>, RunError> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    let io_error = RunError::at(path);
    let file = File::open(path).map_err(&io_error)?;
    match file.metadata().map_err(&io_error)?.file_type() {
        kind if kind.is_dir() => Err(io_error(io::ErrorKind::IsADirectory.into())),
        kind if kind.is_file() => Ok(Box::new(Reopened { path: path.to_owned(), file: None })),
        _ => Ok(Box::new(file)),
    }
}

/// A regular file that holds no descriptor until it is read, so that a command can take thousands of files.
struct Reopened {
    path: PathBuf,
    file: Option<File>,
}

impl Read for Reopened {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.file {
            Some(file) => file.read(buffer),
            None => self.file.insert(File::open(&self.path)?).read(buffer),
        }
    }
}

/// Reads a whole file, or the standard input for `-`. Lines may end with CR LF, which [`str::lines`] accepts.
///
/// # Errors
/// The input cannot be read or decoded, or is too long.
pub fn read_to_string(path: &Path) -> Result<String, RunError> {
    let io_error = RunError::at(path);
    let mut text = String::new();
    let reader = decoded(open(path)?).map_err(&io_error)?;
    reader.take(WHOLE_BYTES_MAX + 1).read_to_string(&mut text).map_err(&io_error)?;
    if text.len() as u64 > WHOLE_BYTES_MAX {
        return Err(io_error(io::Error::other(format!("the text is longer than {WHOLE_BYTES_MAX} bytes"))));
    }
    Ok(text)
}

/// Like [`read_to_string`], for a document in TOML or JSON. A parser needs many times the size of a short value, so this
/// also limits the number of values, as the commas and equal signs count them.
///
/// # Errors
/// The input cannot be read or decoded, or is too large.
pub fn read_document(path: &Path, values_max: usize) -> Result<String, RunError> {
    let text = read_to_string(path)?;
    if text.bytes().filter(|byte| matches!(byte, b',' | b'=')).count() > values_max {
        let problem = format!("the text has more than {values_max} values; split it into several files");
        return Err(RunError::at(path)(io::Error::other(problem)));
    }
    Ok(text)
}

/// Reads the exact bytes of a file, or of the standard input for `-`.
///
/// # Errors
/// The input cannot be read, or is too long.
pub fn read_bytes(path: &Path) -> Result<bytes::Bytes, RunError> {
    let (io_error, mut bytes) = (RunError::at(path), Vec::new());
    open(path)?.take(WHOLE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(&io_error)?;
    if bytes.len() as u64 > WHOLE_BYTES_MAX {
        return Err(io_error(io::Error::other(format!("the input is longer than {WHOLE_BYTES_MAX} bytes"))));
    }
    Ok(bytes.into())
}

/// Decodes an input. Waits only for as many bytes as it needs to detect the encoding.
pub fn decoded(source: Box<dyn Read + Send>) -> io::Result<TextReader> {
    let (signature, reader) = inspected(Box::new(BufReader::with_capacity(READ_BYTES, source)))?;
    match signature {
        Some(Signature::Gzip) => {
            let unpacked = BufReader::with_capacity(READ_BYTES, MultiGzDecoder::new(reader));
            match inspected(Box::new(unpacked))? {
                (Some(Signature::Gzip), _) => Err(refused("compressed twice", "zcat FILE | zcat")),
                (signature, reader) => text_of(signature, reader),
            }
        }
        signature => text_of(signature, reader),
    }
}

fn text_of(signature: Option<Signature>, reader: TextReader) -> io::Result<TextReader> {
    match signature {
        None | Some(Signature::Utf8 | Signature::Gzip | Signature::Container) => Ok(reader),
        Some(Signature::Utf16(encoding)) => {
            Ok(Box::new(BufReader::with_capacity(READ_BYTES, Utf16Reader::new(reader, encoding))))
        }
        Some(Signature::Refused(what, how)) => Err(refused(what, how)),
    }
}

fn refused(what: &str, how: &str) -> io::Error {
    let message = format!("the input is {what}; convert it to text first: {how} | tidelog ...");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Detects the encoding or compression from the first bytes of an input. The returned reader still yields those bytes,
/// unless they are a byte order mark.
fn inspected(mut reader: TextReader) -> io::Result<(Option<Signature>, TextReader)> {
    let mut start: Vec<u8> = Vec::new();
    let is_open =
        |start: &[u8]| SIGNATURES.iter().any(|(bytes, _)| bytes.len() > start.len() && bytes.starts_with(start));
    while is_open(&start) {
        let next = match reader.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            next => next?.first().copied(),
        };
        let Some(next) = next else { break };
        start.push(next);
        reader.consume(1);
    }
    let found = SIGNATURES.iter().find(|(bytes, _)| start.starts_with(bytes));
    let mark_bytes = match found {
        Some((bytes, Signature::Utf8 | Signature::Utf16(_))) => bytes.len(),
        _ => 0,
    };
    start.drain(..mark_bytes);
    let reader: TextReader = if start.is_empty() { reader } else { Box::new(Cursor::new(start).chain(reader)) };
    Ok((found.map(|(_, signature)| *signature), reader))
}

/// Checks whether a line looks like Latin text encoded as UTF-16. Such a line may end in the middle of a character.
pub fn looks_like_utf16(bytes: &[u8]) -> bool {
    let is_letter = |pair: &[u8; 2]| matches!(pair, [letter, 0] | [0, letter] if *letter != 0);
    let (pairs, _) = bytes.as_chunks();
    pairs.len() >= 2 && pairs.iter().take(16).all(is_letter)
}

/// Decodes UTF-16 to UTF-8. Unlike the reader of `encoding_rs_io`, it fails at invalid input instead of replacing it.
struct Utf16Reader {
    reader: TextReader,
    decoder: Decoder,
    /// The decoded text. The caller has already read its first `taken` bytes.
    text: String,
    taken: usize,
    /// Whether the input ends after `text`.
    has_ended: bool,
    /// Whether invalid input follows `text`.
    is_malformed: bool,
}

impl Utf16Reader {
    fn new(reader: TextReader, encoding: &'static Encoding) -> Self {
        let decoder = encoding.new_decoder_without_bom_handling();
        let text = String::with_capacity(READ_BYTES);
        Self { reader, decoder, text, taken: 0, has_ended: false, is_malformed: false }
    }

    /// Replaces `text` by what has arrived since.
    fn convert(&mut self) -> io::Result<()> {
        let bytes = self.reader.fill_buf()?;
        self.has_ended = bytes.is_empty();
        self.text.clear();
        self.taken = 0;
        let (result, read) = self.decoder.decode_to_string_without_replacement(bytes, &mut self.text, self.has_ended);
        self.is_malformed = matches!(result, DecoderResult::Malformed(..));
        self.reader.consume(read);
        Ok(())
    }
}

impl Read for Utf16Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.text.len() {
            if self.is_malformed {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "invalid UTF-16: half of a character is missing",
                ));
            }
            if self.has_ended {
                return Ok(0);
            }
            self.convert()?;
        }
        let taken = (&self.text.as_bytes()[self.taken..]).read(buffer)?;
        self.taken += taken;
        Ok(taken)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn text(bytes: &[u8]) -> Result<String, String> {
        let mut text = String::new();
        let reader = decoded(Box::new(Cursor::new(bytes.to_vec())));
        reader.and_then(|mut reader| reader.read_to_string(&mut text)).map_err(|error| error.to_string())?;
        Ok(text)
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(to_bytes).collect()
    }

    fn packed(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn every_encoding_decodes_to_the_same_text() {
        for expected in ["", "a", "Grüße 🦀\r\nnext\n", &"long line ".repeat(100_000)] {
            let marked = [b"\xef\xbb\xbf", expected.as_bytes()].concat();
            let wide = utf16(expected, u16::to_le_bytes);
            for bytes in [
                expected.as_bytes(),
                &marked,
                &wide,
                &utf16(expected, u16::to_be_bytes),
                &packed(expected.as_bytes()),
                &packed(&wide),
                &[packed(expected.as_bytes()), packed(b"")].concat(),
            ] {
                assert!(text(bytes).as_deref() == Ok(expected), "{:?}", &bytes[..bytes.len().min(20)]);
            }
        }
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_recognised_by_its_zeros() {
        for bytes in [&b"f\0o\0o\0"[..], b"\0f\0o\0o", b"f\0o\0o\0\r"] {
            assert!(looks_like_utf16(bytes), "{bytes:?}");
        }
        for bytes in [&b""[..], b"f\0", b"foo", b"\0\0\0\0", b"f\0oo"] {
            assert!(!looks_like_utf16(bytes), "{bytes:?}");
        }
    }

    #[test]
    fn a_part_of_a_signature_is_text() {
        for expected in ["B", "BZ", "7", "PK", "\u{fffd}"] {
            assert_eq!(text(expected.as_bytes()).as_deref(), Ok(expected));
        }
        assert_eq!(text(b"a\xef\xbb\xbf").as_deref(), Ok("a\u{feff}"), "a byte order mark counts only at the start");
    }

    #[test]
    fn unsupported_encodings_are_rejected_by_name() {
        let zstd = b"\x28\xb5\x2f\xfdrest";
        for (bytes, expected) in [
            (&zstd[..], "compressed with zstd"),
            (&packed(zstd), "compressed with zstd"),
            (&packed(&packed(b"a")), "compressed twice"),
            (b"PK\x03\x04rest", "save that as CSV"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\xff\xfe\x00\xd8a\0", "half of a character"),
            (b"\xff\xfea\0b", "half of a character"),
            (b"\xff\xfe\x00\xd8", "half of a character"),
        ] {
            let message = text(bytes).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
        assert!(text(&packed(b"cut short")[..12]).is_err());
    }

    /// A reader that returns one byte per read, and panics on a read past its end.
    pub(crate) struct Slow(pub(crate) &'static [u8]);

    impl Read for Slow {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            assert!(!self.0.is_empty(), "the reader waits for more than it needs");
            self.0.read(&mut buffer[..1])
        }
    }

    #[test]
    fn a_line_is_returned_before_the_next_one_arrives() {
        for source in [&b"a\n"[..], b"BZh\n", b"\xff\xfea\0\n\0"] {
            let mut line = String::new();
            decoded(Box::new(Slow(source))).unwrap().read_line(&mut line).unwrap();
            assert!(line.ends_with('\n'));
        }
    }
}
