//! The `--acks` file, which records the nodes that acknowledged each key.
//!
//! The file is flushed before each checkpoint, so it covers every key that a resumed import skips.
//! Keys that are sent again after a kill appear twice.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvasir_admin_api::text::text_or_base64;
use serde::Serialize;

use crate::failure::Failure;
use crate::state_file::PRIVATE_MODE;

#[derive(Debug, Clone)]
pub struct WriteAck {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The `X-Kvasir-Acks` response header, verbatim.
    pub acks_header: String,
}

#[derive(Serialize)]
struct Entry<'a> {
    line: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    acks: &'a str,
}

pub struct AcksFile {
    path: PathBuf,
    file: BufWriter<File>,
}

impl AcksFile {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let opened = OpenOptions::new().create(true).append(true).mode(PRIVATE_MODE).open(path);
        let file = opened.map_err(|error| unwritable(path, &error))?;
        Ok(Self { path: path.to_path_buf(), file: BufWriter::new(file) })
    }

    /// Records the acknowledgement of the key on the 1-based input line `number`.
    pub fn record(&mut self, number: u64, ack: &WriteAck) -> Result<(), Failure> {
        let ((bucket, bucket_b64), (key, key_b64)) =
            (text_or_base64(&ack.bucket), text_or_base64(&ack.key));
        let entry =
            Entry { line: number, bucket, bucket_b64, key, key_b64, acks: &ack.acks_header };
        serde_json::to_writer(&mut self.file, &entry)
            .map_err(std::io::Error::from)
            .and_then(|()| self.file.write_all(b"\n"))
            .map_err(|error| unwritable(&self.path, &error))
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        self.file.flush().map_err(|error| unwritable(&self.path, &error))
    }
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(
        format!("{} cannot be written: {error}", path.display()),
        "point --acks at a disk with free space, or omit it, then run the command again",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_file_appends_one_line_per_pair() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("acks");
        for (number, key) in [(1, &b"cat"[..]), (2, &b"\xff"[..])] {
            let mut file = AcksFile::open(&path).expect("opened");
            let key = Bytes::copy_from_slice(key);
            let ack = WriteAck { bucket: "b".into(), key, acks_header: "owners=n".into() };
            file.record(number, &ack).expect("noted");
            file.flush().expect("flushed");
        }
        assert_eq!(
            std::fs::read_to_string(&path).expect("a file"),
            "{\"line\":1,\"bucket\":\"b\",\"key\":\"cat\",\"acks\":\"owners=n\"}\n\
             {\"line\":2,\"bucket\":\"b\",\"key_b64\":\"/w==\",\"acks\":\"owners=n\"}\n"
        );
    }

    #[test]
    fn acks_file_error_names_the_unwritable_path() {
        let failure = AcksFile::open(Path::new("/proc/none/acks")).err().expect("refused");
        assert!(failure.message.starts_with("/proc/none/acks cannot be written"), "{failure:?}");
    }
}
