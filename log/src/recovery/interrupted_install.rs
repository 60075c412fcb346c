//! Finishes the installation of a rewritten segment that a crash has interrupted.

use super::OpenError;
use crate::compaction::install::apply;
use crate::compaction::manifest::Manifest;
use crate::continuity::FrameChain;
use crate::damage::{Damage, Fault};
use crate::environment::{OpenMode, open_if_there};
use crate::identity::COMPACTED_ENDING;
use crate::segment::SegmentContext;
use crate::segment::builder::waiting_segment;
use crate::segment::takeover::Takeover;

/// Finishes installing a rewritten segment if a crash interrupted the installation after its manifest was written. Also
/// removes the temporary files of segments that will not be installed.
///
/// # Errors
/// A damaged manifest, an output that does not match it, or an I/O error.
pub(super) fn finish_install(context: &SegmentContext) -> Result<(), OpenError> {
    let io_error = |error| OpenError::Io { path: context.dir.clone(), error };
    if let Some(manifest) = Manifest::read(context)? {
        check_waiting(context, &manifest)?;
        let dir = context.environment.open_dir(&context.dir).map_err(io_error)?;
        apply(context, &manifest, dir.as_ref()).map_err(io_error)?;
    }
    let taken_over = Takeover::read(context).map_err(io_error)?;
    let files = context.environment.list_files(&context.dir).map_err(io_error)?;
    let is_wanted = |name| taken_over.as_ref().is_some_and(|takeover| takeover.segments.contains(&name));
    for file in files.iter().filter(|file| waiting_segment(file).is_some_and(|name| !is_wanted(name))) {
        context.environment.remove_file(&context.dir.join(file)).map_err(io_error)?;
    }
    Ok(())
}

/// Checks that the rewritten segment, if not installed yet, has the length recorded in the manifest. This runs before
/// the source segments are deleted.
fn check_waiting(context: &SegmentContext, manifest: &Manifest) -> Result<(), OpenError> {
    let name = manifest.sources[0];
    let path = context.path(name, COMPACTED_ENDING);
    let file = open_if_there(context.environment.as_ref(), &path, OpenMode::Read);
    let found = match file.and_then(|file| file.map(|file| file.len_bytes()).transpose()) {
        Ok(Some(found)) if found != manifest.log_bytes => found,
        Ok(_) => return Ok(()),
        Err(error) => return Err(OpenError::Io { path, error }),
    };
    let start = FrameChain::starting_at(name.base_offset, name.base_index);
    let fault = Fault::Length { expected: manifest.log_bytes, found };
    Err(OpenError::Damaged(Damage::at(path, found.min(manifest.log_bytes), &start, fault)))
}
