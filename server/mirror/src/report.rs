//! Keeps the last report of differences in the image. A forced promotion needs it when the source is gone, and the
//! brokers that have made it may have restarted since.

use std::time::Duration;

use prost::Message as _;
use tidelog_proto::api::v1;
use tokio::time::sleep;

use crate::image::{Image, ImageError, PART_BYTES_MAX, Part, Parts};
use crate::run::{ROUND_INTERVAL, Run};
use crate::status;

/// The pause after the image could not be read, as while its partition elects a leader.
const RETRY: Duration = Duration::from_millis(500);

/// Loads the stored report, and then stores each new one. Run it while this broker leads the metadata group.
pub(crate) async fn keep(run: &Run) {
    while run.progress.survey.lock().reported_at.is_none() && load(run).await.is_err() {
        sleep(RETRY).await;
    }

    let mut image = Image::new(&run.protocol);
    let mut stored_at = None;
    loop {
        sleep(ROUND_INTERVAL).await;
        let reported_at = run.progress.survey.lock().reported_at;
        if reported_at == stored_at {
            continue;
        }
        match store(run, &mut image).await {
            Ok(()) => stored_at = reported_at,
            Err(error) => tracing::debug!(mirror = %run.changes.name, %error, "failed to store the report, will retry"),
        }
    }
}

async fn load(run: &Run) -> Result<(), ImageError> {
    let stored = Parts::read(&run.protocol).await?.get(Part::Report(&run.changes.name));
    let Some(report) = stored.and_then(|bytes| v1::DescribeMirrorResponse::decode(bytes).ok()) else { return Ok(()) };
    let mut survey = run.progress.survey.lock();
    if survey.reported_at.is_none() {
        survey.differences = report.differences;
    }
    Ok(())
}

/// Stores what all brokers report, because the coordinators compare the groups.
async fn store(run: &Run, image: &mut Image) -> Result<(), ImageError> {
    let differences = status::gather(run.node(), &run.progress, &run.changes.name, false).await.differences;
    let mut report = v1::DescribeMirrorResponse { differences, ..Default::default() };
    // Losses come first.
    while report.encoded_len() > PART_BYTES_MAX {
        report.differences.pop();
    }
    let bytes = report.encode_to_vec();
    image.forget_old_writes();
    image.put(Part::Report(&run.changes.name), Some(&bytes[..]).filter(|bytes| !bytes.is_empty())).await
}
