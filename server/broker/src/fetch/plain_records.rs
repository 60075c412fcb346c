//! `Broker.FetchRecords`: returns decoded records of one partition, for clients that do not decode batches.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::{BoxFuture, Either};
use futures_util::{FutureExt, Stream, stream};
use prost::Message;
use tidelog_log::{ReadBatches, ReadPlace};
use tidelog_proto::api::{FieldError, IsolationLevel, Position, TopicSelector, offset, v1};
use tidelog_proto::batch::{RecordBatch, Records, TimestampType};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId};
use tokio::sync::watch;
use tokio::time::Instant;

use super::locate;
use crate::access::Access;
use crate::access::permission::ReadTopic;
use crate::access::permit::Denied;
use crate::cold::ColdChunk;
use crate::data_plane::{DataPlane, ended};
use crate::limits::{MESSAGE_BYTES_MAX, ORDINARY_MESSAGE_BYTES_MAX, USUAL_MESSAGE_BYTES_MAX};
use crate::metrics::OpenStream;
use crate::partitions::hosted::HostedPartition;
use crate::reply_error::{self, CallError};

/// How many bytes of batches one read requests from the log.
const READ_BYTES: u64 = 256 * 1024;

/// A response is sent once it has this size.
const RESPONSE_BYTES: usize = 256 * 1024;

/// Bytes added to a record's size to allow for its protobuf tag and length, and for the other fields of the response.
const AROUND_A_RECORD_BYTES: usize = 128;

/// The state of one call.
struct RecordsSession {
    plane: Arc<DataPlane>,
    partition: Arc<HostedPartition>,
    ending: watch::Receiver<bool>,
    /// The offset of the next record.
    position: Offset,
    end: Option<Offset>,
    isolation: IsolationLevel,
    /// The number of records still requested; `None`: unlimited.
    records_left: Option<u64>,
    /// Two limits on the size of a response: the first applies if it has several records, the second if it has one.
    response_bytes_max: (usize, usize),
    /// Batches read from the log and not decoded yet. The first one may begin below `position`.
    batches: VecDeque<RecordBatch>,
    /// The unsent records of the batch that is being decoded. They precede those in `batches`.
    records: Option<UnsentRecords>,
    /// A record that did not fit into the previous response.
    held: Option<v1::Record>,
    /// An error to report once all earlier records have been sent.
    failed: Option<Box<v1::Error>>,
    _counted: OpenStream,
}

/// The unsent records of a batch.
struct UnsentRecords {
    records: Records,
    timestamp_type: TimestampType,
    /// The offset after the batch. It cannot be derived from the records, as compaction may have removed the last ones.
    next_offset: Offset,
}

/// A response, and the session that produces the next one. The session is `None` if the call ends.
type Step = (Result<v1::FetchRecordsResponse, CallError>, Option<Box<RecordsSession>>);

/// Serves one `FetchRecords` call of a client.
pub async fn serve_records(
    plane: Arc<DataPlane>,
    access: Access,
    request: v1::FetchRecordsRequest,
) -> Result<impl Stream<Item = Result<v1::FetchRecordsResponse, CallError>> + Send + use<>, CallError> {
    let read = || -> Result<_, FieldError> {
        let topic = TopicSelector::from_field(request.topic.as_ref())?;
        let isolation = IsolationLevel::from_field(request.isolation_level)?;
        let position = Position::try_from(request.position)?;
        let end = request.end_offset.map(|end| offset("end_offset", end)).transpose()?;
        Ok((topic, position, end, isolation))
    };
    let (topic, position, end, isolation) = read().map_err(|error| reply_error::refused_field(error, ""))?;
    if request.records_max == Some(0) {
        return Err(reply_error::invalid_request("records_max is 0", Some("records_max".to_owned())));
    }
    let response_bytes_max = match request.response_bytes_max {
        None => (USUAL_MESSAGE_BYTES_MAX, ORDINARY_MESSAGE_BYTES_MAX),
        Some(0) => {
            return Err(reply_error::invalid_request("response_bytes_max is 0", Some("response_bytes_max".to_owned())));
        }
        Some(bytes) => {
            let bytes = usize::try_from(bytes).unwrap_or(usize::MAX).min(MESSAGE_BYTES_MAX);
            (bytes.min(ORDINARY_MESSAGE_BYTES_MAX), bytes)
        }
    };

    let started = async {
        let (partition, permit) =
            locate::find::<ReadTopic>(&plane, &access, &topic, PartitionId::new(request.partition))?;
        let located = locate::locate(&plane, &partition, position, isolation).await?;
        Ok::<_, Box<v1::Error>>((partition, located.position, access.revoked(&permit).boxed()))
    };
    let (partition, position, revoked) = match started.await {
        Ok(started) => started,
        Err(error) => return Ok(Either::Left(stream::iter([Ok(failure(error))]))),
    };

    let session = RecordsSession {
        ending: plane.ending(),
        _counted: plane.metrics.stream("FetchRecords"),
        plane,
        partition,
        position,
        end,
        isolation,
        records_left: request.records_max,
        response_bytes_max,
        batches: VecDeque::new(),
        records: None,
        held: None,
        failed: None,
    };

    let next = |(session, mut revoked): (Option<Box<RecordsSession>>, BoxFuture<'static, Denied>)| async move {
        let session = session?;
        let (response, session) = tokio::select! {
            biased;
            denied = &mut revoked => (Ok(failure(denied.into())), None),
            step = session.next_response() => step?,
        };
        Some((response, (session, revoked)))
    };
    Ok(Either::Right(stream::unfold((Some(Box::new(session)), revoked), next)))
}

