//! Finds the chunk for an offset, an index or a time: by the rows, then perhaps a list, then a footer.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tidelog_proto::frame::FrameSeed;
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_raft::tasks::{TaskKind, spawn};
use tidelog_raft::tier::{Chunk, Row, Span, TierState};

use super::bucket::Bucket;
use super::cache::{Cache, Content, Key, Piece, Presence};
use super::chunk::{ColdChunk, parse};
use super::error::ColdError;
use super::faults::Faults;
use super::shares::{Share, Shares};
use crate::blocking_pool::BlockingPool;
use crate::metrics::Metrics;

/// How many chunks are downloaded ahead of a reader that may stop at once.
const FIRST_CHUNKS_AHEAD: usize = 2;

/// A reader that reaches a chunk which was read ahead reads this many times as far ahead.
const AHEAD_GROWTH: usize = 4;

/// The most chunks that are downloaded ahead of a reader.
const CHUNKS_AHEAD_MAX: usize = 48;

/// The most chunks in one request. Larger requests take less CPU time, but one connection to S3 is slow, so several
/// must run at a time.
const REQUEST_CHUNKS_MAX: usize = 4;

/// A decoded footer takes at most this many times its stored size.
const FOOTER_GROWTH: u64 = 4;

/// The object store of a broker, with its cache.
#[derive(Debug)]
pub struct ColdReader {
    pub bucket: Bucket,
    pub(crate) faults: Faults,
    cache: Arc<Cache>,
    shares: Arc<Shares>,
    /// Verifies the chunks, which would otherwise delay the producers on an async worker.
    pool: BlockingPool,
}

/// The objects of one partition at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Objects {
    pub(crate) reader: Arc<ColdReader>,
    pub(crate) partition: PartitionId,
    pub(crate) state: Arc<TierState>,
}

/// What a search does about a footer that is not in the cache.
#[derive(Clone, Copy, Debug)]
enum MissingFooter {
    Download,
    /// The search never ends. Its caller polls it only once.
    Stop,
}

impl ColdReader {
    pub(crate) fn new(cache_bytes: u64, pool: BlockingPool, metrics: &Metrics) -> Arc<Self> {
        let cache = Cache::new(cache_bytes);
        Arc::new(Self {
            bucket: Bucket::new(metrics),
            faults: Faults::default(),
            cache,
            shares: Shares::new(cache_bytes),
            pool,
        })
    }

    /// Returns the share of a new consumer. It takes nothing from the others until the consumer reads from the store.
    pub fn share(&self) -> Share {
        self.shares.claim()
    }

    /// Frees what is no longer read, and returns the size of the rest.
    pub(crate) fn trim_cache(&self) -> u64 {
        self.shares.expire();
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
        let Some((row, mut chunks)) = self.find(is_wanted, 1, MissingFooter::Download).await? else { return Ok(None) };
        let chunk = chunks.remove(0);
        let key = self.key(&row, chunk.position_bytes);
        let cache = Arc::clone(&self.reader.cache);
        let download = self.download(row, vec![chunk.clone()]).map(|mut contents| contents.remove(0));
        let piece = cache.get(key, memory_bytes(&chunk), download).await?;
        Ok(Some(ColdChunk { piece, chunk, seed: FrameSeed::new(row.home.topic_id, self.partition), cache, key }))
    }

    /// Returns what the cache has of the chunk for `offset`. Starts no download.
    pub(crate) fn presence(&self, offset: Offset) -> Presence {
        match self.find(|span| offset < span.end.offset, 1, MissingFooter::Stop).now_or_never() {
            None => Presence::Absent,
            Some(Ok(Some((row, chunks)))) => self.reader.cache.presence(self.key(&row, chunks[0].position_bytes)),
            Some(Ok(None) | Err(_)) => Presence::Failed,
        }
    }

    /// Starts to download up to `chunks_max` chunks that follow `last`, below the offset `end`. Their readers report
    /// any failure.
    pub(crate) fn read_ahead(self, last: &ColdChunk, end: Offset, chunks_max: usize) {
        let wanted = (AHEAD_GROWTH * last.piece.chunks_ahead).clamp(FIRST_CHUNKS_AHEAD, CHUNKS_AHEAD_MAX);
        let chunks_ahead = wanted.min(chunks_max);
        let mut offset = last.offsets().end;
        spawn(TaskKind::Detached, "read ahead", async move {
            let mut left = chunks_ahead;
            while left > 0 && offset < end {
                let is_wanted = |span: &Span| offset < span.end.offset && span.start.offset < end;
                let Ok(Some((row, chunks))) = self.find(is_wanted, left, MissingFooter::Download).await else { return };
                left -= chunks.len();
                offset = chunks[chunks.len() - 1].span.end.offset;
                let is_continued = offset < end.min(row.span.end.offset);
                if !self.read_chunks_ahead(row, chunks, chunks_ahead, is_continued).await {
                    return;
                }
                self.read_footer_ahead(row.span.end.offset, end).await;
            }
        });
    }

