//! Decompresses the records of a batch up to a limit.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use ruzstd::decoding::StreamingDecoder;

use super::{BATCH_BYTES_MAX, Compression, DecompressError, lz4, snappy};

/// Zstd compresses repetitive records far beyond the usual ratio, so a batch may decompress to this size regardless.
const ZSTD_BYTES_AT_ANY_RATIO: usize = 4 * 1024 * 1024;

/// The most that a snappy or zstd batch may decompress to. Compaction rewrites these as LZ4, which may save nothing,
/// and the result must still fit into a message of 8 MiB.
const REWRITTEN_BYTES_MAX: usize = (8 * 1024 - 128) * 1024;

/// The limits for decompressing a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeLimits {
    /// The maximum size of the decompressed records of a batch.
    pub decompressed_bytes_max: u32,
    /// The maximum ratio of decompressed to compressed bytes.
    pub ratio_max: u32,
}

impl DecodeLimits {
    /// The default limits: 64 MiB of decompressed records and a ratio of 1000:1. Batches built by
    /// [`BatchBuilder`](super::BatchBuilder) are always within these limits.
    pub const DEFAULT: Self = Self { decompressed_bytes_max: BATCH_BYTES_MAX, ratio_max: 1000 };

    /// Returns the maximum decompressed size for this many compressed bytes.
    fn output_bytes_max(self, compressed_bytes: usize) -> usize {
        let by_ratio = compressed_bytes.saturating_mul(self.ratio_max as usize);
        by_ratio.min(self.decompressed_bytes_max as usize)
    }

    /// Checks whether the limits allow `compressed_bytes` to decompress to `plain_bytes`.
    pub(super) fn allow(self, plain_bytes: usize, compressed_bytes: usize) -> bool {
        plain_bytes <= self.output_bytes_max(compressed_bytes)
    }
}

impl Default for DecodeLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Decompresses the records of a batch. Uncompressed records are returned unchanged.
pub(super) fn decompress(codec: Compression, stored: Bytes, limits: DecodeLimits) -> Result<Bytes, DecompressError> {
    let output_bytes_max = limits.output_bytes_max(stored.len());
    match codec {
        Compression::None => Ok(stored),
        Compression::Gzip => gunzip(&stored, output_bytes_max).map(Bytes::from),
        Compression::Lz4 => lz4::decode(&stored, output_bytes_max).map(Bytes::from),
        Compression::Snappy => snappy::decode(&stored, output_bytes_max.min(REWRITTEN_BYTES_MAX)).map(Bytes::from),
        Compression::Zstd => {
            let floor = ZSTD_BYTES_AT_ANY_RATIO.min(limits.decompressed_bytes_max as usize);
            unzstd(&stored, output_bytes_max.max(floor).min(REWRITTEN_BYTES_MAX)).map(Bytes::from)
        }
    }
}

/// Decompresses one gzip member. Kafka clients write only one, so further members are refused as trailing bytes.
fn gunzip(stored: &[u8], output_bytes_max: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::new();
    let mut decoder = GzDecoder::new(stored);
    // Reads one byte more than allowed, to detect a stream that is too long.
    let capped = output_bytes_max as u64 + 1;
    let read = decoder.by_ref().take(capped).read_to_end(&mut output);
    // Apart from a malformed stream, only an allocation can fail here. Both are reported as a gzip error.
    read.map_err(|_: io::Error| DecompressError::Gzip)?;
    if output.len() > output_bytes_max {
        return Err(DecompressError::OutputLimit { output_bytes_max: output_bytes_max as u64 });
    }
    match decoder.into_inner().len() {
        0 => Ok(output),
        trailing => Err(DecompressError::TrailingBytes(trailing as u64)),
    }
}

/// Decompresses zstd frames. The decoder also holds one window of output, of at most 128 MiB as in Kafka.
fn unzstd(mut stored: &[u8], output_bytes_max: usize) -> Result<Vec<u8>, DecompressError> {
    let (mut output, damaged) = (Vec::new(), DecompressError::Damaged(Compression::Zstd));
    while !stored.is_empty() {
        let mut frame = StreamingDecoder::new(&mut stored).map_err(|_| damaged)?;
        let capped = (output_bytes_max - output.len()) as u64 + 1;
        frame.by_ref().take(capped).read_to_end(&mut output).map_err(|_| damaged)?;
        if output.len() > output_bytes_max {
            return Err(DecompressError::OutputLimit { output_bytes_max: output_bytes_max as u64 });
        }
        let frame = frame.into_frame_decoder();
        if frame.get_checksum_from_data().is_some_and(|sent| frame.get_calculated_checksum() != Some(sent)) {
            return Err(damaged);
        }
    }
    Ok(output)
}
