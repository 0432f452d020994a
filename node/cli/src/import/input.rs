//! Opens, decompresses and decodes the input of an import.
//!
//! The input is read at least twice, first to validate every line and then to store them. Input
//! from a pipe is therefore spooled to a temporary file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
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
    bom_bytes: u64,
}

impl Input {
    /// Opens a file, and detects its compression and encoding. A pipe is read to its end. Fails if
    /// the format is unsupported, or looks like UTF-16 without a byte order mark.
    pub fn open(path: &Path, text_encoding: Option<TextEncoding>) -> Result<Self, Failure> {
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?.is_file(), file)));
        let (is_file, file) = opened.map_err(|error| unreadable(path, &error))?;
        let file = Arc::new(if is_file { file } else { spool(file, path, &std::env::temp_dir())? });
        let mut input = Self {
            file,
            is_gzip: false,
            text_encoding: TextEncoding::Encoded(UTF_8),
            bom_bytes: 0,
        };
        let start = |input: &Self| {
            let mut start = [0; unsupported::START_BYTES];
            let mut reader = input.raw();
            let mut read = 0;
            while read < start.len() {
                match reader.read(&mut start[read..]) {
                    Ok(0) => break,
                    Ok(more) => read += more,
                    // Validation reports an error further into the file.
                    Err(_) if read > 0 => break,
                    Err(error) => return Err(unreadable(path, &error)),
                }
            }
            Ok(start[..read].to_vec())
        };
        input.is_gzip = start(&input)?.starts_with(b"\x1f\x8b");
        let start = start(&input)?;
        if let Some((description, hint)) = unsupported::recognize(&start) {
            return Err(Failure::error(format!("{} is {description}", path.display()), hint));
        }
        let bom = Encoding::for_bom(&start);
        input.bom_bytes = bom.map_or(0, |(_, length)| length as u64);
        input.text_encoding = match (bom, text_encoding) {
            (Some((encoding, _)), None) => TextEncoding::Encoded(encoding),
            (_, Some(explicit)) => explicit,
            (None, None) => {
                guess_utf16(&start).map_or(Ok(TextEncoding::Encoded(UTF_8)), |encoding| {
                    let (file, name) = (path.display(), encoding.name());
                    Err(Failure::error(
                        format!("{file} looks like {name} but has no byte order mark"),
                        format!("add --encoding {name}"),
                    ))
                })?
            }
        };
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
    pub fn text(&self) -> io::Result<Box<dyn BufRead>> {
        let mut raw = self.raw();
        io::copy(&mut (&mut raw).take(self.bom_bytes), &mut io::sink())?;
        Ok(match self.text_encoding {
            TextEncoding::Encoded(encoding) if encoding != UTF_8 => {
                let decoder = encoding.new_decoder_without_bom_handling();
                Box::new(BufReader::with_capacity(
                    BUFFER_BYTES,
                    DecodingReader::new(raw, encoding, decoder),
                ))
            }
            _ => raw,
        })
    }

    fn raw(&self) -> Box<dyn BufRead> {
        let file = PositionedReader { file: self.file.clone(), offset: 0 };
        let file = BufReader::with_capacity(BUFFER_BYTES, file);
        match self.is_gzip {
            true => Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(file))),
            false => Box::new(file),
        }
    }
}

/// Detects UTF-16 without a byte order mark: in ASCII text, every other byte is zero.
fn guess_utf16(start: &[u8]) -> Option<&'static Encoding> {
    let zero = |from: usize| {
        start.len() >= 4 && start.iter().take(8).skip(from).step_by(2).all(|b| *b == 0)
    };
    match (zero(0), zero(1)) {
        (false, true) => Some(UTF_16LE),
        (true, false) => Some(UTF_16BE),
        _ => None,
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

/// Transcodes text in another encoding to UTF-8.
struct DecodingReader {
    raw: Box<dyn BufRead>,
    encoding: &'static Encoding,
    decoder: Decoder,
    ended: bool,
}

impl DecodingReader {
    fn new(raw: Box<dyn BufRead>, encoding: &'static Encoding, decoder: Decoder) -> Self {
        Self { raw, encoding, decoder, ended: false }
    }
}

impl Read for DecodingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.ended {
            let bytes = self.raw.fill_buf()?;
            let last = bytes.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, buffer, last);
            self.raw.consume(read);
            match result {
                DecoderResult::Malformed(..) => {
                    let message = format!("it is not valid {}", self.encoding.name());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, message));
                }
                DecoderResult::InputEmpty => self.ended = last,
                DecoderResult::OutputFull => {}
            }
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}
