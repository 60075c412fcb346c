//! Memory-mapped files: the only file of this project with `unsafe` code.
//!
//! The mapping is a raw pointer, not a slice, because the writer may still change much of the file. Slices are created
//! only over published ranges, whose bytes are written and no longer change.
//!
//! If another program truncates a mapped file, or the disk cannot read a page, an access raises SIGBUS. While a thread
//! verifies bytes, the signal handler replaces such a page by zeros, so that the checksum fails and only that segment
//! counts as damaged; see [`verifying`].
#![allow(unsafe_code, reason = "memory maps, SIGBUS, `mincore` and file leases need it; all of it is in this file")]

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering, compiler_fence};
use std::sync::{Arc, OnceLock};
use std::{mem, ptr, slice};

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};
use rustix::param::page_size;

use crate::mapping::Mapping;

/// Pages per `mincore` call: enough to check 512 KiB in one call, however the range is aligned.
const PAGES_ASKED: usize = 256;

/// The code of a SIGBUS for a page that cannot be read. On Apple silicon, every SIGBUS has the code of a misaligned
/// access.
const UNREADABLE_PAGE: libc::c_int =
    if cfg!(all(target_os = "macos", target_arch = "aarch64")) { libc::BUS_ADRALN } else { libc::BUS_ADRERR };

/// A read-only, shared mapping of a file's first bytes.
///
/// Invariant: memory is accessed only below `file_bytes`, so never past the mapping or the end of the file.
#[derive(Debug)]
pub(crate) struct MappedFile {
    map: MmapRaw,
    /// How many bytes of the mapping are known to lie within the file. The value never decreases, since no file is
    /// truncated while a reader has it mapped.
    file_bytes: AtomicU64,
    /// The mapped file, used to check how far it has grown. `None` if the file already covered the whole mapping when
    /// it was mapped.
    growing: Option<Arc<File>>,
}

impl MappedFile {
    /// Maps the first `len_bytes` of `file`, which may be shorter now and grow later.
    ///
    /// # Errors
    /// `InvalidInput` for a length beyond the address space, and I/O errors.
    pub(crate) fn new(file: &Arc<File>, len_bytes: u64) -> io::Result<Self> {
        let len = usize::try_from(len_bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        let file_bytes = file.metadata()?.len().min(len_bytes);
        BEFORE_SIGBUS_HANDLER.get_or_init(install_sigbus_handler);
        let map = MmapOptions::new().len(len).map_raw_read_only(&**file)?;
        let growing = (file_bytes < len_bytes).then(|| Arc::clone(file));
        Ok(Self { map, file_bytes: AtomicU64::new(file_bytes), growing })
    }

    /// Checks that `range` may be accessed, and returns its start and length.
    ///
    /// # Errors
    /// `InvalidInput` if `range` ends before it starts, `UnexpectedEof` if it exceeds the mapping or the file.
    fn locate(&self, range: &Range<u64>) -> io::Result<(usize, usize)> {
        let len = range.end.checked_sub(range.start).ok_or(io::ErrorKind::InvalidInput)?;
        if range.end > self.file_bytes.load(Ordering::Relaxed) && range.end > self.refresh_file_bytes()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // `start` and the length cannot exceed the length of the mapping, so both fit a `usize`.
        let start = usize::try_from(range.start).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        Ok((start, len))
    }

    /// Returns the memory address for `start`, a position that [`MappedFile::locate`] returned.
    fn address(&self, start: usize) -> *const u8 {
        self.map.as_ptr().wrapping_add(start)
    }

    /// Reads the file's current length, and updates how much of the mapping may be accessed.
    fn refresh_file_bytes(&self) -> io::Result<u64> {
        let Some(file) = &self.growing else { return Ok(self.len_bytes()) };
        let file_bytes = file.metadata()?.len().min(self.len_bytes());
        Ok(self.file_bytes.fetch_max(file_bytes, Ordering::Relaxed).max(file_bytes))
    }
}

impl Mapping for MappedFile {
    fn len_bytes(&self) -> u64 {
        self.map.len() as u64
    }

    fn bytes(self: Arc<Self>, range: Range<u64>) -> io::Result<Bytes> {
        let (start, len) = self.locate(&range)?;
        Ok(Bytes::from_owner(PublishedSlice { mapping: self, start, len }))
    }

