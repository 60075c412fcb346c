//! Creates the first replica of a partition from a manifest, as if it had installed a snapshot.
//!
//! The log continues above the offsets, indexes and terms of the manifest. So the objects need no change, and the state
//! of queues stays valid. The purge mark is written last: until then, the replica has its old log.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, TryStreamExt};
use tidelog_log::environment::OpenMode;
use tidelog_log::{Log, LogConfig, LogIdentity, LogPart, SegmentImport, SegmentName};
use tidelog_proto::frame::{Frame, FrameStamp, FrameType};
use tidelog_proto::ids::{RaftIndex, RaftTerm};
use tidelog_state::ReplicaId;
use tidelog_state::tier::Manifest;
use tokio::sync::oneshot;

use super::Host;
use crate::consensus::term_starts::TermStarts;
use crate::consensus::type_config::{CommittedLeaderId, LogId, StoredMembership};
use crate::journal::hard_state::PurgeMark;
use crate::snapshot::files::{StateFiles, state_dir};
use crate::snapshot::format::{DataContent, StateContent, StoredState};
use crate::tasks::blocking;

/// How many terms a restored partition skips. Clients ignore a leader epoch below one that they have seen, and the
/// partition may have had elections since its manifest.
const SKIPPED_TERMS: u64 = 1000;

impl Host {
    /// Checks whether [`Host::note_founded`] was called for this replica.
    ///
    /// # Errors
    /// The replica's directory cannot be read.
    pub async fn is_founded(&self, identity: LogIdentity, replica: ReplicaId) -> io::Result<bool> {
        let environment = Arc::clone(&self.environment);
        let dir = state_dir(&identity.dir(self.dir.path()));
        match blocking(move || environment.list_files(&dir)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            names => Ok(names?.contains(&marker(replica))),
        }
    }

    /// Durably notes that a founder was compared with its manifest. It is never seeded after that, as it may have followers.
    ///
    /// # Errors
    /// The file cannot be written.
    pub async fn note_founded(&self, identity: LogIdentity, replica: ReplicaId) -> io::Result<()> {
        let environment = Arc::clone(&self.environment);
        let dir = state_dir(&identity.dir(self.dir.path()));
        let write = move || {
            environment.open_file(&dir.join(marker(replica)), OpenMode::CreateEmpty)?.sync_data()?;
            environment.sync_dir(&dir)
        };
        blocking(write).await?
    }

    /// Replaces the log of a closed founder by the manifest, if that has more records, and returns whether it did. The
    /// replica must then be opened as the only voter. For the copy of a compacted log, `parts` are its committed batches,
    /// in compacted parts and with this partition's checksums.
    ///
    /// # Errors
    /// A part or a write has failed. The call can be repeated.
    pub fn seed_group<'a>(
        &'a self,
        identity: LogIdentity,
        config: LogConfig,
        manifest: Manifest,
        parts: BoxStream<'a, io::Result<LogPart>>,
    ) -> BoxFuture<'a, io::Result<bool>> {
        async move {
            let term = RaftTerm::new(u64::from(manifest.epoch.get()) + SKIPPED_TERMS);

            let journal = self.append_journal().clone();
            let log = blocking(move || Log::open_journaled(&journal, identity, config)).await?;
            let mut writer = log.map_err(io::Error::other)?.writer;
            let gains = if writer.end_index() == RaftIndex::ZERO {
                // A replica that has lost its files is reported when it opens.
                self.hard_states.get(identity).committed.is_none_or(|committed| committed == RaftIndex::ZERO)
            } else {
                manifest.state.rows.last().is_some_and(|last| last.span.end.offset > writer.end_offset())
            };
            if !gains {
                return blocking(move || writer.close()).await?.map(|()| false).map_err(io::Error::other);
            }
            let mark = PurgeMark { term, index: manifest.end_index.max(writer.end_index()) };
            let log_start = manifest.state.log_start;
            let begin = move || {
                let import = writer.begin_import(log_start).map_err(io::Error::other)?;
                writer.close().map(|()| import).map_err(io::Error::other)
            };
            let import = blocking(begin).await??;
            if manifest.state.is_copy {
                import_copy(import, identity, &manifest, mark, parts).await?;
            }
            let state = snapshot(manifest, mark).encode();
            let environment = Arc::clone(&self.environment);
            let dir = identity.dir(self.dir.path());
            blocking(move || StateFiles::open(environment, &dir)?.write(mark.index, &state)).await??;

            let (sender, saved) = oneshot::channel();
            let completion = move |outcome| drop(sender.send(outcome));
            self.journal.handle().save_purged(identity, mark, completion).map_err(io::Error::other)?;
            saved.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
            self.hard_states.change(identity, |state| state.purged = Some(mark));
            Ok(true)
        }
        .boxed()
    }
}

fn marker(replica: ReplicaId) -> String {
    format!("founded-{}", replica.incarnation())
}

/// Writes the segments of a compacted log. They end with an empty entry at `mark`.
async fn import_copy(
    mut import: SegmentImport,
    identity: LogIdentity,
    manifest: &Manifest,
    mark: PurgeMark,
    mut parts: BoxStream<'_, io::Result<LogPart>>,
) -> io::Result<()> {
    let mut append_time_ms = manifest.saved_ms;
    while let Some(part) = parts.try_next().await? {
        append_time_ms = part.frames.last().map_or(append_time_ms, |last| last.stamp().append_time_ms);
        import = blocking(move || import.add(&part).map(|()| import)).await?.map_err(io::Error::other)?;
    }
    let base_offset = manifest.state.covered_end();
    let stamp = FrameStamp { term: mark.term, index: mark.index, commit_lag: 1, append_time_ms };
    let last = Frame::internal(identity.seed(), FrameType::NoOp, stamp, base_offset, &[]).map_err(io::Error::other)?;
    let finish = move || {
        import.add(&LogPart {
            frames: vec![last],
            is_compacted: true,
            tombstones_since_ms: None,
            ends_segment: true,
        })?;
        import.finish(SegmentName { base_offset, base_index: mark.index.next() })
    };
    blocking(finish).await?.map(drop).map_err(io::Error::other)
}

fn snapshot(manifest: Manifest, mark: PurgeMark) -> StoredState {
    let mut tier = manifest.state;
    let end = tier.covered_end();
    tier.uploaded.index = mark.index.next();
    let content = DataContent {
        high_watermark: end,
        log_start_offset: if tier.is_copy { tier.log_start } else { end },
        queues: manifest.queues,
        tier: Arc::new(tier),
        ..DataContent::empty()
    };
    StoredState {
        applied: LogId::new(CommittedLeaderId::new(mark.term.get()), mark.index.get()),
        membership: StoredMembership::default(),
        terms: TermStarts::default(),
        content: StateContent::Data(content),
    }
}
