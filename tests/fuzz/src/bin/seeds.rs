//! Writes the checked-in fuzzing corpus. Its inputs exercise deep code paths of each target, and are the same in every
//! run.

#![forbid(unsafe_code)]

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use tidelog_fuzz::checksums::{BATCH_HEADER_BYTES, SEGMENT_HEADER_BYTES};
use tidelog_fuzz::compressed::{gzip, lz4};
use tidelog_fuzz::messages::CHECKS;
use tidelog_fuzz::sample_commands;
use tidelog_fuzz::sample_logs::{SAMPLES, pick, sample_batch, sample_frame};
use tidelog_proto::batch::Compression;
use tidelog_proto::ids::{Offset, RaftIndex};

/// Folders with sample batches in every codec, written by kafka-python and by Tidelog.
const VECTORS: [&str; 2] = ["../interop/from-kafka-python", "../interop/from-tidelog"];

/// Size limit for the sample batches that are copied into the corpus, to keep the fuzzer's inputs small.
const VECTOR_BYTES_MAX: u64 = 1024;

/// The `choices` bytes of most batch inputs. They select generous decode limits, validation of all records, and a
/// compaction that keeps every second record.
const CHOICES: [u8; 8] = [255, 31, 0b1011, 0x55, 1, 0, 0, 0];

fn main() -> Result<(), Box<dyn Error>> {
    let corpus = std::env::args_os().nth(1).map(PathBuf::from).ok_or("the folder of the corpus is missing")?;
    Seeds::new(&corpus, "amqp")?.write_amqp()?;
    Seeds::new(&corpus, "batch_decode")?.write_batches()?;
    Seeds::new(&corpus, "frame_scan")?.write_frames()?;
    Seeds::new(&corpus, "index_load")?.write_indexes()?;
    Seeds::new(&corpus, "kafka_request")?.write_kafka_requests()?;
    Seeds::new(&corpus, "messages")?.write_messages()?;
    Seeds::new(&corpus, "segment_recovery")?.write_segments()?;
    Seeds::new(&corpus, "state_machines")?.write_commands()
}

/// The corpus of one target.
struct Seeds {
    folder: PathBuf,
}

impl Seeds {
    /// Creates an empty corpus folder for `target`, replacing any existing one.
    fn new(corpus: &Path, target: &str) -> Result<Self, Box<dyn Error>> {
        let folder = corpus.join(target);
        if folder.is_dir() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir_all(&folder)?;
        Ok(Self { folder })
    }

    fn write(&self, name: &str, parts: &[&[u8]]) -> Result<(), Box<dyn Error>> {
        Ok(fs::write(self.folder.join(name), parts.concat())?)
    }

    /// Writes requests with plain and with compact lengths. The filler of the last two decodes as most APIs.
    fn write_kafka_requests(&self) -> Result<(), Box<dyn Error>> {
        let header = |key: u8, version: u8| [0, key, 0, version, 0, 0, 0, 7, 0, 1, b'c'];
        self.write("api_versions", &[&header(18, 3), b"\0\x02a\x021\x01\x05\x01x"])?;
        self.write("metadata", &[&header(3, 1), b"\0\0\0\x01\0\x01t"])?;
        self.write("zeros", &[&header(1, 4), &[0; 64]])?;
        self.write("twos", &[&header(0, 9), &[2; 256]])
    }

    /// Writes tables with every type and with the deepest nesting: alone, in properties, in methods and in frames.
    fn write_amqp(&self) -> Result<(), Box<dyn Error>> {
        let sized = |bytes: &[u8]| [&(bytes.len() as u64).to_be_bytes()[4..], bytes].concat();
        let frame = |kind: u8, payload: &[u8]| [&[kind, 0, 1], &sized(payload)[..], &[0xCE]].concat();
        let mut types = b"\x01aA\0\0\0\x06S\0\0\0\x01a".to_vec();
        for (kinds, width) in [("V", 0), ("tbB", 1), ("su", 2), ("IifSxF", 4), ("D", 5), ("lLdT", 8)] {
            types.extend(kinds.bytes().flat_map(|kind| [vec![1, kind, kind], vec![0; width]].concat()));
        }
        let deep = (1..32).fold(b"\0V".to_vec(), |inner, _| [&b"\0F"[..], &sized(&inner)].concat());
        let publish = b"\0\x3c\0\x28\0\0\x01x\x01k\x01";
        for (name, table) in [("types", types), ("deep", deep)] {
            let rest = b"\x02\x09\x01c\x01d\x011\x01e\0\0\0\0\0\0\0\x01\x01f\x01g\x01h\0";
            let properties = [&b"\xff\xfc\x01a\x01b"[..], &sized(&table), rest].concat();
            let header = [&b"\0\x3c\0\0\0\0\0\0\0\0\0\x04"[..], &properties].concat();
            let frames = [frame(1, publish), frame(2, &header), frame(3, b"body"), frame(8, b"")];
            self.write(&format!("table-{name}"), &[&table])?;
            self.write(&format!("properties-{name}"), &[&properties])?;
            self.write(&format!("declare-{name}"), &[b"\0\x32\0\x0a\0\0\x01q\x02", &sized(&table)])?;
            self.write(&format!("login-{name}"), &[b"\0\x0a\0\x0b", &sized(&table), b"\x05PLAIN\0\0\0\x04\0a\0b\0"])?;
            self.write(&format!("message-{name}"), &[&frames.concat()])?;
        }
        self.write("publish", &[publish])
    }

