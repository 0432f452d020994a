//! An append-only file on the real file system.
//!
//! An append that is synced immediately bypasses the page cache (`O_DIRECT`), because copying it
//! into the cache and finding it again costs more than the write itself. The device receives the
//! same data either way: entire pages, the last one padded with zeros and rewritten by the next
//! append. A direct write still needs the sync. If the file system rejects direct writes, the page
//! cache is used.
//!
//! `RWF_DSYNC` instead of a separate sync, or 512 B sectors instead of pages, saved only 1 to 3%.

use super::os;
use crate::disk::AppendFile;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Alignment of the offset, length and buffer address of a direct write. Writing a smaller sector
/// often forces the device to read first.
const PAGE_BYTES: usize = 4 << 10;
/// Larger appends go through the page cache. This bounds the buffer for direct writes.
const DIRECT_BYTES_MAX: usize = 256 << 10;

/// Zeros are written to the page cache one page at a time. Linux caches a larger write as one unit,
/// and then charges the process for the entire unit on each sync of a record within it.
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

pub(super) struct Appender {
    file: File,
    /// The append position.
    end: u64,
    /// The file's length, which exceeds `end` if zeros were filled in.
    length: u64,
    /// The bytes of the last, partial page before `end`.
    tail: Vec<u8>,
    buffer: Vec<u8>,
    is_direct: bool,
    /// True while no direct write has been rejected and `tail` is accurate.
    may_be_direct: bool,
    /// Whether the page cache holds unsynced appends. Appends then stay buffered, because a direct
    /// write would first wait for those pages, whereas a sync submits everything at once.
    is_dirty: bool,
}

/// Concatenates `parts` at a page-aligned address in `buffer`, and zero-pads the result to a length
/// of `bytes`, rounded up to a page.
fn aligned_pages<'a>(buffer: &'a mut Vec<u8>, parts: &[&[u8]], bytes: usize) -> &'a [u8] {
    let bytes = bytes.next_multiple_of(PAGE_BYTES);
    buffer.clear();
    buffer.reserve_exact(bytes + PAGE_BYTES);
    let address = buffer.as_ptr().addr();
    let start = address.next_multiple_of(PAGE_BYTES) - address;
    buffer.resize(start, 0);
    parts.iter().for_each(|part| buffer.extend_from_slice(part));
    buffer.resize(start + bytes, 0);
    &buffer[start..]
}

impl Appender {
    /// `file` must be empty and open for writing, with no other flags.
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            end: 0,
            length: 0,
            tail: Vec::new(),
            buffer: Vec::new(),
            is_direct: false,
            may_be_direct: true,
            is_dirty: false,
        }
    }

    fn set_direct(&mut self, direct: bool) -> io::Result<()> {
        if self.is_direct != direct {
            os::set_direct(&self.file, direct)?;
            self.is_direct = direct;
        }
        Ok(())
    }

    /// Writes `bytes` at the append position as entire pages, without advancing it.
    fn write_pages(&mut self, bytes: &[u8]) -> io::Result<()> {
        let at = self.end - self.tail.len() as u64;
        let padded =
            aligned_pages(&mut self.buffer, &[&self.tail, bytes], self.tail.len() + bytes.len());
        self.file.write_all_at(padded, at)?;
        self.length = self.length.max(at + padded.len() as u64);
        Ok(())
    }

    fn advance(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        self.length = self.length.max(self.end);
        let in_page = (self.end % PAGE_BYTES as u64) as usize;
        if in_page <= bytes.len() {
            self.tail.clear();
        }
        self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(in_page)..]);
    }

    /// Writes zeros from the page after the append position up to `to`, rounded up to a page.
    fn fill_direct(&mut self, to: u64) -> io::Result<()> {
        let page = PAGE_BYTES as u64;
        let mut at = (self.length / page * page).max(self.end.next_multiple_of(page));
        while at < to {
            let zeros = aligned_pages(
                &mut self.buffer,
                &[],
                (to - at).min(DIRECT_BYTES_MAX as u64) as usize,
            );
            self.file.write_all_at(zeros, at)?;
            at += zeros.len() as u64;
        }
        self.length = self.length.max(at);
        Ok(())
    }

    /// Attempts a direct write. Returns `false` if it and all later writes must use the page cache.
    fn try_direct(&mut self, write: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<bool> {
        self.may_be_direct = self.set_direct(true).is_ok()
            && match write(self) {
                // The file system requires a different alignment.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => false,
                written => written.map(|()| true)?,
            };
        if !self.may_be_direct {
            self.set_direct(false)?;
        }
        Ok(self.may_be_direct)
    }
}

