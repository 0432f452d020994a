//! Finds the files that are too old for a new backup to reuse.
//!
//! Lifecycle rules and Object Lock count from a file's upload, so a backup lasts only as long as
//! its oldest file. The age is measured twice: by the storage's clock, which those rules use, and by
//! the start time in the file's path, which survives a copy. Either can rule a file out, so one
//! wrong clock cannot make it look young.

use std::collections::BTreeSet;
use std::time::Duration;

use super::destination::Destination;
use super::manifest::{self, Chunk, DATA, Manifest, UNFINISHED};
use crate::failure::Failure;

/// The earliest times at which a reusable file was written.
pub struct AgeLimit {
    /// By the cluster time, as the start of a backup's name.
    name: String,
    /// By the storage's clock.
    stored_ms: Option<i64>,
}

impl AgeLimit {
    /// `new` must just have been saved in `unfinished/`, which shows the storage's time.
    pub async fn new(
        destination: &Destination,
        new: &Manifest,
        max_age: Duration,
    ) -> Result<Self, Failure> {
        let max_age_ms = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
        let path = manifest::path(UNFINISHED, &new.name());
        let saved = destination.list(UNFINISHED).await?.into_iter().find(|file| file.name == path);
        Ok(Self {
            name: manifest::name_timestamp(new.saved_ms.saturating_sub(max_age_ms)),
            stored_ms: saved.map(|file| file.stored_ms.saturating_sub_unsigned(max_age_ms)),
        })
    }

    /// Removes the parts with a file that is too old. Files of `new` itself, from before it was
    /// interrupted, are never too old: otherwise a slow backup might not end.
    pub async fn retain_young(
        &self,
        destination: &Destination,
        new: &Manifest,
        mut chunks: Vec<Chunk>,
    ) -> Result<Vec<Chunk>, Failure> {
        let reused = chunks.iter().flat_map(|chunk| &chunk.files).filter(|file| !new.wrote(file));
        let (mut old, mut writers) = (BTreeSet::new(), BTreeSet::new());
        for file in reused {
            match manifest::writer_of(&file.name).filter(|writer| *writer >= self.name.as_str()) {
                Some(writer) => writers.insert(format!("{DATA}/{writer}")),
                None => old.insert(file.name.clone()),
            };
        }
        for folder in writers {
            let files = destination.list(&folder).await?.into_iter();
            let expiring = files.filter(|file| Some(file.stored_ms) < self.stored_ms);
            old.extend(expiring.map(|file| file.name));
        }
        chunks.retain(|chunk| chunk.files.iter().all(|file| !old.contains(&file.name)));
        Ok(chunks)
    }
}