impl RecordsSession {
    /// Returns the next response, or `None` once everything requested has been sent.
    async fn next_response(mut self: Box<Self>) -> Option<Step> {
        loop {
            if let Some(error) = self.failed.take() {
                return Some((Ok(failure(error)), None));
            }
            if self.is_done() {
                return None;
            }

            if self.held.is_none() && self.records.is_none() && self.batches.is_empty() {
                let before = self.position;
                match self.read().await {
                    Ok(Some(())) => {}
                    Ok(None) => return Some((Err(reply_error::shutting_down()), None)),
                    Err(error) => return Some((Ok(failure(error)), None)),
                }
                if self.batches.is_empty() && self.position > before {
                    // Every record in this range is aborted or compacted, so send only the new position.
                    let empty = Ok(self.fetched(Vec::new()));
                    return Some((empty, Some(self)));
                }
                continue;
            }

            let before = self.position;
            let (session, records) = match self.take_records().await {
                Ok(taken) => taken,
                Err(error) => return Some((Ok(failure(error)), None)),
            };
            self = session;
            if !records.is_empty() || self.position > before {
                let fetched = Ok(self.fetched(records));
                let is_last = self.is_done() && self.failed.is_none();
                return Some((fetched, (!is_last).then_some(self)));
            }
        }
    }

    fn is_done(&self) -> bool {
        self.records_left == Some(0) || self.end.is_some_and(|end| self.position >= end)
    }

    /// Waits for records and reads them; returns `None` if the broker shuts down.
    async fn read(&mut self) -> Result<Option<()>, Box<v1::Error>> {
        let position = self.position;
        let isolation = self.isolation;
        let mut readable_end = self.partition.readable_end(isolation);
        let removed = self.partition.removal();
        let ended_by = |code, message| Err(Box::new(v1::Error::new(code, message)));
        let limit = tokio::select! {
            limit = readable_end.wait_for(|now| *now > position) => match limit {
                Ok(limit) => *limit,
                Err(_) => return ended_by(ErrorCode::StorageError, "the replica has stopped"),
            },
            () = removed => {
                let message = "this broker no longer has a replica of the partition";
                return ended_by(ErrorCode::UnknownTopicOrPartition, message);
            }
            () = ended(&mut self.ending) => return Ok(None),
        };
        let limit = self.end.map_or(limit, |end| end.min(limit));

        let partition = Arc::clone(&self.partition);
        let read_seconds = self.plane.metrics.read_seconds.clone();
        let read = move |chunk: Option<&ColdChunk>| {
            let started_at = Instant::now();
            let read = partition.read(chunk, isolation, &mut ReadPlace::at(position), limit, READ_BYTES);
            read_seconds.observe(started_at.elapsed().as_secs_f64());
            read
        };
        let read = self.partition.read_in(&self.plane.blocking, read).await;
        let (ReadBatches { batches, next_offset }, _) =
            read.map_err(|error| locate::read_error(&self.plane, &self.partition, limit, &error))?;

        if batches.is_empty() {
            self.position = self.position.max(next_offset);
        }
        let records = batches.iter().map(|batch| u64::from(batch.header().record_count())).sum();
        self.partition.traffic().fetched(records, batches.iter().map(|batch| batch.bytes().len()).sum());
        self.batches = batches.into();
        Ok(Some(()))
    }