    fn read_exact_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        let end = position_bytes.checked_add(buffer.len() as u64).ok_or(io::ErrorKind::UnexpectedEof)?;
        let (start, len) = self.locate(&(position_bytes..end))?;
        let source = self.address(start);
        // SAFETY: `locate` returned `len` mapped bytes below the end of the file. The file is never truncated while a
        // reader has it mapped, and the mapping outlives this call, so the reads hit real pages. `len` is the length of
        // `buffer`, which is exclusively borrowed and cannot overlap a read-only mapping. No reference to the source is
        // created, so a concurrent write through the page cache yields old or new bytes, not undefined behaviour.
        tolerating_sigbus((source.addr(), len), || unsafe {
            ptr::copy_nonoverlapping(source, buffer.as_mut_ptr(), len);
        });
        Ok(())
    }

    fn is_in_memory(&self, range: Range<u64>) -> bool {
        let Ok((start, len)) = self.locate(&range) else { return false };
        let page_bytes = page_size();
        let mut pages = [0; PAGES_ASKED];
        let mut at = start - start % page_bytes;
        let end = start + len;
        while at < end {
            let part = (end - at).min(PAGES_ASKED * page_bytes);
            // SAFETY: the range starts on a page boundary of the mapping, which outlives this call, and ends within it.
            // One byte is written to `pages` for each of its pages, at most `PAGES_ASKED`. The mapped bytes are not
            // accessed.
            let answer = unsafe { libc::mincore(self.address(at).cast_mut().cast(), part, pages.as_mut_ptr()) };
            let resident = &pages[..part.div_ceil(page_bytes)];
            if answer != 0 || resident.iter().any(|page| page & 1 == 0) {
                return false;
            }
            at += part;
        }
        true
    }
}

/// Runs `verify`, which must check every byte that it relies on against a checksum. A page of `bytes` that the kernel
/// cannot read is replaced by zeros until the file is mapped again, instead of ending the process.
///
/// Elsewhere SIGBUS stays fatal, because zeros in bytes that were verified earlier would pass for data.
#[inline]
pub(crate) fn verifying<T>(bytes: &[u8], verify: impl FnOnce() -> T) -> T {
    tolerating_sigbus((bytes.as_ptr().addr(), bytes.len()), verify)
}

thread_local! {
    /// The address and the length of the bytes that this thread is verifying. It is initialised by a constant and has
    /// no destructor, so a signal handler may read it.
    static VERIFIED: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// The action for SIGBUS that [`on_sigbus`] replaced, and the size of a page.
static BEFORE_SIGBUS_HANDLER: OnceLock<(libc::sigaction, usize)> = OnceLock::new();

#[inline]
fn tolerating_sigbus<T>(range: (usize, usize), read: impl FnOnce() -> T) -> T {
    /// Ends the tolerance, even if `read` panics.
    struct Reset;
    impl Drop for Reset {
        #[inline]
        fn drop(&mut self) {
            compiler_fence(Ordering::SeqCst);
            VERIFIED.set((0, 0));
        }
    }
    VERIFIED.set(range);
    // The fences keep the compiler from moving a read out of the span in which the handler sees the range.
    compiler_fence(Ordering::SeqCst);
    let _reset = Reset;
    read()
}

fn install_sigbus_handler() -> (libc::sigaction, usize) {
    // SAFETY: all zeros is a valid `sigaction`: the default action with an empty mask. Both pointers are valid during
    // the call, and the handler has the signature that `SA_SIGINFO` demands. If the call fails, nothing changes.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        let mut before: libc::sigaction = mem::zeroed();
        action.sa_sigaction = on_sigbus as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, &raw mut before);
        // Not `page_size`, which crashes under valgrind, where the instructions of reads are counted.
        (before, usize::try_from(libc::sysconf(libc::_SC_PAGESIZE)).unwrap_or(4096))
    }
}

