//! Opens, decompresses and decodes the input of an import.
//!
//! The input is read at least twice, first to validate every line and then to store them. Input
//! from a pipe is therefore spooled to a temporary file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;

use super::unsupported;
use crate::failure::Failure;

const BUFFER_BYTES: usize = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextEncoding {
    /// Text in this encoding. Invalid sequences are rejected.
    Encoded(&'static Encoding),
    /// Keys and values are arbitrary bytes.
    Bytes,
}

pub struct Input {
    file: Arc<File>,
    is_gzip: bool,
    text_encoding: TextEncoding,
}

impl Input {
    /// Opens a file, and detects its compression and encoding. A pipe is read to its end. Fails if
    /// the format is unsupported.
    pub fn open(path: &Path, text_encoding: Option<TextEncoding>) -> Result<Self, Failure> {
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?.is_file(), file)));
        let (is_file, file) = opened.map_err(|error| unreadable(path, &error))?;
        let file = Arc::new(if is_file { file } else { spool(file, path, &std::env::temp_dir())? });
        let mut input = Self { file, is_gzip: false, text_encoding: TextEncoding::Bytes };
        input.is_gzip = input.start().starts_with(b"\x1f\x8b");
        let start = input.start();
        if unsupported::has_signature(&start) {
            return Err(unsupported::refusal(path));
        }
        let marked = Encoding::for_bom(&start).map_or(UTF_8, |(encoding, _)| encoding);
        input.text_encoding = text_encoding.unwrap_or(TextEncoding::Encoded(marked));
        Ok(input)
    }

    pub fn text_encoding(&self) -> TextEncoding {
        self.text_encoding
    }

    /// Describes the compression and encoding, as in `gzip, UTF-16LE, `. Empty for plain UTF-8.
    pub fn describe(&self) -> String {
        let gzip = if self.is_gzip { "gzip, " } else { "" };
        match self.text_encoding {
            TextEncoding::Encoded(encoding) if encoding == UTF_8 => gzip.to_owned(),
            TextEncoding::Encoded(encoding) => format!("{gzip}{}, ", encoding.name()),
            TextEncoding::Bytes => format!("{gzip}bytes, "),
        }
    }

    /// Returns a new reader that yields UTF-8 or raw bytes, starting after any byte order mark.
    /// UTF-8 passes unchecked, and invalid text in another encoding becomes U+FFFD.
    pub fn text(&self) -> Box<dyn BufRead> {
        let encoding = match self.text_encoding {
            TextEncoding::Encoded(encoding) if encoding != UTF_8 => Some(encoding),
            _ => None,
        };
        let mut decoder = DecodeReaderBytesBuilder::new();
        decoder.encoding(encoding).bom_sniffing(false).strip_bom(true);
        Box::new(BufReader::with_capacity(BUFFER_BYTES, decoder.build(self.raw())))
    }

    /// Returns the first bytes, as far as they can be read. Validation reports a read error.
    fn start(&self) -> Vec<u8> {
        let mut start = Vec::new();
        self.raw().take(unsupported::START_BYTES).read_to_end(&mut start).ok();
        start
    }

    fn raw(&self) -> Box<dyn Read> {
        let file = PositionedReader { file: self.file.clone(), offset: 0 };
        let file = BufReader::with_capacity(BUFFER_BYTES, file);
        match self.is_gzip {
            true => Box::new(MultiGzDecoder::new(file)),
            false => Box::new(file),
        }
    }
}

pub fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(
        format!("{} cannot be read: {error}", path.display()),
        "specify a readable file: kvasir import FILE; kvasir import --help lists the formats",
    )
}

/// Copies `pipe`, which was opened at `path`, to an unnamed file in `dir`.
fn spool(pipe: File, path: &Path, dir: &Path) -> Result<File, Failure> {
    let unwritable = |error: io::Error| {
        Failure::usage(
            format!("{} cannot be buffered in {}: {error}", path.display(), dir.display()),
            "set TMPDIR to a writable directory with room for the input, or import a regular file",
        )
    };
    let mut pipe = BufReader::with_capacity(BUFFER_BYTES, pipe);
    let mut file = tempfile::tempfile_in(dir).map_err(unwritable)?;
    loop {
        let bytes = match pipe.fill_buf() {
            Ok([]) => return Ok(file),
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(unreadable(path, &error)),
        };
        file.write_all(bytes).map_err(unwritable)?;
        let length = bytes.len();
        pipe.consume(length);
    }
}

/// Reads a shared file at its own offset, so that several readers do not interfere.
struct PositionedReader {
    file: Arc<File>,
    offset: u64,
}

impl Read for PositionedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
