//! The input of the demo: lines of text files.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use bytes::Bytes;
use tidelog_command::error::CommandError;
use tidelog_command::terminal::note;

use super::traffic::TextFile;

/// If the current directory has less text than this, the demo also reads the crate sources that Cargo has downloaded.
const ENOUGH_BYTES: u64 = 16 * 1024 * 1024;

/// Files above this size are skipped, because they are rarely text.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The maximum line length. A file with a longer line is skipped, because the line might not fit in a batch.
const LINE_BYTES_MAX: usize = 512 * 1024;

/// Directories of generated files, which are skipped.
const PASSED_OVER: [&str; 3] = ["target", "node_modules", "__pycache__"];

/// The size of the generated text.
const GENERATED_FILES: u64 = 24;
const GENERATED_LINES: u64 = 4000;

/// The lines to produce.
pub(super) struct Input {
    pub(super) files: Vec<TextFile>,
    /// The total size of all lines.
    pub(super) bytes: u64,
    pub(super) lines: u64,
}

/// Reads text files below `paths`, in the order of their names, until `bytes_max` is reached.
///
/// # Errors
/// A path cannot be read, or there is no text.
pub(super) fn read(paths: &[PathBuf], bytes_max: u64) -> Result<Input, CommandError> {
    let mut input = Input { files: Vec::new(), bytes: 0, lines: 0 };
    if paths.is_empty() {
        input.take(Path::new("."), bytes_max)?;
        if let Some(crates) = crate_sources().filter(|_| input.bytes < ENOUGH_BYTES.min(bytes_max)) {
            input.take(&crates, bytes_max)?;
        }
        if input.lines == 0 {
            note("the demo generates a web server's log, because it has found no files to read");
            input.generate(bytes_max);
        }
    }
    paths.iter().try_for_each(|path| input.take(path, bytes_max))?;
    if input.lines == 0 {
        return Err(CommandError::NoText);
    }
    Ok(input)
}

/// Returns the directory where Cargo keeps downloaded crate sources, if it exists.
fn crate_sources() -> Option<PathBuf> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| env::var_os("HOME").map(|home| Path::new(&home).join(".cargo")))?;
    Some(home.join("registry").join("src")).filter(|sources| sources.is_dir())
}

impl Input {
    fn take(&mut self, path: &Path, bytes_max: u64) -> Result<(), CommandError> {
        let io_error = CommandError::at(path);
        let metadata = fs::metadata(path).map_err(&io_error)?;
        if metadata.is_dir() {
            let entries = fs::read_dir(path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
            let mut entries = entries.map_err(&io_error)?;
            entries.sort_unstable_by_key(fs::DirEntry::file_name);
            for entry in entries {
                let name = entry.file_name();
                let name = name.to_string_lossy();
                // A symbolic link may lead into a loop.
                let is_link = entry.file_type().map_err(&io_error)?.is_symlink();
                if is_link || name.starts_with('.') || PASSED_OVER.contains(&name.as_ref()) {
                    continue;
                }
                if self.bytes >= bytes_max {
                    break;
                }
                self.take(&entry.path(), bytes_max)?;
            }
            return Ok(());
        }
        if metadata.is_file() && metadata.len() <= FILE_BYTES_MAX.min(bytes_max - self.bytes.min(bytes_max)) {
            let text = Bytes::from(fs::read(path).map_err(&io_error)?);
            self.add(path, text);
        }
        Ok(())
    }

    /// Adds generated files, up to `bytes_max`.
    fn generate(&mut self, bytes_max: u64) {
        for server in 1..=GENERATED_FILES {
            let mut text = String::new();
            for number in 0..GENERATED_LINES {
                let mixed = (server * GENERATED_LINES + number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
                let (order, ms) = (mixed % 100_000, mixed % 251);
                let line = format!("request {number} GET /orders/{order} 200 {ms} ms\n");
                if self.bytes + (text.len() + line.len()) as u64 > bytes_max {
                    break;
                }
                text += &line;
            }
            self.add(Path::new(&format!("web-{server}.log")), text.into());
        }
    }

    /// Adds a file if it is text.
    fn add(&mut self, path: &Path, text: Bytes) {
        let is_text = std::str::from_utf8(&text).is_ok() && !text.contains(&0);
        let file = TextFile { key: path.display().to_string(), text };
        if is_text && let (lines @ 1.., bytes, ..=LINE_BYTES_MAX) = file.line_sizes() {
            self.lines += lines;
            self.bytes += bytes;
            self.files.push(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_text_files_is_read_and_other_files_are_skipped() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, content: &[u8]| fs::write(dir.path().join(name), content).expect("it is written");
        write("b.txt", b"three\nfour");
        write("a.txt", b"one\n\ntwo\n");
        write("binary", b"one\0two\n");
        write(".hidden", b"hidden\n");
        write("empty", b"");
        fs::create_dir(dir.path().join("target")).expect("a directory");
        fs::write(dir.path().join("target/built.txt"), "built\n").expect("it is written");
        let input = read(&[dir.path().to_owned()], 1000).expect("there is text");
        let lines: Vec<Bytes> = input.files.iter().flat_map(TextFile::lines).collect();
        assert_eq!(lines, ["one", "two", "three", "four"]);
        assert_eq!((input.lines, input.bytes), (4, 15));
        assert!(matches!(read(&[dir.path().join("empty")], 1000), Err(CommandError::NoText)));
    }

    #[test]
    fn generated_text_has_several_keys_and_respects_the_limit() {
        let mut input = Input { files: Vec::new(), bytes: 0, lines: 0 };
        input.generate(400_000);
        assert!(input.files.len() > 2 && (399_000..=400_000).contains(&input.bytes), "{}", input.bytes);
    }
}
