//! Reads Avro's object container files: a header with the schema, and then blocks of values, which may be compressed.
//!
//! The library's reader is not used, because it refuses the schemas that the linker repairs, and needs C for zstd.

use std::io::{BufRead, Read};
use std::sync::LazyLock;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use bytes::Bytes;
use flate2::bufread::DeflateDecoder;
use ruzstd::decoding::StreamingDecoder;

use super::{AvroSchema, configure_library};
use crate::error::{ContainerFault, SchemaFault};
use crate::json_text::{JsonText, Mark};
use crate::limits::{BLOCK_BYTES_MAX, SCHEMA_BYTES_MAX};

/// The first bytes of a container file.
pub const CONTAINER_MAGIC: &[u8] = b"Obj\x01";

/// The random bytes that end the header and each block.
type Marker = [u8; 16];

pub struct Header {
    pub schema: String,
    codec: String,
    marker: Marker,
}

/// A container file that is being read.
pub struct Container<R> {
    reader: R,
    header: Header,
    schema: AvroSchema,
    /// The values of the current block that were not read yet, and their number.
    block: Bytes,
    left_count: usize,
}

impl Header {
    /// Returns `None` if the bytes are not the header of a container file.
    pub fn read(reader: &mut impl Read) -> Option<Self> {
        static METADATA: LazyLock<Schema> =
            LazyLock::new(|| Schema::parse_str(r#"{"type":"map","values":"bytes"}"#).expect("the schema is valid"));
        read_array::<4>(reader).filter(|magic| magic == CONTAINER_MAGIC)?;
        configure_library();
        let Value::Map(mut metadata) = read_value(&METADATA, reader)? else { return None };
        let mut text = |name| match metadata.remove(name)? {
            Value::Bytes(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            _ => None,
        };
        let schema = text("avro.schema")?;
        Some(Self { schema, codec: text("avro.codec").unwrap_or_default(), marker: read_array(reader)? })
    }

    pub(crate) fn compile(&self) -> Result<AvroSchema, ContainerFault> {
        if self.schema.len() > SCHEMA_BYTES_MAX {
            return Err(ContainerFault::Schema(SchemaFault::TooLarge));
        }
        AvroSchema::compile(&self.schema, None, &mut |_| Ok(None)).map_err(ContainerFault::Schema)
    }
}

impl<R: BufRead> Container<R> {
    pub fn open(mut reader: R) -> Result<Self, ContainerFault> {
        let header = Header::read(&mut reader).ok_or(ContainerFault::Damaged("its header is incomplete"))?;
        let schema = header.compile()?;
        Ok(Self::new(reader, header, schema))
    }

    /// Continues after a header, whose compiled schema is `schema`.
    pub const fn new(reader: R, header: Header, schema: AvroSchema) -> Self {
        Self { reader, header, schema, block: Bytes::new(), left_count: 0 }
    }

    /// Checks that the values keep their meaning in another schema.
    pub(crate) fn check_conversion(&self, target: &AvroSchema) -> Result<(), ContainerFault> {
        self.schema.check_conversion(target)
    }

    /// Returns the next values of one block as lines of JSON, until they have `bytes_max`. Returns no line at the end.
    pub fn lines(&mut self, bytes_max: usize) -> Result<String, ContainerFault> {
        let mut lines = String::new();
        self.has_value()?;
        while self.left_count > 0 && lines.len() < bytes_max {
            lines += &self.append(JsonText::default())?.finish().0;
            lines.push('\n');
        }
        Ok(lines)
    }

    /// Returns the only value of the file, or else a list of its values.
    pub fn whole(mut self) -> Result<JsonText, ContainerFault> {
        let mut json = JsonText::default();
        json.mark(Mark::Values);
        json.sign(b'[')?;
        // A writer can end a block after any value, so only the end of the file shows that a value is the only one.
        if self.has_value()? && self.left_count == 1 {
            let mut first = self.block.clone();
            let only = self.append(JsonText::default())?;
            if !self.has_value()? {
                return Ok(only);
            }
            json = self.schema.append(&mut first, json)?;
        }
        while self.has_value()? {
            json.item();
            json = self.append(json)?;
        }
        json.sign(b']')?;
        Ok(json)
    }

    fn append(&mut self, json: JsonText) -> Result<JsonText, ContainerFault> {
        self.left_count -= 1;
        Ok(self.schema.append(&mut self.block, json)?)
    }

    /// Checks whether another value follows, and reads its block if necessary.
    fn has_value(&mut self) -> Result<bool, ContainerFault> {
        const CUT: ContainerFault = ContainerFault::Damaged("it ends within a block");
        while self.left_count == 0 {
            if !self.block.is_empty() {
                return Err(ContainerFault::Damaged("a block is longer than its values"));
            }
            if self.reader.fill_buf().map_err(|error| ContainerFault::Io(error.to_string()))?.is_empty() {
                return Ok(false);
            }
            let mut size = || match read_value(&Schema::Long, &mut self.reader) {
                Some(Value::Long(size)) => {
                    usize::try_from(size).ok().filter(|it| *it <= BLOCK_BYTES_MAX).ok_or(ContainerFault::LargeBlock)
                }
                _ => Err(CUT),
            };
            let count = size()?;
            let stored_bytes = size()?;
            let mut stored = Vec::new();
            let read = self.reader.by_ref().take(stored_bytes as u64).read_to_end(&mut stored);
            read.map_err(|error| ContainerFault::Io(error.to_string()))?;
            if read_array(&mut self.reader).ok_or(CUT)? != self.header.marker {
                return Err(ContainerFault::Damaged("a block does not end with the marker of the file"));
            }
            self.block = decompress(&self.header.codec, stored)?.into();
            self.left_count = count;
        }
        Ok(true)
    }
}

fn decompress(codec: &str, stored: Vec<u8>) -> Result<Vec<u8>, ContainerFault> {
    const DAMAGED: ContainerFault = ContainerFault::Damaged("a block cannot be decompressed");
    let unpack = |reader: &mut dyn Read| {
        let mut plain = Vec::new();
        reader.take(BLOCK_BYTES_MAX as u64 + 1).read_to_end(&mut plain).map_err(|_| DAMAGED)?;
        if plain.len() > BLOCK_BYTES_MAX { Err(ContainerFault::LargeBlock) } else { Ok(plain) }
    };
    match codec {
        "" | "null" => Ok(stored),
        "deflate" => unpack(&mut DeflateDecoder::new(stored.as_slice())),
        "zstandard" => unpack(&mut StreamingDecoder::new(stored.as_slice()).map_err(|_| DAMAGED)?),
        "snappy" => {
            let (packed, checksum) = stored.split_last_chunk().ok_or(DAMAGED)?;
            if snap::raw::decompress_len(packed).map_err(|_| DAMAGED)? > BLOCK_BYTES_MAX {
                return Err(ContainerFault::LargeBlock);
            }
            let plain = snap::raw::Decoder::new().decompress_vec(packed).ok();
            plain.filter(|plain| crc32fast::hash(plain) == u32::from_be_bytes(*checksum)).ok_or(DAMAGED)
        }
        other => Err(ContainerFault::Codec { name: format!("{other:.40}") }),
    }
}

fn read_value(schema: &Schema, reader: &mut impl Read) -> Option<Value> {
    GenericDatumReader::builder(schema).build().and_then(|datum| datum.read_value(reader)).ok()
}

fn read_array<const N: usize>(reader: &mut impl Read) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes).ok().map(|()| bytes)
}
