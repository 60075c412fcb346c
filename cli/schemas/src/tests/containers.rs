//! Avro's container files.

use std::io::Write as _;

use flate2::write::DeflateEncoder;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use super::filters::selects;
use super::{Codec, fails};
use crate::Container;

/// The library's own reader refuses this name.
const SCHEMA: &str = r#"{"type": "record", "name": "my-db.R", "fields": [{"name": "n", "type": "int"}]}"#;
const MARKER: &[u8] = b"0123456789abcdef";

fn sized(bytes: &[u8]) -> Vec<u8> {
    let mut sized = Vec::new();
    prost_reflect::prost::encoding::encode_varint(2 * bytes.len() as u64, &mut sized);
    [&sized, bytes].concat()
}

/// Returns a file whose blocks hold these small numbers.
fn file(codec: &str, blocks: &[&[u8]]) -> Vec<u8> {
    let metadata = ["avro.schema", SCHEMA, "avro.codec", codec].map(|text| sized(text.as_bytes())).concat();
    let mut file = [b"Obj\x01\x04", &metadata[..], b"\0", MARKER].concat();
    for numbers in blocks {
        let plain: Vec<u8> = numbers.iter().map(|number| 2 * number).collect();
        let stored = match codec {
            "deflate" => {
                let mut encoder = DeflateEncoder::new(Vec::new(), flate2::Compression::fast());
                encoder.write_all(&plain).unwrap();
                encoder.finish().unwrap()
            }
            "snappy" => {
                let packed = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
                [&packed[..], &crc32fast::hash(&plain).to_be_bytes()].concat()
            }
            "zstandard" => compress_to_vec(plain.as_slice(), CompressionLevel::Fastest),
            _ => plain,
        };
        file.extend([&[2 * u8::try_from(numbers.len()).unwrap()], &sized(&stored)[..], MARKER].concat());
    }
    file
}

fn lines(file: &[u8]) -> Result<String, String> {
    let mut container = Container::open(file).map_err(|error| error.to_string())?;
    let parts = std::iter::repeat_with(|| container.lines(1).map_err(|error| error.to_string()));
    parts.take_while(|part| part.as_deref() != Ok("")).collect()
}

#[test]
fn the_values_of_a_file_are_read_with_each_codec() {
    for codec in ["null", "deflate", "snappy", "zstandard"] {
        assert_eq!(lines(&file(codec, &[&[1, 2], &[3]])).unwrap(), "{\"n\":1}\n{\"n\":2}\n{\"n\":3}\n", "{codec}");
    }
    assert_eq!(lines(&file("null", &[])).unwrap(), "");
    fails(lines(&file("bzip2", &[&[1]])), "compressed with bzip2");
}

#[test]
fn a_damaged_file_is_refused() {
    let header_bytes = file("snappy", &[]).len();
    let whole = file("snappy", &[&[1, 2]]);
    for length in (0..whole.len()).filter(|length| *length != header_bytes) {
        fails(lines(&whole[..length]), "is damaged");
    }
    for place in header_bytes..whole.len() {
        let mut changed = whole.clone();
        changed[place] ^= 6;
        assert!(lines(&changed).is_err(), "byte {place}");
    }
}

#[test]
fn a_value_that_is_a_container_file_is_decoded_by_its_own_schema() {
    let other = Codec::of(r#""string""#).unwrap();
    assert_eq!(other.decode(&file("deflate", &[&[1]])).unwrap(), r#"{"n":1}"#);
    assert_eq!(other.decode(&file("null", &[])).unwrap(), "[]");
    let several = file("null", &[&[1], &[], &[2, 3]]);
    assert_eq!(other.decode(&several).unwrap(), r#"[{"n":1},{"n":2},{"n":3}]"#);

    // The file also serves as a schema file.
    let own = Codec::of(&several).unwrap();
    assert_eq!(own.encode(r#"{"n":1}"#).unwrap(), b"\x02");
    assert_eq!(selects(&own, &several, "value.n == 2"), Ok(true));
    assert_eq!(selects(&own, &several, "value.n > 1 && value.n < 2"), Ok(false));
}