impl AppendFile for Appender {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.is_dirty = true;
        if self.is_direct {
            self.set_direct(false)?;
            // Put the last page in the cache, or a partial write would read it from the device.
            self.write_pages(&[])?;
        }
        self.file.write_all_at(bytes, self.end)?;
        self.advance(bytes);
        Ok(())
    }

    fn append_before_sync(&mut self, bytes: &[u8]) -> io::Result<()> {
        let prefer_direct = !self.is_dirty && bytes.len() <= DIRECT_BYTES_MAX;
        if prefer_direct && self.may_be_direct && self.try_direct(|this| this.write_pages(bytes))? {
            self.advance(bytes);
            return Ok(());
        }
        self.append(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.is_dirty = false;
        self.file.sync_data()
    }

    fn cut(&mut self, length: u64) -> io::Result<()> {
        self.may_be_direct &= length == self.end;
        self.set_direct(false)?;
        self.file.set_len(length)?;
        (self.end, self.length, self.is_dirty) = (length, length, true);
        Ok(())
    }

    fn fill(&mut self, bytes: u64) -> io::Result<()> {
        let to = self.end + bytes;
        if self.is_direct && self.try_direct(|this| this.fill_direct(to))? {
            return Ok(());
        }
        let mut at = self.length;
        while at < to {
            let chunk_len = (PAGE_BYTES - at as usize % PAGE_BYTES).min((to - at) as usize);
            self.file.write_all_at(&ZEROS[..chunk_len], at)?;
            at += chunk_len as u64;
        }
        self.length = at;
        Ok(())
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        os::reserve(&self.file, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::real::supports_direct_io;
    use proptest::prelude::*;
    use tempfile::NamedTempFile;

    fn appender() -> (NamedTempFile, Appender) {
        let named = NamedTempFile::new().unwrap();
        let appender = Appender::new(named.reopen().unwrap());
        (named, appender)
    }

    fn has_direct_flag(appender: &Appender) -> bool {
        #[cfg(target_os = "linux")]
        assert_eq!(
            rustix::fs::fcntl_getfl(&appender.file).unwrap().contains(rustix::fs::OFlags::DIRECT),
            appender.is_direct
        );
        appender.is_direct
    }

    #[derive(Debug, Clone)]
    enum Step {
        Append(usize),
        AppendAndSync(usize),
        /// The sequence that the log uses.
        AppendFillAndSync(usize, u64),
        Sync,
        CutBack(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let bytes = || {
            prop_oneof![
                10 => 0..600usize,
                5 => 0..3 * PAGE_BYTES,
                5 => (1..5usize).prop_map(|quarters| quarters * PAGE_BYTES / 4),
                1 => DIRECT_BYTES_MAX - 1..DIRECT_BYTES_MAX + 2,
            ]
        };
        prop_oneof![
            4 => bytes().prop_map(Step::Append),
            12 => bytes().prop_map(Step::AppendAndSync),
            4 => (bytes(), 0..300_000u64).prop_map(|(bytes, zeros)| Step::AppendFillAndSync(bytes, zeros)),
            2 => Just(Step::Sync),
            1 => prop_oneof![Just(0), 0..5_000usize].prop_map(Step::CutBack),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 48,
            ..ProptestConfig::default()
        })]

        /// Reading the file pulls its pages into the cache, so it is checked after only some steps.
        #[test]
        fn appended_bytes_are_followed_by_zeros_in_every_mode(
            steps in prop::collection::vec((step(), prop::bool::weighted(0.3)), 1..24),
        ) {
            let ((named, mut file), mut model) = (appender(), Vec::new());
            for (number, (step, check_content)) in steps.iter().enumerate() {
                let mut more = |bytes: usize| {
                    let new: Vec<u8> = (0..bytes).map(|at| 1 + ((at + number) % 251) as u8).collect();
                    model.extend_from_slice(&new);
                    new
                };
                let mut zeros_min = 0;
                match *step {
                    Step::Append(bytes) => file.append(&more(bytes))?,
                    Step::AppendAndSync(bytes) => {
                        file.append_before_sync(&more(bytes))?;
                        file.sync()?;
                    }
                    Step::AppendFillAndSync(bytes, zeros) => {
                        file.append_before_sync(&more(bytes))?;
                        file.fill(zeros)?;
                        file.sync()?;
                        zeros_min = zeros as usize;
                    }
                    Step::Sync => file.sync()?,
                    Step::CutBack(bytes) => {
                        model.truncate(model.len().saturating_sub(bytes));
                        file.cut(model.len() as u64)?;
                        prop_assert_eq!(named.as_file().metadata()?.len(), model.len() as u64);
                    }
                }
                if *check_content || number + 1 == steps.len() {
                    let stored = std::fs::read(named.path())?;
                    prop_assert!(stored.starts_with(&model), "after step {}", number);
                    let trailing = &stored[model.len()..];
                    prop_assert!(trailing.len() >= zeros_min && trailing.iter().all(|byte| *byte == 0));
                }
            }
        }
    }

    #[test]
    fn direct_io_needs_small_synced_append_and_clean_cache() {
        let ((_named, mut file), supported) = (appender(), supports_direct_io());
        file.append_before_sync(b"one").unwrap();
        file.fill(10_000).unwrap();
        file.sync().unwrap();
        assert_eq!(has_direct_flag(&file), supported);
        file.append(b"two").unwrap();
        file.append_before_sync(b"three").unwrap();
        file.sync().unwrap();
        assert!(!has_direct_flag(&file));
        file.append_before_sync(b"four").unwrap();
        file.sync().unwrap();
        assert_eq!(has_direct_flag(&file), supported);
        file.append_before_sync(&vec![5; DIRECT_BYTES_MAX + 1]).unwrap();
        assert!(!has_direct_flag(&file));
    }

    #[test]
    fn direct_write_falls_back_only_on_einval() {
        let (named, mut file) = appender();
        file.append_before_sync(b"one").unwrap();
        file.sync().unwrap();
        if supports_direct_io() {
            let failed = file.try_direct(|_| Err(Errno::IO.into())).unwrap_err();
            assert_eq!(Errno::from_io_error(&failed), Some(Errno::IO));
        }
        assert!(!file.try_direct(|_| Err(Errno::INVAL.into())).unwrap());
        file.append_before_sync(b"two").unwrap();
        assert!(!has_direct_flag(&file));
        assert!(std::fs::read(named.path()).unwrap().starts_with(b"onetwo"));
    }
}