    /// Decodes the records of one response on the blocking pool, as they may be compressed.
    async fn take_records(self: Box<Self>) -> Result<(Box<Self>, Vec<v1::Record>), Box<v1::Error>> {
        let pool = self.plane.blocking.clone();
        let decode = move || {
            let mut session = self;
            let records = session.decode_records();
            records.map(|records| (session, records))
        };
        pool.run(decode).await.ok_or_else(locate::ending)?
    }

    fn decode_records(&mut self) -> Result<Vec<v1::Record>, Box<v1::Error>> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let (several_bytes_max, single_bytes_max) = self.response_bytes_max;
        while bytes < RESPONSE_BYTES && !self.is_done() {
            let record = match self.next_record() {
                Ok(Some(record)) => record,
                Ok(None) => break,
                Err(error) if records.is_empty() => return Err(error),
                Err(error) => {
                    self.failed = Some(error);
                    break;
                }
            };

            let record_bytes = record.encoded_len() + AROUND_A_RECORD_BYTES;
            if bytes > 0 && bytes + record_bytes > several_bytes_max {
                self.held = Some(record);
                break;
            }
            if record_bytes > single_bytes_max {
                return Err(too_large(record.offset, record_bytes, single_bytes_max));
            }

            bytes += record_bytes;
            self.position = Offset::new(record.offset).next();
            self.records_left = self.records_left.map(|left| left - 1);
            records.push(record);
        }
        Ok(records)
    }

    /// Returns the next requested record from the batches that were read.
    fn next_record(&mut self) -> Result<Option<v1::Record>, Box<v1::Error>> {
        if let Some(held) = self.held.take() {
            return Ok(Some(held));
        }
        loop {
            let Some(rest) = &mut self.records else {
                let Some(batch) = self.batches.pop_front() else { return Ok(None) };
                let header = batch.header();
                if header.is_control() {
                    self.position = self.position.max(header.next_offset());
                    continue;
                }
                let timestamp_type = header.attributes().timestamp_type();
                let records = batch.records(self.partition.decode_limits());
                let records = records.map_err(|error| unreadable(header.base_offset(), &error))?;
                self.records = Some(UnsentRecords { records, timestamp_type, next_offset: header.next_offset() });
                continue;
            };

            match rest.records.next() {
                Some(Ok(record)) if record.offset < self.position => {}
                Some(Ok(record)) if self.end.is_some_and(|end| record.offset >= end) => {
                    self.position = self.position.max(record.offset);
                    return Ok(None);
                }
                Some(Ok(record)) => return Ok(Some(v1::Record::from_batch(record, rest.timestamp_type))),
                Some(Err(error)) => return Err(unreadable(self.position, &error)),
                None => {
                    self.position = self.position.max(rest.next_offset);
                    self.records = None;
                }
            }
        }
    }

    fn fetched(&self, records: Vec<v1::Record>) -> v1::FetchRecordsResponse {
        let log = self.partition.log();
        let high_watermark = log.high_watermark().borrow().get();
        response(v1::fetch_records_response::Result::Fetched(v1::FetchedRecords {
            records,
            next_offset: self.position.get(),
            high_watermark,
            log_start_offset: log.log_start_offset().get(),
        }))
    }
}

/// Returns the error for a record that exceeds the largest allowed response.
fn too_large(offset: u64, record_bytes: usize, response_bytes_max: usize) -> Box<v1::Error> {
    let is_clients = response_bytes_max < MESSAGE_BYTES_MAX;
    let name = if is_clients { "response_bytes_max" } else { "message_bytes_max" };
    let limit = reply_error::limit(name, response_bytes_max as u64, Some(record_bytes as u64), false);
    let remedy = if is_clients { "raise response_bytes_max and the limit of the gRPC library, or " } else { "" };
    let message = format!(
        "record at offset {offset} needs a response of {record_bytes} bytes, {response_bytes_max} are allowed; \
         {remedy}resume at offset {}",
        offset + 1
    );
    Box::new(v1::Error { limit: Some(limit), ..v1::Error::new(ErrorCode::InvalidRecord, message) })
}

fn unreadable(offset: Offset, error: &tidelog_proto::batch::BatchError) -> Box<v1::Error> {
    let message = format!("records from offset {offset} on cannot be read: {error}");
    Box::new(v1::Error::new(ErrorCode::CorruptLog, message))
}

fn failure(error: Box<v1::Error>) -> v1::FetchRecordsResponse {
    response(v1::fetch_records_response::Result::Error(error))
}

fn response(result: v1::fetch_records_response::Result) -> v1::FetchRecordsResponse {
    v1::FetchRecordsResponse { result: Some(result) }
}