    fn write_batches(&self) -> Result<(), Box<dyn Error>> {
        for folder in VECTORS {
            let origin = folder.rsplit('/').next().unwrap_or(folder);
            for entry in fs::read_dir(folder)? {
                let path = entry?.path();
                let is_small = path.metadata()?.len() <= VECTOR_BYTES_MAX;
                if is_small && path.extension().is_some_and(|ending| ending == "bin") {
                    let name = path.file_stem().ok_or("a vector has a name")?.to_string_lossy().into_owned();
                    self.write(&format!("{origin}-{name}"), &[&[1], &CHOICES, &fs::read(&path)?])?;
                }
            }
        }
        // `sample_batch` returns uncompressed batches for these numbers.
        for number in [9, 6, 3] {
            let batch = sample_batch(number);
            assert_eq!(batch.header().compression(), Compression::None);
            let (header, plain) = batch.bytes().split_at(BATCH_HEADER_BYTES);
            self.write(&format!("as-it-is-{number}"), &[&[0], &CHOICES, batch.bytes()])?;
            self.write(&format!("gzip-{number}"), &[&[3], &CHOICES, header, plain])?;
            for descriptor in [0, 63] {
                let name = format!("lz4-{number}-{descriptor}");
                self.write(&name, &[&[4], &CHOICES, header, &[descriptor], plain])?;
            }
            let stream = gzip(plain);
            self.write(&format!("deflate-{number}"), &[&[5], &CHOICES, header, &stream[10..stream.len() - 8]])?;
            self.write_lz4_blocks(number, header, plain)?;
        }
        Ok(())
    }

    /// Writes inputs with three kinds of LZ4 block: a compressed block, an uncompressed block, and a block with a match
    /// that points into another block.
    fn write_lz4_blocks(&self, number: u64, header: &[u8], plain: &[u8]) -> Result<(), Box<dyn Error>> {
        let block_word = |len: usize, stored: u16| u16::try_from(len).map(|len| (len | stored).to_le_bytes());
        let frame = lz4(plain, 0);
        let block = &frame[11..frame.len() - 4];
        let (flags, largest) = ([[0b0010_0000], [0b0001_1100]], [3]);
        for (name, flags) in ["independent", "linked"].iter().zip(&flags) {
            let word = block_word(block.len(), 0)?;
            self.write(&format!("blocks-{name}-{number}"), &[&[6], &CHOICES, header, flags, &largest, &word, block])?;
        }
        let (stored, matched) = (block_word(plain.len(), 0x8000)?, [0x04, 0, 4, 0, 0x10, b'x']);
        let matched_word = block_word(matched.len(), 0)?;
        let parts: [&[u8]; 9] = [&[6], &CHOICES, header, &flags[1], &largest, &stored, plain, &matched_word, &matched];
        self.write(&format!("blocks-stored-{number}"), &parts)
    }

    fn write_frames(&self) -> Result<(), Box<dyn Error>> {
        let change = 300_u16.to_le_bytes();
        for number in 0..12 {
            let mut frame = Vec::new();
            sample_frame(RaftIndex::new(number), Offset::new(7)).encode_into(&mut frame);
            self.write(&format!("frame-{number}"), &[&[0], &change, &frame])?;
            self.write(&format!("sealed-{number}"), &[&[1], &change, &frame])?;
        }
        for (number, sample) in SAMPLES.iter().enumerate() {
            let segment = sample.segments.last().ok_or("a log has segments")?;
            let used = segment.frames.last().map_or(SEGMENT_HEADER_BYTES, |(at, frame)| at + frame.frame_bytes());
            self.write(&format!("segment-{number}"), &[&[2], &change, &segment.image[..used]])?;
            let frames: Vec<u8> = segment.frames.iter().take(7).fold(Vec::new(), |mut script, (at, frame)| {
                let frame_bytes = (frame.frame_bytes()).min(40 + 255);
                script.push(u8::try_from(frame_bytes - 40).unwrap_or(u8::MAX));
                script.extend_from_slice(&segment.image[*at..at + frame_bytes]);
                script
            });
            let header = &segment.image[..SEGMENT_HEADER_BYTES];
            self.write(&format!("sealed-segment-{number}"), &[&[3], &change, header, &[7], &frames])?;
        }
        Ok(())
    }

