//! Shuts a log down cleanly or crashes it, and then damages one of its segment files.
//!
//! If the last segment is damaged after a crash, recovery must keep the intact frames before the damage. It must
//! instead refuse to open the log if a durable or committed entry would be lost. Reads of any other damaged segment
//! return the original data or an error. If forged frames are valid, opening and reading have to terminate, and
//! reopening has to return the same data.

#![no_main]
#![forbid(unsafe_code)]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tidelog_fuzz::afterlife::go_on;
use tidelog_fuzz::checksums::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, seal_frame, seal_segment_header};
use tidelog_fuzz::edits::{EDITS_MAX, edit};
use tidelog_fuzz::input::Input;
use tidelog_fuzz::readback::{Trust, read_all};
use tidelog_fuzz::sample_logs::{IDENTITY, Past, SampleLog, SegmentFile, pick};
use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::{Damage, Fault, Log, OpenError};
use tidelog_proto::frame::{Frame, FrameView};
use tidelog_proto::ids::RaftIndex;

fuzz_target!(|bytes: &[u8]| {
    let mut input = Input::new(bytes);
    let sample = pick(input.byte());
    let number = input.below(sample.segments.len());
    let segment = &sample.segments[number];
    let image = damaged(sample, segment, &mut input);
    let machine = sample.machine();
    machine.set_contents(&segment.path, &image);
    let outcome = sample.open(&machine);
    let is_read_whole = number + 1 == sample.segments.len() && sample.past != Past::Closed;
    // Compaction leaves gaps, so a frame that the disk wrote to the wrong position may pass for the next frame.
    let is_compacted = matches!(sample.past, Past::Compacted | Past::Swapping) && !is_read_whole;
    if is_forged(sample, &image) || is_compacted && has_copies(segment, &image) {
        if let Ok(log) = outcome {
            use_forged(sample, &machine, log, is_read_whole, &mut input);
        }
        return;
    }
    let expected =
        if is_read_whole { recovered(sample, segment, &image) } else { Expected::left_alone(sample, segment, &image) };
    match outcome {
        Ok(log) => {
            let Some(sound) = expected.opened else { panic!("the log opened although durable entries are damaged") };
            if expected.trust == Trust::Exact && is_read_whole {
                check_report(&log, &image, sound, segment);
            }
            let mut content = sample.content.clone();
            if is_read_whole {
                content.truncate(content.entries.len() - (segment.frames.len() - sound));
            }
            go_on(sample, &machine, log, content, expected.trust, &mut input);
        }
        Err(error) => {
            check_refusal(&error, &expected, segment, &image);
            if sample.past != Past::Swapping {
                let changed = sample.changed_segments(&machine);
                assert!(changed.iter().all(|path| *path == segment.path), "a refusal changed {changed:?}");
                assert_eq!(machine.read_contents(&segment.path), Some(image), "a refusal changed the segment");
            }
        }
    }
});

/// Returns the contents of a segment file after damage.
fn damaged(sample: &SampleLog, segment: &SegmentFile, input: &mut Input<'_>) -> Vec<u8> {
    let donors: Vec<&[u8]> = sample.segments.iter().map(|segment| segment.image.as_slice()).collect();
    let mut image = segment.image.clone();
    for _ in 0..usize::from(input.byte()) % EDITS_MAX {
        let how = input.byte();
        let frame = segment.frames.get(input.below(segment.frames.len() + 1));
        match (how % 8, frame) {
            (0, Some((position, frame))) => {
                let sealed = image.get_mut(*position..*position + frame.frame_bytes());
                seal_frame(IDENTITY, sealed.unwrap_or(&mut []));
            }
            (0, None) => seal_segment_header(&mut image),
            (1, Some((position, _))) => {
                let len = FRAME_HEADER_BYTES + input.below(200);
                let end = image.len().min(position + len);
                seal_frame(IDENTITY, image.get_mut(*position..end).unwrap_or(&mut []));
            }
            (2, Some((position, frame))) => {
                // Only the body of the frame is damaged. Its header is still consistent with the frame before.
                let at = position + FRAME_HEADER_BYTES + input.below(frame.body().len());
                image.get_mut(at..).unwrap_or(&mut []).iter_mut().take(1).for_each(|byte| *byte ^= how);
            }
            (3, Some((position, _))) => image.truncate(*position),
            _ => edit(input, &mut image, &donors),
        }
    }
    image
}