/// Replaces an unreadable page that is being verified by zeros. After any other SIGBUS, restores the earlier action,
/// which ends the process when the access is repeated.
extern "C" fn on_sigbus(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    const FATAL: &str = "fatal: SIGBUS: a mapped file was truncated or is unreadable; check the data directory with \
                         tidelog log verify\n";
    let Some((before, page_bytes)) = BEFORE_SIGBUS_HANDLER.get() else { return };
    let (start, len) = VERIFIED.get();
    // SAFETY: the kernel passes a valid `info`, which has an address if its code is `UNREADABLE_PAGE`. The address lies
    // in bytes that this thread borrows and only reads, which raises SIGBUS only for a page of a file mapping, so the
    // page belongs to a live `MappedFile`. The new page is read-only like the old one, whose content is lost, and is
    // unmapped with the rest. All calls are plain system calls, which a signal handler may make.
    unsafe {
        let address = (*info).si_addr();
        if (*info).si_code == UNREADABLE_PAGE && address.addr().wrapping_sub(start) < len {
            let page = address.map_addr(|address| address - address % page_bytes);
            let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
            if libc::mmap(page, *page_bytes, libc::PROT_READ, flags, -1, 0) != libc::MAP_FAILED {
                return;
            }
        }
        libc::write(libc::STDERR_FILENO, FATAL.as_ptr().cast(), FATAL.len());
        libc::sigaction(libc::SIGBUS, before, ptr::null_mut());
    }
}

/// Writes a range of `file` to the disk with `msync`, which can write part of a file, but is not durable on every system.
/// `msync` needs a mapping, but no mapped page is accessed. If the range cannot be mapped, the whole file is synced.
pub(crate) fn write_out(file: &File, range: &Range<u64>) -> io::Result<()> {
    let len = range.end.checked_sub(range.start).and_then(|len| usize::try_from(len).ok());
    match len.ok_or(io::ErrorKind::InvalidInput)? {
        0 => Ok(()),
        len => match MmapOptions::new().offset(range.start).len(len).map_raw_read_only(file) {
            Ok(mapping) => mapping.flush_range(0, len),
            Err(_) => file.sync_data(),
        },
    }
}

/// The file leases of Linux.
#[cfg(all(target_os = "linux", not(tidelog_portable)))]
pub(crate) mod lease {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;

    /// Takes an exclusive lease on a file. Returns `false` if the file is also open or mapped elsewhere, in this or
    /// another process.
    ///
    /// While the lease is held, any attempt to open the file waits until the holder closes it or the kernel breaks the
    /// lease (after 45 s by default). The kernel grants a write lease only for a file without other users. On overlayfs,
    /// however, it does not count mappings as users.
    ///
    /// # Errors
    /// I/O errors, also if the file system does not support leases.
    pub(crate) fn take_alone(file: &File) -> io::Result<bool> {
        // This Linux `fcntl` command selects the signal that a lease holder receives when the file is opened. The
        // default signal, SIGIO, would kill this process.
        const F_SETSIG: libc::c_int = 10;
        control(file, F_SETSIG, libc::SIGURG)?;
        match control(file, libc::F_SETLEASE, libc::F_WRLCK) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Returns whether a lease from [`take_alone`] is still held and nothing waits to open the file.
    pub(crate) fn is_alone(file: &File) -> io::Result<bool> {
        Ok(control(file, libc::F_GETLEASE, 0)? == libc::F_WRLCK)
    }

    /// Runs `fcntl` with `F_SETSIG`, `F_SETLEASE` or `F_GETLEASE`. None of these commands takes a pointer.
    fn control(file: &File, command: libc::c_int, argument: libc::c_int) -> io::Result<libc::c_int> {
        // SAFETY: the descriptor is open while `file` is borrowed, and none of these commands accesses memory.
        let answer = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
        if answer == -1 { Err(io::Error::last_os_error()) } else { Ok(answer) }
    }
}

/// A range of the mapping that no longer changes. It backs the `Bytes` that [`Mapping::bytes`] returns.
struct PublishedSlice {
    /// Shared by all slices: the pages stay mapped while any slice exists.
    mapping: Arc<MappedFile>,
    start: usize,
    len: usize,
}

impl AsRef<[u8]> for PublishedSlice {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `start` and `len` come from `MappedFile::locate`, so the range is inside the mapping, which outlives
        // the borrow, and below the end of the file, which is never truncated while a reader has it mapped: no access
        // raises SIGBUS. The blocks are allocated before the bytes are published, and reading never needs a new block,
        // so a full disk cannot raise it either. Every byte is initialised (the kernel fills pages), and any value is a
        // valid `u8`, whose alignment is one. The bytes do not change while the slice exists: the file is never mapped
        // for writing, its single writer changes it through the same page cache and only above the published end, and
        // `Mapping::bytes` is called for published ranges only. The simulated environment panics if that rule is
        // broken.
        unsafe { slice::from_raw_parts(self.mapping.address(self.start), self.len) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::os::unix::fs::FileExt;

    use super::*;

    fn file_with(content: &[u8]) -> Arc<File> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(content, 0).unwrap();
        Arc::new(file)
    }

