//! The data files of a backup: lines of an export, packed by gzip, named with their checksum.

use std::io::{BufRead, BufReader, Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use super::destination::Place;
use super::manifest::{DataFile, sum};
use crate::export::line;
use crate::failure::Failure;
use crate::import::line::{Pair, object};
use crate::pages::Listed;

/// Bytes of lines after which a file ends. One is held in memory for each part that is worked on.
pub const FILE_BYTES: u64 = 32 << 20;

/// A file in the making.
pub struct Writer {
    packed: GzEncoder<Vec<u8>>,
    keys: u64,
    value_bytes: u64,
    line_bytes: u64,
}

impl Writer {
    /// An empty file.
    pub fn new() -> Self {
        let packed = GzEncoder::new(Vec::new(), Compression::fast());
        Self { packed, keys: 0, value_bytes: 0, line_bytes: 0 }
    }

    /// Adds keys.
    ///
    /// # Errors
    /// A node said something that cannot be read.
    pub fn add(&mut self, keys: &[Listed]) -> Result<(), Failure> {
        for listed in keys {
            let line = line::of(listed)?;
            self.packed.write_all(&line).map_err(|error| broken("compressed", &error))?;
            self.keys += 1;
            self.value_bytes += listed.bytes;
            self.line_bytes += line.len() as u64;
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    pub fn is_full(&self) -> bool {
        self.line_bytes >= FILE_BYTES
    }

    /// The bytes of the file, and what a manifest says of it.
    ///
    /// # Errors
    /// It cannot be packed.
    pub fn finish(self, name: String) -> Result<(Bytes, DataFile), Failure> {
        let bytes = self.packed.finish().map_err(|error| broken("compressed", &error))?;
        let (keys, value_bytes) = (self.keys, self.value_bytes);
        let sha256 = sum(&bytes);
        let file = DataFile { name, keys, value_bytes, bytes: bytes.len() as u64, sha256 };
        Ok((bytes.into(), file))
    }
}

fn broken(what: &str, error: &std::io::Error) -> Failure {
    Failure::error(format!("keys cannot be {what}: {error}"), "run the command again")
}

/// A file as it was written.
///
/// # Errors
/// It is not there, or not as it was written; the place cannot be read.
pub async fn fetch(place: &Place, file: &DataFile) -> Result<Bytes, Failure> {
    let next = "restore another backup; `kvasir backup verify` lists corrupted files";
    let Some(bytes) = place.get(&file.name).await? else {
        return Err(Failure::error(format!("{} is missing", file.name), next));
    };
    let (wanted, checked) = (file.sha256.clone(), bytes.clone());
    let same = tokio::task::spawn_blocking(move || sum(&checked) == wanted).await;
    match same.unwrap_or(false) {
        true => Ok(bytes),
        false => {
            let why = format!("{} is corrupted: its checksum does not match", file.name);
            Err(Failure::error(why, next))
        }
    }
}

/// The lines of a file.
pub struct Reader {
    lines: BufReader<GzDecoder<std::io::Cursor<Bytes>>>,
    name: String,
    line: Vec<u8>,
}

impl Reader {
    pub fn new(name: &str, bytes: Bytes) -> Self {
        let lines =
            BufReader::with_capacity(256 << 10, GzDecoder::new(std::io::Cursor::new(bytes)));
        Self { lines, name: name.to_owned(), line: Vec::new() }
    }

    /// The next key with all its values; none at the end.
    ///
    /// # Errors
    /// It cannot be understood.
    pub fn next(&mut self) -> Result<Option<Pair>, Failure> {
        self.line.clear();
        let read = self.lines.by_ref().read_until(b'\n', &mut self.line);
        let pair = match read {
            Ok(0) => return Ok(None),
            Ok(_) => object(&self.line),
            Err(error) => Err(error.to_string()),
        };
        pair.map(Some).map_err(|why| {
            let message = format!("{} contains an invalid line: {why}", self.name);
            Failure::error(message, "use the version of kvasir that wrote it, or a later one")
        })
    }
}
