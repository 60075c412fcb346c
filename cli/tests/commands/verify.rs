//! `tidelog log verify`.

use std::fs::{self, OpenOptions};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::RealEnvironment;

use crate::sample_log::{SampleLog, flip};
use crate::shell::{Run, Shell, run};

fn verify(dir: &Path) -> Run {
    run(&format!("log verify --output json {}", dir.display()))
}

fn verify_text(dir: &Path) -> Run {
    run(&format!("log verify {}", dir.display()))
}

/// Checks that `log verify` finds damage in exactly one place: at `position` in `file`. Returns that finding as JSON.
#[track_caller]
fn only_damage(sample: &SampleLog, file: &Path, position: u64) -> Value {
    let run = verify(&sample.dir);
    assert_eq!((run.code, run.stderr.as_str()), (1, ""));
    let [damage] = run.objects_of("damage").try_into().unwrap_or_else(|_| panic!("{}", run.stdout));
    assert_eq!((&damage["file"], &damage["position"]), (&json!(file), &json!(position)));
    damage
}

#[test]
fn an_intact_log_has_no_damage() {
    let sample = SampleLog::new();
    let run = verify(&sample.dir);
    assert_eq!((run.code, run.stderr.as_str()), (0, ""), "{}", run.stdout);
    let log = &run.objects_of("log")[0];
    assert_eq!(json!([log["frames"], log["batches"], log["records"]]), json!([12, 10, 28]));
    assert_eq!(json!([log["end_offset"], log["segments"]]), json!([28, sample.files("log").len()]));
    assert!(sample.files("log").len() > 2);

    let text = verify_text(&sample.data_dir).stdout;
    let expected = "sound   11111111-1111-1111-1111-111111111111/0: offsets 0 up to 28, ";
    assert!(text.starts_with(expected) && text.ends_with("\n1 log verified, no damage\n"), "{text}");
}

#[test]
fn a_flip_in_a_frame_header_or_a_batch_is_found_at_the_frame() {
    for within_frame in [9, 45, 100] {
        let sample = SampleLog::new();
        let file = &sample.files("log")[0];
        let place = 64 + sample.first_frames[0];
        flip(file, place + within_frame);
        let damage = only_damage(&sample, file, place);
        assert_eq!((&damage["raft_index"], &damage["offset"]), (&json!(1), &json!(0)));
        let text = verify_text(&sample.dir);
        let expected = format!("damage  {} at byte {place} (raft index 1, offset 0): frame", file.display());
        assert!(text.code == 1 && text.stdout.starts_with(&expected), "{text:?}");
        assert!(text.stdout.ends_with("\n1 log verified, 1 damaged\n"), "{}", text.stdout);
    }
}

#[test]
fn a_flip_is_found_at_the_segment_header_the_index_header_or_the_index_entry() {
    for (ending, number, at, place) in [
        ("log", 1, 20, 0),
        ("index", 0, 60, 0),
        ("index", 0, 135, 128),
        ("timeindex", 0, 146, 144),
        ("timeindex", 0, 2, 0),
    ] {
        let sample = SampleLog::new();
        let file = &sample.files(ending)[number];
        flip(file, at);
        only_damage(&sample, file, place);
    }
}

#[test]
fn a_truncated_segment_is_found_at_its_end() {
    let cut = |file: &Path, len: u64| OpenOptions::new().write(true).open(file).unwrap().set_len(len).unwrap();
    let sample = SampleLog::new();
    let (first, place) = (&sample.files("log")[0], 64 + sample.first_frames[0]);
    // Truncate the segment first in the middle of a frame, then at a frame boundary. Both must be reported as damage.
    cut(first, place + 10);
    only_damage(&sample, first, place);
    cut(first, place);
    assert_eq!(only_damage(&sample, first, place)["raft_index"], 1);

    let sample = SampleLog::new();
    let last = sample.files("log").pop().unwrap();
    cut(&last, 64);
    let damage = only_damage(&sample, &last, 64);
    assert!(damage["reason"].as_str().unwrap().contains("entry 11 was durable"), "{damage}");
}