    /// Writes the inputs of `index_load`: one for each combination of sample log, non-segment file and kind of edit.
    fn write_indexes(&self) -> Result<(), Box<dyn Error>> {
        for sample in 0..SAMPLES.len() {
            let sample_byte = u8::try_from(sample)?;
            for file in 0..=u16::try_from(pick(sample_byte).others.len())? {
                let kind = u8::try_from((usize::from(file) + sample) % EDITS.len())?;
                let how = if file % 2 == 0 { 1 } else { 129 };
                let start = [&[sample_byte, 0], &file.to_le_bytes()[..], &[how]].concat();
                self.write(&format!("log-{sample}-file-{file}"), &[&start, EDITS[usize::from(kind)], &REST])?;
            }
            self.write(&format!("log-{sample}-removed"), &[&[sample_byte, 0, 0, 0, 0], &REST])?;
        }
        Ok(())
    }

    /// Writes two inputs for each message type: field 1 holds a message in the first input, and a number in the second.
    fn write_messages(&self) -> Result<(), Box<dyn Error>> {
        for which in 0..u8::try_from(CHECKS.len())? {
            self.write(&format!("bytes-{which}"), &[&[which, 0x0a, 9, 0x08, 1, 0x12, 1, b'x', 0x1a, 0, 0x20, 5]])?;
            self.write(&format!("number-{which}"), &[&[which, 0x08, 3]])?;
        }
        Ok(())
    }

    /// Writes the inputs for each state machine. One input holds all sample commands. Each of the others holds an
    /// intermediate snapshot and the commands after it.
    fn write_commands(&self) -> Result<(), Box<dyn Error>> {
        // Strip the snapshot's header: the format, the checksum, and a length of one or two bytes.
        let content = |snapshot: &[u8]| snapshot[if snapshot[9] < 0x80 { 10 } else { 11 }..].to_vec();
        let lives =
            [(0_u8, sample_commands::metadata()?), (1, sample_commands::coordinator()?), (4, sample_commands::queue())];
        for (machine, commands) in lives {
            let mut encoded = Vec::new();
            for (command, _) in &commands {
                encoded.push([&u16::try_from(command.len())?.to_le_bytes()[..], &[0], command].concat());
            }
            self.write(&format!("life-{machine}"), &[&[machine, 5], &encoded.concat()])?;
            for (number, (_, snapshot)) in commands.iter().enumerate().filter(|(_, (_, snapshot))| !snapshot.is_empty())
            {
                let snapshot = if machine == 0 { content(snapshot) } else { snapshot.to_vec() };
                let length = u16::try_from(snapshot.len())?.to_le_bytes();
                let rest = encoded[number + 1..].concat();
                self.write(
                    &format!("snapshot-{machine}-{number}"),
                    &[&[machine + 2], &length, &snapshot, &[1], &rest],
                )?;
            }
        }
        Ok(())
    }

    /// Writes the inputs of `segment_recovery`: each kind of edit for each sample log, applied to its first or its last
    /// segment.
    fn write_segments(&self) -> Result<(), Box<dyn Error>> {
        for sample in 0..SAMPLES.len() {
            let sample_byte = u8::try_from(sample)?;
            let last = u16::try_from(pick(sample_byte).segments.len() - 1)?;
            self.write(&format!("log-{sample}-sound"), &[&[sample_byte], &last.to_le_bytes(), &[0], &REST])?;
            for (kind, edit) in EDITS.iter().enumerate() {
                let segment = if kind % 3 == 0 { 0 } else { last };
                let start = [&[sample_byte], &segment.to_le_bytes()[..], &[1, 4, 0, 0]].concat();
                self.write(&format!("log-{sample}-edit-{kind}"), &[&start, edit, &REST])?;
            }
            for how in 0..4 {
                // These bytes ask the fuzz target for two edits in a row. The first truncates the file at its third
                // frame.
                let edits = [2, 3, 2, 0, 30, 0, how, 2, 0, 60, 0];
                let name = format!("log-{sample}-seal-{how}");
                self.write(&name, &[&[sample_byte], &last.to_le_bytes(), &edits, &REST])?;
            }
        }
        Ok(())
    }
}

/// One edit of each kind, as read by `edits::edit`.
const EDITS: [&[u8]; 9] = [
    &[0, 116, 0, 3],
    &[1, 120, 0, 4, 1, 2, 3, 4],
    &[2, 0, 1, 64, 0],
    &[3, 0, 1],
    &[4, 16, 0, 3, 7, 7, 7],
    &[5, 1, 0, 64, 0, 100, 0, 64, 0],
    &[6, 0, 0, 0, 0],
    &[7, 200, 0, 48, 0],
    &[8, 64, 0, 5, 1, 2, 3, 4, 5],
];

/// Input bytes that select what happens if the log opens: commit its end, read, truncate, roll, append, and cut the
/// power.
const REST: [u8; 40] = [
    0b10110, 200, 0, 3, 0, 20, 0, 4, 0, 9, 0, 0, 4, 30, 0, 0, 2, 10, 0, 40, 0, 0, 0, 50, 0, 0, 8, 15, 0, 3, 10, 0, 1,
    2, 3, 4, 5, 6, 7, 8,
];