    #[test]
    fn slice_stays_valid_after_the_file_is_closed() {
        let file = file_with(b"published");
        let mapping = Arc::new(MappedFile::new(&file, 9).unwrap());
        let bytes = mapping.bytes(3..9).unwrap();
        drop(file);
        assert_eq!(bytes, b"lished"[..]);
    }

    #[test]
    fn mapping_past_the_end_follows_a_growing_file() {
        let file = file_with(b"12");
        let mapping = Arc::new(MappedFile::new(&file, 1 << 20).unwrap());
        let early = Arc::clone(&mapping).bytes(0..3).unwrap_err();
        assert_eq!(early.kind(), io::ErrorKind::UnexpectedEof);
        file.write_all_at(b"34", 2).unwrap();
        assert_eq!(Arc::clone(&mapping).bytes(0..4).unwrap(), b"1234"[..]);
        file.set_len(1 << 21).unwrap();
        let mut last = [1; 3];
        mapping.read_exact_at(&mut last, (1 << 20) - 3).unwrap();
        assert_eq!(last, [0; 3]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn written_pages_are_in_memory_and_holes_are_not() {
        let page_bytes = page_size() as u64;
        let file = file_with(&vec![1; 600 * page_size()]);
        let mapping = MappedFile::new(&file, 1000 * page_bytes).unwrap();
        assert!(mapping.is_in_memory(0..600 * page_bytes), "three calls");
        assert!(mapping.is_in_memory(page_bytes - 1..page_bytes + 1) && mapping.is_in_memory(7..7));
        assert!(!mapping.is_in_memory(0..600 * page_bytes + 1), "past the end of the file");
        file.set_len(700 * page_bytes).unwrap();
        assert!(!mapping.is_in_memory(599 * page_bytes..601 * page_bytes), "the hole was never accessed");
        assert!(mapping.is_in_memory(599 * page_bytes..600 * page_bytes));
    }

    #[test]
    fn ranges_outside_the_mapping_are_errors() {
        let mapping = Arc::new(MappedFile::new(&file_with(b"12345678"), 4).unwrap());
        assert_eq!(mapping.len_bytes(), 4);
        let kind_of = |range: Range<u64>| Arc::clone(&mapping).bytes(range).unwrap_err().kind();
        assert_eq!(kind_of(0..5), io::ErrorKind::UnexpectedEof);
        assert_eq!(kind_of(5..5), io::ErrorKind::UnexpectedEof);
        assert_eq!(kind_of(0..u64::MAX), io::ErrorKind::UnexpectedEof);
        #[expect(clippy::reversed_empty_ranges, reason = "an invalid argument")]
        let reversed = kind_of(3..2);
        assert_eq!(reversed, io::ErrorKind::InvalidInput);
        let overflowing = mapping.read_exact_at(&mut [0; 2], u64::MAX).unwrap_err();
        assert_eq!(overflowing.kind(), io::ErrorKind::UnexpectedEof);
        assert!(Arc::clone(&mapping).bytes(4..4).unwrap().is_empty());
    }

    #[test]
    fn empty_files_can_be_mapped() {
        let mapping = Arc::new(MappedFile::new(&file_with(b""), 0).unwrap());
        assert!(Arc::clone(&mapping).bytes(0..0).unwrap().is_empty());
        mapping.read_exact_at(&mut [], 0).unwrap();
        assert!(mapping.read_exact_at(&mut [0], 0).is_err());
    }
}
