//! Finds the chunk for an offset, an index or a time: by the rows, then perhaps a list, then a footer.

use std::sync::Arc;

use tidelog_proto::frame::FrameSeed;
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_raft::tier::{Chunk, Row, Span, TierState};

use super::bucket::Bucket;
use super::cache::{Cache, Content, Key, Piece};
use super::chunk::{ColdChunk, parse};
use super::error::ColdError;
use crate::metrics::Metrics;

/// How many chunks are downloaded ahead of a reader that may stop at once.
const FIRST_CHUNKS_AHEAD: usize = 2;

/// The same for a reader that has used such a chunk.
const CHUNKS_AHEAD: usize = 24;

/// A decoded footer takes at most this many times its stored size.
const FOOTER_GROWTH: u64 = 4;

/// The object store of a broker, with its cache.
#[derive(Debug)]
pub struct ColdReader {
    pub bucket: Bucket,
    cache: Arc<Cache>,
}

/// The objects of one partition at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Objects {
    pub(crate) reader: Arc<ColdReader>,
    pub(crate) partition: PartitionId,
    pub(crate) state: Arc<TierState>,
}

impl ColdReader {
    pub(crate) fn new(cache_bytes: u64, metrics: &Metrics) -> Arc<Self> {
        Arc::new(Self { bucket: Bucket::new(metrics), cache: Cache::new(cache_bytes) })
    }

    /// Frees what is no longer read, and returns the size of the rest.
    pub(crate) fn trim_cache(&self) -> u64 {
        self.cache.expire();
        self.cache.used_bytes()
    }
}

impl Objects {
    /// Loads the chunk with the first record at or after `offset`.
    pub(crate) async fn load_offset(&self, offset: Offset) -> Result<ColdChunk, ColdError> {
        let mut loaded = self.load(|span| offset < span.end.offset).await?.ok_or(ColdError::Unlisted { offset })?;
        // A log that was once compacted has gaps.
        loaded.chunk.span.start.offset = loaded.offsets().start.min(offset);
        Ok(loaded)
    }

    /// Loads the first chunk that is wanted. A span must be wanted if a part of it is.
    pub(crate) async fn load(&self, is_wanted: impl Fn(&Span) -> bool) -> Result<Option<ColdChunk>, ColdError> {
        let Some((row, chunk)) = self.find(is_wanted).await? else { return Ok(None) };
        let key = self.key(&row, chunk.position_bytes);
        let piece = self.reader.cache.get(key, memory_bytes(&chunk), self.download(row, chunk.clone())).await?;
        Ok(Some(ColdChunk { piece, chunk, seed: FrameSeed::new(row.home.topic_id, self.partition) }))
    }

    /// Starts to download the chunks that follow `last`, up to the offset `end`. Their readers report any failure.
    pub(crate) fn read_ahead(self, last: &ColdChunk, end: Offset) {
        let count = if last.piece.is_ahead { CHUNKS_AHEAD } else { FIRST_CHUNKS_AHEAD };
        let mut offset = last.offsets().end;
        tokio::spawn(async move {
            for _ in 0..count {
                let next = self.find(|span| offset < span.end.offset.min(end)).await;
                let Ok(Some((row, chunk))) = next else { return };
                offset = chunk.span.end.offset;
                let key = self.key(&row, chunk.position_bytes);
                if !self.reader.cache.read_ahead(key, memory_bytes(&chunk), self.download(row, chunk)).await {
                    return;
                }
                self.read_footer_ahead(row.span.end.offset, end).await;
            }
        });
    }

    /// Starts to download the footer of the next object, so that the downloads of chunks do not pause there.
    async fn read_footer_ahead(&self, offset: Offset, end: Offset) {
        let next = self.state.rows.partition_point(|row| row.span.end.offset <= offset);
        if let Some(row) = self.state.rows.get(next).filter(|_| offset < end) {
            let key = self.key(row, row.footer_range().start);
            self.reader.cache.read_ahead(key, footer_memory_bytes(row), self.download_footer(*row)).await;
        }
    }

    async fn find(&self, is_wanted: impl Fn(&Span) -> bool) -> Result<Option<(Row, Chunk)>, ColdError> {
        for row in &self.state.rows {
            if !is_wanted(&row.span) {
                continue;
            }
            let mut objects =
                if row.is_list { self.footer(*row).await?.content.footer.rows.clone() } else { vec![*row] };
            objects.retain(|object| is_wanted(&object.span));
            for object in objects {
                if object.span.bytes == 0 && object.span.start.offset < object.span.end.offset {
                    return Err(ColdError::Lost { offsets: object.span.start.offset..object.span.end.offset });
                }
                let footer = self.footer(object).await?;
                if let Some(chunk) = footer.content.footer.chunks.iter().find(|chunk| is_wanted(&chunk.span)) {
                    return Ok(Some((object, chunk.clone())));
                }
            }
        }
        Ok(None)
    }

    async fn footer(&self, row: Row) -> Result<Arc<Piece>, ColdError> {
        let key = self.key(&row, row.footer_range().start);
        self.reader.cache.get(key, footer_memory_bytes(&row), self.download_footer(row)).await
    }

    fn download_footer(&self, row: Row) -> impl Future<Output = Result<Content, ColdError>> + use<> {
        let Self { reader, partition, .. } = self.clone();
        async move {
            let footer = reader.bucket.footer(&row, partition).await.map_err(|error| within(&row.span, error))?;
            Ok(Content { footer, ..Content::default() })
        }
    }

    fn download(&self, row: Row, chunk: Chunk) -> impl Future<Output = Result<Content, ColdError>> + use<> {
        let Self { reader, partition, .. } = self.clone();
        async move {
            let damaged = || ColdError::Damaged { key: row.key(partition) };
            let seed = FrameSeed::new(row.home.topic_id, partition);
            let frames = reader.bucket.chunk(&row, partition, &chunk).await;
            let content = frames.and_then(|frames| parse(seed, &chunk, frames).ok_or_else(damaged));
            content.map_err(|error| within(&chunk.span, error))
        }
    }

    fn key(&self, row: &Row, position_bytes: u64) -> Key {
        Key { home: row.home, partition: self.partition, name: row.name, position_bytes }
    }
}

fn memory_bytes(chunk: &Chunk) -> u64 {
    chunk.span.bytes + u64::from(chunk.frame_count) * size_of::<usize>() as u64
}

fn footer_memory_bytes(row: &Row) -> u64 {
    FOOTER_GROWTH * u64::from(row.footer_bytes)
}

/// Adds the offsets that damage affects.
fn within(span: &Span, error: ColdError) -> ColdError {
    let offsets = span.start.offset..span.end.offset;
    if error.is_damage() { ColdError::Unreadable { offsets, cause: Box::new(error) } } else { error }
}
