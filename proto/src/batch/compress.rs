//! Compresses the records of a batch.

use std::io::Write;

use flate2::GzBuilder;

use super::{BATCH_HEADER_BYTES, Compression, DecodeLimits, lz4};

/// Kafka's default level, a balance of size and speed.
const GZIP_LEVEL: u32 = 6;

/// The codec is not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnsupportedCodec(pub(super) Compression);

/// Compresses the records in `plain`, which holds space for the batch header followed by the uncompressed records.
///
/// Returns the bytes of the batch and the codec that was used. The caller must still fill in the header. The batch
/// stays uncompressed if compression does not shrink it, or if the ratio would exceed the decoders' default limit.
pub(super) fn compress(codec: Compression, plain: Vec<u8>) -> Result<(Vec<u8>, Compression), UnsupportedCodec> {
    let records = &plain[BATCH_HEADER_BYTES..];
    let mut compressed = vec![0; BATCH_HEADER_BYTES];
    match codec {
        Compression::None => return Ok((plain, codec)),
        Compression::Gzip => gzip(records, &mut compressed),
        Compression::Lz4 => lz4::encode(records, &mut compressed),
        Compression::Snappy | Compression::Zstd => return Err(UnsupportedCodec(codec)),
    }
    let compressed_bytes = compressed.len() - BATCH_HEADER_BYTES;
    if compressed_bytes < records.len() && DecodeLimits::DEFAULT.allow(records.len(), compressed_bytes) {
        Ok((compressed, codec))
    } else {
        Ok((plain, Compression::None))
    }
}

fn gzip(plain: &[u8], output: &mut Vec<u8>) {
    let level = flate2::Compression::new(GZIP_LEVEL);
    let mut encoder = GzBuilder::new().write(output, level);
    encoder.write_all(plain).expect("writing to memory does not fail");
    encoder.finish().expect("writing to memory does not fail");
}
