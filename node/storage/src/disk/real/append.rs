//! A file of the machine that grows.
//!
//! What a sync follows at once goes past the page cache (`O_DIRECT`): copying it there and finding it again costs more
//! than the write itself. The device gets what it would have got from the cache, whole pages, the last one filled up with
//! zeros and written again by the next append. A direct write is not durable by itself; the sync is as needed as ever.
//! Where the file system refuses direct writes, the cache is used.
//!
//! Using `RWF_DSYNC` instead of a separate sync, or 512 B sectors instead of pages, saved only 1 to 3% in
//! isolation, so neither is done.

use super::os;
use crate::disk::AppendFile;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Place, length and address of a direct write are multiples of it. A device with smaller sectors often has to read
/// before it can write one of them.
const PAGE_BYTES: usize = 4 << 10;
/// More than this goes through the cache. It bounds the memory that is kept for direct writes.
const DIRECT_BYTES_MAX: usize = 256 << 10;

/// What is filled in ahead through the cache, a page at a time. Linux caches a larger write as one unit, and charges the
/// process with all of that unit for each record that is later synced in it.
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

pub(super) struct Appender {
    file: File,
    /// Where the next append goes.
    end: u64,
    /// The file's length: beyond the end if zeros were filled in.
    length: u64,
    /// What stands before the end in its page.
    tail: Vec<u8>,
    /// Memory for [`pages`].
    room: Vec<u8>,
    /// The file has `O_DIRECT` now.
    is_direct: bool,
    /// No direct write was refused, and `tail` is right.
    may_be_direct: bool,
    /// The cache holds appends that are not synced. A direct write would wait for them first, where a sync sends all at once.
    is_dirty: bool,
}

/// `parts` one behind the other at the address of a page, then zeros: as many pages as hold `bytes`.
fn pages<'a>(room: &'a mut Vec<u8>, parts: &[&[u8]], bytes: usize) -> &'a [u8] {
    let bytes = bytes.next_multiple_of(PAGE_BYTES);
    room.clear();
    room.reserve_exact(bytes + PAGE_BYTES);
    let address = room.as_ptr().addr();
    let start = address.next_multiple_of(PAGE_BYTES) - address;
    room.resize(start, 0);
    parts.iter().for_each(|part| room.extend_from_slice(part));
    room.resize(start + bytes, 0);
    &room[start..]
}

impl Appender {
    /// `file` is empty, and open for writing without other flags.
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            end: 0,
            length: 0,
            tail: Vec::new(),
            room: Vec::new(),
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

    /// Writes `bytes` at the end as whole pages. The end stays where it is.
    fn write_pages(&mut self, bytes: &[u8]) -> io::Result<()> {
        let at = self.end - self.tail.len() as u64;
        let pages = pages(&mut self.room, &[&self.tail, bytes], self.tail.len() + bytes.len());
        self.file.write_all_at(pages, at)?;
        self.length = self.length.max(at + pages.len() as u64);
        Ok(())
    }

    /// Moves the end behind `bytes`, which were written there.
    fn advance(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        self.length = self.length.max(self.end);
        let in_page = (self.end % PAGE_BYTES as u64) as usize;
        if in_page <= bytes.len() {
            self.tail.clear();
        }
        self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(in_page)..]);
    }

    /// Writes zeros behind the page of the end, up to `to` or a little further.
    fn fill_directly(&mut self, to: u64) -> io::Result<()> {
        let page = PAGE_BYTES as u64;
        let mut at = (self.length / page * page).max(self.end.next_multiple_of(page));
        while at < to {
            let zeros = pages(&mut self.room, &[], (to - at).min(DIRECT_BYTES_MAX as u64) as usize);
            self.file.write_all_at(zeros, at)?;
            at += zeros.len() as u64;
        }
        self.length = self.length.max(at);
        Ok(())
    }

    /// Tries a direct write. `false`: it has to go through the cache, as all later ones.
    fn directly(&mut self, write: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<bool> {
        self.may_be_direct = self.set_direct(true).is_ok()
            && match write(self) {
                // The file system wants another alignment.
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
            // The cache lacks this page, and would read it from the device to change a part of it.
            self.write_pages(&[])?;
        }
        self.file.write_all_at(bytes, self.end)?;
        self.advance(bytes);
        Ok(())
    }

    fn append_before_sync(&mut self, bytes: &[u8]) -> io::Result<()> {
        let is_worth_it = !self.is_dirty && bytes.len() <= DIRECT_BYTES_MAX;
        if is_worth_it && self.may_be_direct && self.directly(|this| this.write_pages(bytes))? {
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
        if self.is_direct && self.directly(|this| this.fill_directly(to))? {
            return Ok(());
        }
        let mut at = self.length;
        while at < to {
            let part = (PAGE_BYTES - at as usize % PAGE_BYTES).min((to - at) as usize);
            self.file.write_all_at(&ZEROS[..part], at)?;
            at += part as u64;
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
    use crate::disk::real::takes_direct_writes;
    use proptest::prelude::*;
    use tempfile::NamedTempFile;

    fn appender() -> (NamedTempFile, Appender) {
        let named = NamedTempFile::new().unwrap();
        let appender = Appender::new(named.reopen().unwrap());
        (named, appender)
    }

    fn has_flag(appender: &Appender) -> bool {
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
        /// As the log does it.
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
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        /// A look at the file brings its pages into the cache, so only some steps are followed by one.
        #[test]
        fn the_file_holds_what_was_appended_and_then_zeros_whichever_way_it_went(
            steps in prop::collection::vec((step(), prop::bool::weighted(0.3)), 1..24),
        ) {
            let ((named, mut file), mut model) = (appender(), Vec::new());
            for (number, (step, look)) in steps.iter().enumerate() {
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
                if *look || number + 1 == steps.len() {
                    let stored = std::fs::read(named.path())?;
                    prop_assert!(stored.starts_with(&model), "after step {}", number);
                    let behind = &stored[model.len()..];
                    prop_assert!(behind.len() >= zeros_min && behind.iter().all(|byte| *byte == 0));
                }
            }
        }
    }

    #[test]
    fn only_what_is_synced_at_once_and_by_itself_goes_past_the_cache() {
        let ((_named, mut file), possible) = (appender(), takes_direct_writes());
        file.append_before_sync(b"one").unwrap();
        file.fill(10_000).unwrap();
        file.sync().unwrap();
        assert_eq!(has_flag(&file), possible);
        file.append(b"two").unwrap();
        file.append_before_sync(b"three").unwrap();
        file.sync().unwrap();
        assert!(!has_flag(&file));
        file.append_before_sync(b"four").unwrap();
        file.sync().unwrap();
        assert_eq!(has_flag(&file), possible);
        file.append_before_sync(&vec![5; DIRECT_BYTES_MAX + 1]).unwrap();
        assert!(!has_flag(&file));
    }

    #[test]
    fn a_direct_write_that_is_refused_goes_through_the_cache_and_one_that_fails_is_an_error() {
        let (named, mut file) = appender();
        file.append_before_sync(b"one").unwrap();
        file.sync().unwrap();
        if takes_direct_writes() {
            let failed = file.directly(|_| Err(Errno::IO.into())).unwrap_err();
            assert_eq!(Errno::from_io_error(&failed), Some(Errno::IO));
        }
        assert!(!file.directly(|_| Err(Errno::INVAL.into())).unwrap());
        file.append_before_sync(b"two").unwrap();
        assert!(!has_flag(&file));
        assert!(std::fs::read(named.path()).unwrap().starts_with(b"onetwo"));
    }
}
