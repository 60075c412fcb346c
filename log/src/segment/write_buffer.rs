//! The buffer between frames and the file: it combines many small pieces into one aligned write.

use std::io;

use crate::environment::StorageFile;

/// The buffer is written to the file once it holds this many bytes. It may exceed this size by less than a page, to
/// reach a page boundary.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// Size of a memory page. On common processors, a copy is many times slower if its source and destination addresses
/// differ by slightly more than a multiple of this size. That also applies to copies in the kernel.
pub(crate) const PAGE_BYTES: usize = 4096;

/// A memory copy is slow if the distance between source and destination is just above a multiple of `PAGE_BYTES`. It
/// runs at full speed once the distance is at least this many bytes above that multiple.
const DISTANCE_BYTES_MIN: usize = 64;

/// Consecutive whole pages bypass the buffer only if they total at least this many bytes. For less, the extra system
/// call would cost more than the copy into the buffer.
const DIRECT_BYTES_MIN: usize = 64 * 1024;

/// A write buffer that combines byte slices (pieces) into larger writes. Each byte has the same offset within its page
/// in the buffer as in the file, which makes the kernel's copy into the page cache fastest. The whole pages of a large
/// piece bypass the buffer; only its partial pages at both ends are buffered.
#[derive(Debug)]
pub(crate) struct WriteBuffer {
    buffer: Vec<u8>,
}

impl WriteBuffer {
    /// Creates an empty buffer. It allocates no memory until the first write, because most partitions are idle.
    pub(crate) fn new() -> Self {
        Self { buffer: Vec::new() }
    }

    /// Writes the pieces one after another from `position_bytes` on. Returns the position after them.
    ///
    /// # Errors
    /// A write failed. Any part may have been written.
    pub(crate) fn write<'a>(
        &mut self,
        file: &dyn StorageFile,
        position_bytes: u64,
        pieces: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<u64> {
        self.buffer.reserve((WRITE_BYTES_MAX + 2 * PAGE_BYTES).saturating_sub(self.buffer.len()));
        let mut position = position_bytes;
        let mut start = self.align(position);
        for mut piece in pieces {
            let (head, whole_pages) = direct_part(position + (self.buffer.len() - start) as u64, piece);
            if whole_pages > 0 {
                self.buffer.extend_from_slice(&piece[..head]);
                position = self.flush(file, position, start)?;
                file.write_all_at(&piece[head..head + whole_pages], position)?;
                position += whole_pages as u64;
                start = self.align(position);
                piece = &piece[head + whole_pages..];
            }

            while !piece.is_empty() {
                let room = WRITE_BYTES_MAX - (self.buffer.len() - start);
                let (now, rest) = piece.split_at(room.min(piece.len()));
                self.buffer.extend_from_slice(now);
                piece = rest;
                if now.len() == room {
                    position = self.flush(file, position, start)?;
                    start = self.align(position);
                }
            }
        }
        self.flush(file, position, start)
    }

    /// Leaves only padding in the buffer, so that the next byte has the same offset within its memory page as
    /// `position_bytes` has within its file page. Returns the length of the padding.
    fn align(&mut self, position_bytes: u64) -> usize {
        let within_page = usize::try_from(position_bytes % PAGE_BYTES as u64).unwrap_or(0);
        let to_page = self.buffer.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
        let start = (to_page + within_page) % PAGE_BYTES;
        // The padding is never written, so it may keep old bytes.
        self.buffer.resize(start, 0);
        start
    }

    fn flush(&mut self, file: &dyn StorageFile, position_bytes: u64, start: usize) -> io::Result<u64> {
        let staged = self.buffer.get(start..).unwrap_or(&[]);
        if !staged.is_empty() {
            file.write_all_at(staged, position_bytes)?;
        }
        Ok(position_bytes + staged.len() as u64)
    }
}

/// Finds the whole pages in `piece` that can bypass the buffer, and returns their start and length in bytes.
/// `position_bytes` is the position of the piece in the file. The length is 0 if there are too few pages, or if their
/// address would slow down the copy into the page cache.
fn direct_part(position_bytes: u64, piece: &[u8]) -> (usize, usize) {
    let within_page = usize::try_from(position_bytes % PAGE_BYTES as u64).unwrap_or(0);
    let head = (PAGE_BYTES - within_page) % PAGE_BYTES;
    let whole_pages = piece.len().saturating_sub(head) / PAGE_BYTES * PAGE_BYTES;
    let Some(pages) = piece.get(head..head + whole_pages).filter(|pages| pages.len() >= DIRECT_BYTES_MIN) else {
        return (0, 0);
    };
    // `pages` will start on a page boundary in the file. If its address is just below a page boundary in memory, the
    // kernel's copy would be slow, so the bytes go through the buffer instead.
    let distance = pages.as_ptr().align_offset(PAGE_BYTES);
    if distance > 0 && distance < DISTANCE_BYTES_MIN { (0, 0) } else { (head, whole_pages) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::environment::{Environment, OpenMode, RealEnvironment};

    #[test]
    fn pieces_of_every_size_are_written_without_gaps() {
        const LENS: [usize; 10] = [40, 70_000, 1, 0, 65_536, 40, 300_000, 4096, 131_071, 600_000];
        let dir = tempfile::tempdir().unwrap();
        let bytes: Vec<u8> = (0_u32..1_400_000).map(|number| (number % 251) as u8).collect();
        // Try both small and large differences between the alignment in memory and the alignment in the file.
        for (number, (skip, position_bytes)) in
            [(0, 0), (1, 0), (17, 64), (100, 4095), (16, 300_001)].iter().enumerate()
        {
            let file =
                RealEnvironment::new().open_file(&dir.path().join(number.to_string()), OpenMode::CreateNew).unwrap();
            let mut rest = &bytes[*skip..];
            let mut pieces = Vec::new();
            for len in LENS {
                let (piece, others) = rest.split_at(len);
                pieces.push(piece);
                rest = others;
            }
            let end_bytes = WriteBuffer::new().write(file.as_ref(), *position_bytes, pieces.into_iter()).unwrap();
            let written: usize = LENS.iter().sum();
            assert_eq!(end_bytes, position_bytes + written as u64);
            assert_eq!(file.len_bytes().unwrap(), end_bytes);
            let mut content = vec![0; written];
            file.read_exact_at(&mut content, *position_bytes).unwrap();
            assert!(content == bytes[*skip..*skip + written], "case {number}");
        }
    }

    #[test]
    fn large_pieces_are_written_without_a_copy_unless_misaligned() {
        let bytes = vec![0; 300_000];
        let to_page = bytes.as_ptr().align_offset(PAGE_BYTES);
        assert_eq!(direct_part(0, &bytes[to_page..][..DIRECT_BYTES_MIN]), (0, DIRECT_BYTES_MIN));
        assert_eq!(direct_part(0, &bytes[to_page..][..DIRECT_BYTES_MIN - 1]), (0, 0));
        assert_eq!(direct_part(4000, &bytes[to_page + 4000..][..200_000]), (96, 196_608));
        // Misaligned: the buffer starts one byte before a page boundary, but the file position is on a boundary.
        assert_eq!(direct_part(0, &bytes[to_page + PAGE_BYTES - 1..][..200_000]), (0, 0));
        assert_eq!(direct_part(0, &bytes[to_page + 1..][..200_000]), (0, 196_608));
    }
}
