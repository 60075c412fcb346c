//! Stores a jump of the time while the guarded clock doubts it, so that a restart does not end the wait.

use std::io;
use std::path::Path;

use tidelog_log::environment::{Environment, OpenMode};

use super::{Host, HostError};
use crate::clock::ClockReading;

/// A line of text in the data directory: the wall clock and the trusted time, in milliseconds.
const FILE: &str = "clock-jump";
const TEMPORARY_FILE: &str = "clock-jump.tmp";

/// A longer file is damaged.
const FILE_BYTES_MAX: usize = 64;

impl Host {
    /// Stores the jump that the clock doubts. If it doubts none, removes the stored one.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn store_clock_jump(&self) -> Result<(), HostError> {
        let reading = self.peers().clock().during_jump();
        self.in_dir(self.path().to_owned(), move |environment, dir| match reading {
            Some(reading) => write(environment, dir, reading),
            None => remove(environment, dir),
        })
        .await
    }
}

/// Returns the jump that the clock doubted when the broker stopped.
pub(super) fn read(environment: &dyn Environment, dir: &Path) -> io::Result<Option<ClockReading>> {
    // The temporary file is the newer one, and the only one if the broker was killed while its disk stalled.
    if let Some(reading) = read_file(environment, &dir.join(TEMPORARY_FILE))?.and_then(|bytes| parse(&bytes)) {
        return Ok(Some(reading));
    }
    let Some(bytes) = read_file(environment, &dir.join(FILE))? else { return Ok(None) };
    parse(&bytes).map(Some).ok_or_else(|| {
        let message = format!("the file {FILE} is damaged; check that the clock is correct, then delete the file");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

fn read_file(environment: &dyn Environment, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match environment.open_file(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let len = usize::try_from(file.len_bytes()?).unwrap_or(usize::MAX);
    let mut bytes = vec![0; len.min(FILE_BYTES_MAX)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

fn parse(bytes: &[u8]) -> Option<ClockReading> {
    let (wall, trusted) = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split_once(' ')?;
    Some(ClockReading { wall_ms: wall.parse().ok()?, trusted_ms: trusted.parse().ok()? })
}

fn write(environment: &dyn Environment, dir: &Path, reading: ClockReading) -> io::Result<()> {
    let temporary = dir.join(TEMPORARY_FILE);
    let file = environment.open_file(&temporary, OpenMode::CreateEmpty)?;
    file.write_all_at(format!("{} {}\n", reading.wall_ms, reading.trusted_ms).as_bytes(), 0)?;
    file.sync_data()?;
    environment.rename(&temporary, &dir.join(FILE))?;
    environment.sync_dir(dir)
}

fn remove(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
    for name in [FILE, TEMPORARY_FILE] {
        match environment.remove_file(&dir.join(name)) {
            Ok(()) => environment.sync_dir(dir)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tidelog_log::environment::simulated::SimulatedEnvironment;

    use super::*;

    #[test]
    fn torn_write_is_ignored_but_damage_is_not() -> io::Result<()> {
        let machine = SimulatedEnvironment::new(1);
        let dir = Path::new("/data");
        machine.create_dir_all(dir)?;
        write(&machine, dir, ClockReading { wall_ms: 50, trusted_ms: 10 })?;
        for (text, trusted_ms) in [("60 2", 10), ("60 20\n", 20)] {
            machine.open_file(&dir.join(TEMPORARY_FILE), OpenMode::CreateEmpty)?.write_all_at(text.as_bytes(), 0)?;
            assert_eq!(read(&machine, dir)?.map(|reading| reading.trusted_ms), Some(trusted_ms));
        }
        for name in [FILE, TEMPORARY_FILE] {
            machine.open_file(&dir.join(name), OpenMode::CreateEmpty)?.write_all_at(b"junk", 0)?;
        }
        assert!(read(&machine, dir).is_err_and(|error| error.to_string().contains("clock-jump is damaged")));
        remove(&machine, dir)?;
        assert!(read(&machine, dir)?.is_none());
        Ok(())
    }
}