#[test]
fn a_missing_segment_is_found_at_the_end_of_the_previous_one() {
    let sample = SampleLog::new();
    let files = sample.files("log");
    for ending in ["log", "index", "timeindex"] {
        fs::remove_file(files[1].with_extension(ending)).unwrap();
    }
    only_damage(&sample, &files[0], fs::metadata(&files[0]).unwrap().len());
}

#[test]
fn a_segment_of_another_partition_is_found() {
    let mut sample = SampleLog::new();
    let other = sample.add_partition(1);
    let file = sample.files("log")[0].clone();
    fs::copy(other.join(file.file_name().unwrap()), &file).unwrap();
    assert_eq!(only_damage(&sample, &file, 0)["reason"], "the segment header belongs to another segment");
}

/// Regression: the command failed if a running broker deleted a topic meanwhile.
#[test]
fn a_log_that_is_deleted_during_the_verification_is_no_error() {
    let sample = SampleLog::new();
    // Their notes fill the pipe, so the command cannot reach the last one before the test reads on.
    let dirs: Vec<_> = (1..4000).map(|partition| sample.dir.with_file_name(partition.to_string())).collect();
    dirs.iter().for_each(|dir| fs::create_dir(dir).unwrap());
    let mut command = Shell::with("").spawn(&format!("log verify {}", sample.data_dir.display()));
    let mut output = command.0.stdout.take().unwrap();
    output.read_exact(&mut [0]).unwrap();
    fs::remove_dir(dirs.last().unwrap()).unwrap();

    let rest = std::io::read_to_string(output).unwrap();
    assert!(command.0.wait().unwrap().success() && rest.contains("3999: deleted meanwhile"));
}

#[test]
fn all_logs_of_a_data_directory_are_verified() {
    let mut sample = SampleLog::new();
    let other = sample.add_partition(10);
    fs::create_dir(sample.dir.with_file_name("11")).unwrap();
    let run = verify(&sample.data_dir);
    assert_eq!(run.code, 0, "{}", run.stdout);
    let logs: Vec<_> = run.objects_of("log").iter().map(|log| log["partition"].clone()).collect();
    assert_eq!(logs, [json!(0), json!(10)]);
    assert_eq!(run.objects_of("note")[0]["reason"], "no log yet");
    verify(&sample.dir.with_file_name("11")).is_refused("neither a segment nor a checkpoint");

    flip(&other.join("00000000000000000000-0.log"), 80);
    let run = verify(&sample.data_dir);
    let summary = &run.objects_of("summary")[0];
    assert_eq!((run.code, json!([summary["logs"], summary["damaged_logs"]])), (1, json!([3, 1])));
    assert_eq!(verify(&sample.dir).code, 0);
}

#[test]
fn the_output_says_if_the_data_directory_is_in_use() {
    let sample = SampleLog::new();
    let is_in_use = |run: &Run| run.objects_of("summary")[0]["in_use"].clone();
    let held = DataDir::open(&RealEnvironment::new(), &sample.data_dir).unwrap();
    let run = verify(&sample.dir);
    assert_eq!((run.code, is_in_use(&run)), (0, json!(true)));
    let text = verify_text(&sample.data_dir).stdout;
    assert!(text.contains("in use by another process"), "{text}");
    drop(held);
    assert_eq!(is_in_use(&verify(&sample.dir)), json!(false));
}

#[test]
fn a_directory_without_logs_is_rejected_with_a_hint() {
    verify(tempfile::tempdir().unwrap().path()).is_refused("there is no log; give a data directory");
}

#[test]
fn the_exit_code_reports_damage_even_if_the_output_is_closed() {
    let sample = SampleLog::new();
    flip(&sample.files("log")[0], 80);
    let mut verifying = Shell::default().spawn(&format!("log verify {}", sample.dir.display()));
    drop(verifying.lines());
    assert_eq!((verifying.errors().as_str(), verifying.wait()), ("", 1));
}

#[test]
fn verify_changes_no_file() {
    let sample = SampleLog::new();
    let contents = || {
        let mut paths: Vec<PathBuf> = fs::read_dir(&sample.dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths.into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect::<Vec<_>>()
    };
    let before = contents();
    verify(&sample.data_dir);
    flip(&sample.files("index")[0], 60);
    verify(&sample.data_dir);
    flip(&sample.files("index")[0], 60);
    assert!(contents() == before);
}
