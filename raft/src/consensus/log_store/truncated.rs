//! Saves the records that a new leader makes a replica truncate.
//!
//! They were not acknowledged, unless a voter has gone back in time. A replica cannot tell, because it learns of commits
//! later than producers do.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tidelog_log::LogReader;
use tidelog_log::environment::{Environment, OpenMode};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};

use super::READ_BYTES_MAX;
use crate::clock::{ClusterClock, RunningTime};

/// The files are named `{base_offset:020}-{term}-{saved_ms}.truncated`, and hold record batches as a Kafka log does.
const ENDING: &str = ".truncated";

/// How many files a replica keeps. This bounds the space for topics without retention.
const FILES_MAX: usize = 8;

/// How long a file outlasts retention. The log's offsets name other records, so they do not tell when these are due.
const KEPT_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// The truncated records of one replica.
#[derive(Clone, Debug)]
pub(crate) struct TruncatedRecords {
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) clock: ClusterClock,
    pub(crate) dir: PathBuf,
    pub(crate) counter: Counter,
}

impl TruncatedRecords {
    /// Copies the batches from entry `from` on to a new file, durably. Blocks on the disk.
    pub(crate) fn save(&self, reader: &LogReader, from: &Frame) -> io::Result<()> {
        let records = reader.log_end_offset().get().saturating_sub(from.base_offset().get());
        if records == 0 {
            return Ok(());
        }
        self.counter.inc_by(records);
        for name in list(self.environment.as_ref(), &self.dir)?.iter().rev().skip(FILES_MAX - 1) {
            self.environment.remove_file(&self.dir.join(name))?;
        }
        let name = format!("{:020}-{}-{}", from.base_offset().get(), from.stamp().term.get(), self.clock.now_ms());
        let path = self.dir.join(name + ENDING);
        self.copy(reader, from.stamp().index, &path).inspect_err(|_| drop(self.environment.remove_file(&path)))?;
        tracing::info!(records, file = %path.display(), "truncating records that the leader lacks; copy saved");
        self.environment.sync_dir(&self.dir)
    }

    fn copy(&self, reader: &LogReader, mut next: RaftIndex, path: &Path) -> io::Result<()> {
        let file = self.environment.open_file(path, OpenMode::CreateEmpty)?;
        let mut position_bytes = 0;
        while next < reader.end_index() {
            let frames = reader.read_entries(next, reader.end_index(), READ_BYTES_MAX).map_err(io::Error::other)?;
            next = frames.last().ok_or(io::ErrorKind::UnexpectedEof)?.stamp().index.next();
            for batch in frames.iter().filter_map(Frame::batch) {
                file.write_all_at(batch.bytes(), position_bytes)?;
                position_bytes += batch.bytes().len() as u64;
            }
        }
        file.sync_data()
    }

    /// Deletes the files that are a week old, and begin below the log start offset. Blocks on the disk.
    pub(crate) fn remove_below(&self, log_start_offset: Offset) -> io::Result<()> {
        let Some(now) = self.clock.running() else { return Ok(()) };
        let now_ms = counted_now_ms(&now);
        let mut old = list(self.environment.as_ref(), &self.dir)?
            .into_iter()
            .filter(|name| is_due(name, log_start_offset, now_ms));
        old.try_for_each(|name| self.environment.remove_file(&self.dir.join(name)))
    }
}

fn is_due(name: &str, log_start_offset: Offset, now_ms: i64) -> bool {
    *name < *format!("{:020}", log_start_offset.get()) && is_old(name, now_ms)
}

/// Returns the time for [`is_old`] by which a file is old once the cluster has run for a week.
pub(crate) fn counted_now_ms(now: &RunningTime) -> i64 {
    now.before(Duration::from_millis(KEPT_MS.unsigned_abs())).saturating_add(KEPT_MS)
}

/// Checks whether a file was saved over a week ago.
pub(crate) fn is_old(name: &str, now_ms: i64) -> bool {
    let saved_ms = name.trim_end_matches(ENDING).splitn(3, '-').nth(2).and_then(|ms| ms.parse::<i64>().ok());
    saved_ms.is_some_and(|ms| now_ms.saturating_sub(ms) > KEPT_MS)
}

/// Lists the files of truncated records in `dir`, by ascending offset.
pub(crate) fn list(environment: &dyn Environment, dir: &Path) -> io::Result<Vec<String>> {
    Ok(environment.list_files(dir)?.into_iter().filter(|name| name.ends_with(ENDING)).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{KEPT_MS, Offset, is_due};
    use crate::RunningTime;
    use crate::cluster_tests::machines::{
        GROUP, append_somewhere, isolate_first, reaches, reconnect, sequenced, three_replicas, until,
    };
    use crate::replicated_log::ReplicatedLog;

    /// Regression: a leader that had deleted its own records at these offsets erased the copy at once.
    #[test]
    fn saved_records_outlast_the_log_start_for_a_week() {
        let is_due =
            |start, age_ms: i64| is_due("00000000000000000003-2-1000.truncated", Offset::new(start), 1000 + age_ms);
        assert!(!is_due(500, KEPT_MS));
        assert!(!is_due(3, KEPT_MS + 1));
        assert!(is_due(4, KEPT_MS + 1));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn deposed_leader_saves_and_counts_the_records_that_it_truncates() {
        let (_machines, brokers, groups) = three_replicas().await;
        append_somewhere(&groups, 0, "before").await;
        until("the first broker appends a record on its own", async || {
            reconnect(&brokers);
            for group in &groups[1..] {
                group.transfer_leadership(Some(brokers[0].id())).await.ok();
            }
            if groups[0].read_barrier().await.is_err() {
                return false;
            }
            isolate_first(&brokers);
            let Ok(pending) = groups[0].append(sequenced(1, "only here")).await else { return false };
            tokio::select! {
                _ = pending => false,
                () = until("it is written", async || groups[0].reader().log_end_offset().get() == 2) => true,
            }
        })
        .await;
        append_somewhere(&groups[1..], 1, "instead").await;
        reconnect(&brokers);
        reaches(&groups[0], 2).await;

        let host = &brokers[0].host;
        let dir = GROUP.dir(host.path()).join("state");
        let saved = super::list(host.environment().as_ref(), &dir).unwrap();
        assert!(String::from_utf8_lossy(&fs::read(dir.join(&saved[0])).unwrap()).contains("only here"));
        assert_eq!(host.peers().metrics().truncated_records.get(), 1);

        groups[0].close().await.unwrap();
        host.detach_truncated_records(GROUP).await.unwrap();
        host.remove_group(GROUP).await.unwrap();
        let detached = || fs::read_dir(host.path().join("truncated")).unwrap().count();
        assert_eq!(detached(), saved.len(), "the records outlast their replica");
        let saved_ms = host.environment().now_ms();
        let expire =
            async |age_ms: i64| host.expire_truncated_records(&RunningTime::assumed(saved_ms + age_ms, [])).await;
        fs::write(host.path().join("truncated").join(format!("t_0_0-1-{}.truncated", saved_ms - KEPT_MS)), "").unwrap();
        assert_eq!(expire(0).await.unwrap(), 0);
        assert_eq!(expire(1).await.unwrap(), 1);
        assert_eq!(detached(), saved.len(), "only the file from a week ago has expired");
        host.remove_topic(GROUP.topic_id).await.unwrap();
        assert_eq!(detached(), 0, "no file outlasts its topic");
    }
}