    /// Starts to download the `chunks` that the cache lacks. Returns `false` if the cache has no room for all.
    ///
    /// If the reader will need further chunks of the object (`is_continued`), a request waits for them until it is
    /// full. Otherwise a reader that advances by one chunk would request one chunk at a time.
    async fn read_chunks_ahead(
        &self,
        row: Row,
        mut chunks: Vec<Chunk>,
        chunks_ahead: usize,
        is_continued: bool,
    ) -> bool {
        let cache = &self.reader.cache;
        let request_chunks = (chunks_ahead / 2).clamp(1, REQUEST_CHUNKS_MAX);
        chunks.retain(|chunk| cache.presence(self.key(&row, chunk.position_bytes)) == Presence::Absent);
        let adjacent = chunks.chunk_by(|one, next| one.range().end == next.position_bytes);
        let mut requests: Vec<&[Chunk]> = adjacent.flat_map(|adjacent| adjacent.chunks(request_chunks)).collect();
        requests.pop_if(|last| is_continued && last.len() < request_chunks);

        for request in requests {
            let keys = request.iter().map(|chunk| self.key(&row, chunk.position_bytes)).collect();
            let bytes = request.iter().map(memory_bytes).sum();
            if !cache.read_ahead(keys, bytes, chunks_ahead, self.download(row, request.to_vec())).await {
                return false;
            }
        }
        true
    }

    /// Starts to download the footer of the next object, so that the downloads of chunks do not pause there.
    async fn read_footer_ahead(&self, offset: Offset, end: Offset) {
        let next = self.state.rows.partition_point(|row| row.span.end.offset <= offset);
        let Some(row) = self.state.rows.get(next).filter(|_| offset < end) else { return };
        let key = self.key(row, row.footer_range().start);
        if self.reader.cache.presence(key) == Presence::Absent {
            let download = self.download_footer(*row).map(|footer| vec![footer]);
            self.reader.cache.read_ahead(vec![key], footer_memory_bytes(row), 1, download).await;
        }
    }

    /// Returns the first object with a wanted chunk, and from 1 to `chunks_max` of its wanted chunks.
    async fn find(
        &self,
        is_wanted: impl Fn(&Span) -> bool,
        chunks_max: usize,
        missing: MissingFooter,
    ) -> Result<Option<(Row, Vec<Chunk>)>, ColdError> {
        for row in &self.state.rows {
            if !is_wanted(&row.span) {
                continue;
            }
            let mut objects =
                if row.is_list { self.footer(*row, missing).await?.content.footer.rows.clone() } else { vec![*row] };
            objects.retain(|object| is_wanted(&object.span));
            for object in objects {
                if object.span.bytes == 0 && object.span.start.offset < object.span.end.offset {
                    return Err(ColdError::Lost { offsets: object.span.start.offset..object.span.end.offset });
                }
                let footer = self.footer(object, missing).await?;
                let wanted = footer.content.footer.chunks.iter().filter(|chunk| is_wanted(&chunk.span));
                let chunks: Vec<Chunk> = wanted.take(chunks_max).cloned().collect();
                if !chunks.is_empty() {
                    return Ok(Some((object, chunks)));
                }
            }
        }
        Ok(None)
    }

    async fn footer(&self, row: Row, missing: MissingFooter) -> Result<Arc<Piece>, ColdError> {
        let cache = &self.reader.cache;
        let key = self.key(&row, row.footer_range().start);
        match missing {
            MissingFooter::Download => cache.get(key, footer_memory_bytes(&row), self.download_footer(row)).await,
            MissingFooter::Stop => match cache.peek(key) {
                Some(footer) => footer,
                None => pending().await,
            },
        }
    }

    fn download_footer(&self, row: Row) -> impl Future<Output = Result<Content, ColdError>> + use<> {
        let Self { reader, partition, .. } = self.clone();
        async move {
            let footer = reader.bucket.footer(&row, partition).await.map_err(|error| within(&row.span, error))?;
            Ok(Content { footer, ..Content::default() })
        }
    }

    /// Downloads adjacent chunks in one request, and returns a result for each. `chunks` must not be empty.
    fn download(&self, row: Row, chunks: Vec<Chunk>) -> impl Future<Output = Vec<Result<Content, ColdError>>> + use<> {
        let Self { reader, partition, .. } = self.clone();
        async move {
            let count = chunks.len();
            let range = chunks[0].position_bytes..chunks[count - 1].range().end;
            let body = match reader.bucket.get(&row.key(partition), range).await {
                Ok(body) => body,
                Err(error) => return chunks.iter().map(|chunk| Err(within(&chunk.span, error.clone()))).collect(),
            };
            let verified = reader.pool.run(move || split(&row, partition, &chunks, body)).await;
            verified.unwrap_or_else(|| (0..count).map(|_| Err(ColdError::Stopped)).collect())
        }
    }

    fn key(&self, row: &Row, position_bytes: u64) -> Key {
        Key { home: row.home, partition: self.partition, name: row.name, position_bytes }
    }
}

/// Splits the body of a request into its `chunks`, and verifies each. The body of a truncated object ends early.
fn split(row: &Row, partition: PartitionId, chunks: &[Chunk], mut body: Bytes) -> Vec<Result<Content, ColdError>> {
    let seed = FrameSeed::new(row.home.topic_id, partition);
    let mut contents = Vec::new();
    for chunk in chunks {
        let frames = body.split_to(usize::try_from(chunk.span.bytes).unwrap_or(usize::MAX).min(body.len()));
        let content = if chunk.is_intact(&frames) { parse(seed, chunk, frames) } else { None };
        contents.push(content.ok_or_else(|| within(&chunk.span, ColdError::Damaged { key: row.key(partition) })));
    }
    contents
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