/// Returns whether the damaged file has a forged frame: its header is valid, but is not in the original log. Such a
/// frame can claim any offset, so the contents of the log are then unpredictable.
fn is_forged(sample: &SampleLog, image: &[u8]) -> bool {
    let own_frames = || sample.segments.iter().flat_map(|segment| segment.frames.iter().map(|(_, frame)| frame));
    let is_known = |view: &FrameView<'_>| {
        own_frames().any(|own| own.header() == &view.header && own.view().base_offset() == view.base_offset())
    };
    headers_anywhere(image).any(|view| !is_known(&view))
}

/// Finds every frame with a valid header, at any position.
fn headers_anywhere(image: &[u8]) -> impl Iterator<Item = FrameView<'_>> {
    let starts = (0..image.len().saturating_sub(FRAME_HEADER_BYTES)).filter(|at| looks_like_frame(image, *at));
    starts.filter_map(|at| FrameView::parse(IDENTITY.seed(), &image[at..]).ok())
}

fn looks_like_frame(image: &[u8], at: usize) -> bool {
    matches!(image[at + 4..at + 8], [1..=6, 1, 0, 0])
}

/// Returns whether `image` has a valid frame that the undamaged segment does not have at that position.
fn has_copies(segment: &SegmentFile, image: &[u8]) -> bool {
    frames_anywhere(image).iter().any(|placed| !segment.frames.contains(placed))
}

/// Finds every valid frame, at any position.
fn frames_anywhere(image: &[u8]) -> Vec<(usize, Frame)> {
    let image = Bytes::copy_from_slice(image);
    (0..image.len().saturating_sub(FRAME_HEADER_BYTES))
        .filter(|at| looks_like_frame(&image, *at))
        .filter_map(|at| Some((at, Frame::decode(IDENTITY.seed(), &image.slice(at..)).ok()?)))
        .collect()
}

/// The expected result of opening a damaged segment.
struct Expected {
    /// Number of frames that remain after opening; `None` if opening has to fail.
    opened: Option<usize>,
    /// If opening fails, the error must report this byte position and this first lost entry. `None` if opening has to
    /// succeed, or does not read the segment.
    refused: Option<(u64, RaftIndex)>,
    /// What reads may return after opening.
    trust: Trust,
}

impl Expected {
    /// Computes the expected result for a segment that is not read when the log opens. Opening may still fail if the
    /// segment is too short.
    fn left_alone(sample: &SampleLog, segment: &SegmentFile, image: &[u8]) -> Self {
        let sound = sound_frames(segment, image);
        let sound_end = segment.frames.get(sound).map(|(_, damaged)| damaged.stamp().index);
        let sound_entries = sound_end.and_then(|end| end.distance_from(sample.content.raft_start)).unwrap_or(0);
        let trust = match usize::try_from(sound_entries) {
            Ok(entries) if image != segment.image => Trust::Damaged(entries),
            _ => Trust::Exact,
        };
        Self { opened: Some(segment.frames.len()), refused: None, trust }
    }
}

/// Counts the frames before the first damaged frame.
fn sound_frames(segment: &SegmentFile, image: &[u8]) -> usize {
    segment.frames.iter().take_while(|placed| stands(segment, image, placed)).count()
}

/// Returns whether this frame of the segment is unchanged in `image`, the damaged file.
fn stands(segment: &SegmentFile, image: &[u8], (position, frame): &(usize, Frame)) -> bool {
    let range = *position..position + frame.frame_bytes();
    image.get(range.clone()) == segment.image.get(range)
}

