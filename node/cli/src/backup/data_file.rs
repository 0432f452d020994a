//! The data files of a backup: gzipped export lines. The manifest records each file's checksum.

use std::io::{BufRead, BufReader, Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use super::destination::Destination;
use super::manifest::{DataFile, sha256_hex};
use crate::export::line;
use crate::failure::Failure;
use crate::import::line::{Pair, parse_object};
use crate::pages::ListedKey;

/// Uncompressed size at which a file is closed. Each part being read buffers one file in memory.
pub const FILE_BYTES: u64 = 32 << 20;

/// Builds a data file in memory.
pub struct DataFileWriter {
    encoder: GzEncoder<Vec<u8>>,
    keys: u64,
    value_bytes: u64,
    line_bytes: u64,
}

impl DataFileWriter {
    pub fn new() -> Self {
        let encoder = GzEncoder::new(Vec::new(), Compression::fast());
        Self { encoder, keys: 0, value_bytes: 0, line_bytes: 0 }
    }

    /// Appends a line for each key. Fails if a node returned invalid data.
    pub fn add(&mut self, keys: &[ListedKey]) -> Result<(), Failure> {
        for listed in keys {
            let line = line::encode(listed)?;
            self.encoder.write_all(&line).map_err(|error| io_failure("compressed", &error))?;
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

    /// Returns the compressed file and its manifest entry.
    pub fn finish(self, name: String) -> Result<(Bytes, DataFile), Failure> {
        let bytes = self.encoder.finish().map_err(|error| io_failure("compressed", &error))?;
        let (keys, value_bytes) = (self.keys, self.value_bytes);
        let sha256 = sha256_hex(&bytes);
        let file = DataFile { name, keys, value_bytes, bytes: bytes.len() as u64, sha256 };
        Ok((bytes.into(), file))
    }
}

fn io_failure(action: &str, error: &std::io::Error) -> Failure {
    Failure::error(format!("keys cannot be {action}: {error}"), "run the command again")
}

/// Reads a data file and verifies its checksum.
pub async fn fetch(destination: &Destination, file: &DataFile) -> Result<Bytes, Failure> {
    let hint = "restore another backup; `kvasir backup verify` lists corrupted files";
    let Some(bytes) = destination.get(&file.name).await? else {
        return Err(Failure::error(format!("{} is missing", file.name), hint));
    };
    let (expected, checked) = (file.sha256.clone(), bytes.clone());
    let is_intact = tokio::task::spawn_blocking(move || sha256_hex(&checked) == expected).await;
    match is_intact.unwrap_or(false) {
        true => Ok(bytes),
        false => {
            let message = format!("{} is corrupted: its checksum does not match", file.name);
            Err(Failure::error(message, hint))
        }
    }
}

pub struct DataFileReader {
    lines: BufReader<GzDecoder<std::io::Cursor<Bytes>>>,
    name: String,
    line: Vec<u8>,
}

impl DataFileReader {
    pub fn new(name: &str, bytes: Bytes) -> Self {
        let lines =
            BufReader::with_capacity(256 << 10, GzDecoder::new(std::io::Cursor::new(bytes)));
        Self { lines, name: name.to_owned(), line: Vec::new() }
    }

    /// Returns the next key with all its values, or `None` at the end of the file.
    pub fn next(&mut self) -> Result<Option<Pair>, Failure> {
        self.line.clear();
        let read = self.lines.by_ref().read_until(b'\n', &mut self.line);
        let pair = match read {
            Ok(0) => return Ok(None),
            Ok(_) => parse_object(&self.line),
            Err(error) => Err(error.to_string()),
        };
        pair.map(Some).map_err(|reason| {
            let message = format!("{} contains an invalid line: {reason}", self.name);
            Failure::error(message, "use the version of kvasir that wrote it, or a later one")
        })
    }
}
