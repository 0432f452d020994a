//! The text of an import: found, unpacked and decoded, and read from its beginning as often as needed.
//!
//! A file is read twice: once to check every line before anything is stored, once to store them. So what comes
//! by a pipe is kept in a temporary file first.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::bufread::MultiGzDecoder;

use crate::failure::Failure;

const BUFFER: usize = 256 * 1024;

/// How the bytes of a file stand for text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Letters {
    /// By this encoding; what is not of it is refused.
    Encoded(&'static Encoding),
    /// Keys and values are bytes of any kind.
    Bytes,
}

/// What to say instead of reading a file whose beginning is that of another kind.
const PACKED: [(&[u8], &str, &str); 5] = [
    (
        b"PK\x03\x04",
        "a ZIP archive or a spreadsheet (xlsx, ods)",
        "save the sheet as CSV, or unpack the archive",
    ),
    (b"\xd0\xcf\x11\xe0", "an old spreadsheet (xls)", "save the sheet as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "unpack it: zstd -dc FILE | kvasir import -"),
    (b"\xfd7zXZ\0", "compressed with xz", "unpack it: xz -dc FILE | kvasir import -"),
    (b"BZh", "compressed with bzip2", "unpack it: bzip2 -dc FILE | kvasir import -"),
];

/// A file that was found readable.
pub struct Input {
    file: Arc<File>,
    packed: bool,
    letters: Letters,
    /// Bytes of the mark at the beginning of the text.
    mark: u64,
}

impl Input {
    /// Looks at a file. A pipe is read to its end.
    ///
    /// # Errors
    /// It cannot be read, or is no text.
    pub fn open(path: &Path, letters: Option<Letters>) -> Result<Self, Failure> {
        let file = File::open(path).and_then(|file| {
            let is_file = file.metadata()?.is_file();
            if is_file { Ok(file) } else { kept(file) }
        });
        let file = Arc::new(file.map_err(|error| unreadable(path, &error))?);
        let mut input = Self { file, packed: false, letters: Letters::Encoded(UTF_8), mark: 0 };
        let start = |input: &Self| {
            let mut start = [0; 8];
            let mut reader = input.raw();
            let mut read = 0;
            while read < start.len() {
                match reader.read(&mut start[read..]) {
                    Ok(0) => break,
                    Ok(more) => read += more,
                    Err(error) => return Err(unreadable(path, &error)),
                }
            }
            Ok(start[..read].to_vec())
        };
        input.packed = start(&input)?.starts_with(b"\x1f\x8b");
        let start = start(&input)?;
        for (first, what, next) in PACKED {
            if start.starts_with(first) && letters != Some(Letters::Bytes) {
                return Err(Failure::error(format!("{} is {what}", path.display()), next));
            }
        }
        let marked = Encoding::for_bom(&start);
        input.mark = marked.map_or(0, |(_, length)| length as u64);
        input.letters = match (marked, letters) {
            (Some((encoding, _)), None) => Letters::Encoded(encoding),
            (_, Some(named)) => named,
            (None, None) => unmarked(&start).map_or(Ok(Letters::Encoded(UTF_8)), |encoding| {
                let (file, name) = (path.display(), encoding.name());
                Err(Failure::error(
                    format!("{file} looks like {name} but has no byte order mark"),
                    format!("add --encoding {name}"),
                ))
            })?,
        };
        Ok(input)
    }

    /// How its bytes stand for text.
    pub fn letters(&self) -> Letters {
        self.letters
    }

    /// What its reader should know of it beside its form, in words.
    pub fn kind(&self) -> String {
        let packed = if self.packed { "gzip, " } else { "" };
        match self.letters {
            Letters::Encoded(encoding) if encoding == UTF_8 => packed.to_owned(),
            Letters::Encoded(encoding) => format!("{packed}{}, ", encoding.name()),
            Letters::Bytes => format!("{packed}bytes, "),
        }
    }

    /// The text from its beginning, without its mark: UTF-8 or bytes.
    ///
    /// # Errors
    /// The mark cannot be read.
    pub fn text(&self) -> io::Result<Box<dyn BufRead>> {
        let mut raw = self.raw();
        io::copy(&mut (&mut raw).take(self.mark), &mut io::sink())?;
        Ok(match self.letters {
            Letters::Encoded(encoding) if encoding != UTF_8 => {
                let decoder = encoding.new_decoder_without_bom_handling();
                Box::new(BufReader::with_capacity(BUFFER, Decoded::new(raw, encoding, decoder)))
            }
            _ => raw,
        })
    }

    fn raw(&self) -> Box<dyn BufRead> {
        let file = At { file: self.file.clone(), place: 0 };
        let file = BufReader::with_capacity(BUFFER, file);
        match self.packed {
            true => Box::new(BufReader::with_capacity(BUFFER, MultiGzDecoder::new(file))),
            false => Box::new(file),
        }
    }
}

/// The encoding of two bytes a letter in which plain letters are written, if these are such.
fn unmarked(start: &[u8]) -> Option<&'static Encoding> {
    let zero =
        |from: usize| start.len() >= 4 && start.iter().skip(from).step_by(2).all(|b| *b == 0);
    match (zero(0), zero(1)) {
        (false, true) => Some(UTF_16LE),
        (true, false) => Some(UTF_16BE),
        _ => None,
    }
}

/// A file that cannot be read at all.
pub fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(
        format!("{} cannot be read: {error}", path.display()),
        "specify a readable file: kvasir import FILE; kvasir import --help lists the formats",
    )
}

/// What comes by a pipe, in a file that goes with this process.
fn kept(mut pipe: File) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    io::copy(&mut pipe, &mut file).map_err(|error| {
        let place = std::env::temp_dir();
        let why = format!(
            "it cannot be buffered in {} ({error}); set TMPDIR to another directory",
            place.display()
        );
        io::Error::other(why)
    })?;
    file.flush()?;
    file.seek(SeekFrom::Start(0))?;
    Ok(file)
}

/// A file with a place of its own: several readers do not disturb each other.
struct At {
    file: Arc<File>,
    place: u64,
}

impl Read for At {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.place)?;
        self.place += read as u64;
        Ok(read)
    }
}

/// Text in another encoding, as UTF-8.
struct Decoded {
    raw: Box<dyn BufRead>,
    encoding: &'static Encoding,
    decoder: Decoder,
    ended: bool,
}

impl Decoded {
    fn new(raw: Box<dyn BufRead>, encoding: &'static Encoding, decoder: Decoder) -> Self {
        Self { raw, encoding, decoder, ended: false }
    }
}

impl Read for Decoded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.ended {
            let bytes = self.raw.fill_buf()?;
            let last = bytes.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, buffer, last);
            self.raw.consume(read);
            match result {
                DecoderResult::Malformed(..) => {
                    let why = format!("it is not valid {}", self.encoding.name());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, why));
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