/// Computes the expected result for the last segment after a crash.
fn recovered(sample: &SampleLog, segment: &SegmentFile, image: &[u8]) -> Expected {
    let first_index = sample.content.end_index().get() - segment.frames.len() as u64;
    if image.get(..SEGMENT_HEADER_BYTES) != segment.image.get(..SEGMENT_HEADER_BYTES) {
        let refused = Some((0, RaftIndex::new(first_index)));
        return Expected { opened: None, refused, trust: Trust::Exact };
    }
    let sound = sound_frames(segment, image);
    let end = segment.frames[..sound].last().map_or(SEGMENT_HEADER_BYTES, |(at, frame)| at + frame.frame_bytes());
    let next_index = RaftIndex::new(first_index + sound as u64);
    let mark = |frame: &Frame| frame.stamp().committed_index().map(RaftIndex::next);
    let standing = segment.frames[sound..].iter().filter(|placed| stands(segment, image, placed));
    let committed_end = standing.filter_map(|(_, frame)| mark(frame)).max();
    let durable_end = committed_end.max(Some(sample.durable_end));
    let must_refuse = durable_end > Some(next_index);
    // Recovery also finds frames that an edit copied to other positions. Such a copy may mark more entries as
    // committed, and so make recovery refuse the log.
    let copies = sample.segments.iter().flat_map(|segment| &segment.frames);
    let marks_somewhere = copies.filter_map(|(_, frame)| mark(frame)).max();
    let may_refuse = must_refuse || (has_copies(segment, image) && marks_somewhere > Some(next_index));
    Expected {
        opened: (!must_refuse).then_some(sound),
        refused: may_refuse.then_some((end as u64, next_index)),
        trust: Trust::Exact,
    }
}

fn check_report(log: &Log, image: &[u8], sound: usize, segment: &SegmentFile) {
    assert!(!log.report.clean);
    let end = segment.frames[..sound].last().map_or(SEGMENT_HEADER_BYTES, |(at, frame)| at + frame.frame_bytes());
    let is_torn = image.get(end..).is_some_and(|rest| rest.iter().any(|byte| *byte != 0));
    match &log.report.torn_tail {
        Some(Damage { path, position_bytes, index, .. }) => {
            assert!(is_torn, "a torn tail is reported, but there is none");
            assert_eq!((path, *position_bytes), (&segment.path, end as u64));
            assert_eq!(*index, log.reader.end_index());
        }
        None => assert!(!is_torn, "a torn tail is not reported"),
    }
}

fn check_refusal(error: &OpenError, expected: &Expected, segment: &SegmentFile, image: &[u8]) {
    let OpenError::Damaged(damage) = error else { panic!("{error}") };
    assert!(!damage.to_string().is_empty());
    if is_newer_format(damage, image) {
        return;
    }
    if expected.trust == Trust::Exact {
        let (position_bytes, index) = expected.refused.expect("no durable entry is damaged");
        assert_eq!(
            (&damage.path, damage.position_bytes, damage.index),
            (&segment.path, position_bytes, index),
            "{error}"
        );
    }
}

/// Returns whether the refused frame may come from a newer release: valid, but with an unknown version, type or flags.
/// Edits that fix checksums produce such frames.
fn is_newer_format(damage: &Damage, image: &[u8]) -> bool {
    let position = usize::try_from(damage.position_bytes).unwrap_or(usize::MAX);
    matches!(damage.fault, Fault::LaterRelease(_))
        && image.get(position..).is_some_and(|rest| IDENTITY.seed().vouches_for(rest))
}

/// Continues to use a log with unknown contents. If recovery has read the whole log (`is_read_whole`), first checks
/// that the contents survive a crash.
fn use_forged(
    sample: &SampleLog,
    machine: &SimulatedEnvironment,
    log: Log,
    is_read_whole: bool,
    input: &mut Input<'_>,
) {
    let found = read_all(&log.reader).ok();
    let log = if is_read_whole {
        drop(log);
        let log = sample.open(&machine.crash(input.u64())).expect("the log opened before");
        assert_eq!(read_all(&log.reader).ok(), found, "a second opening returns other data");
        log
    } else {
        log
    };
    go_on(sample, machine, log, sample.content.clone(), Trust::Forged, input);
}
