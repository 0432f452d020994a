//! The admin token that `kvasir dev` uses when its nodes do not trust all loopback clients.

use std::io::Write;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::failure::Failure;

pub enum AdminToken {
    NotNeeded,
    /// The user's own `admin.token_file`.
    Given(PathBuf),
    /// Generated for this run, and removed on drop.
    Generated(NamedTempFile),
}

impl AdminToken {
    /// Returns the token that nodes with these settings need. If one is generated, its path is
    /// added to `settings`.
    pub fn for_settings(settings: &mut Vec<String>) -> Result<Self, Failure> {
        let relevant = |setting: &&String| {
            ["access.", "admin.token_file"].iter().any(|name| setting.trim().starts_with(name))
        };
        let relevant: Vec<_> = settings.iter().filter(relevant).cloned().collect();
        let config = kvasir_config::load(None, &relevant, std::iter::empty());
        let config = config.map_err(|error| {
            Failure::usage(error.to_string(), "`kvasir config example` shows every setting")
        })?;
        if config.access.file.is_none() && config.access.trust_loopback {
            return Ok(Self::NotNeeded);
        }
        if let Some(path) = config.admin.token_file {
            return Ok(Self::Given(path));
        }
        let file = NamedTempFile::with_prefix("kvasir-dev-token-")
            .and_then(|mut file| write!(file, "{:032x}", rand::random::<u128>()).map(|()| file));
        let file = file.map_err(|error| {
            Failure::error(
                format!("the admin token cannot be written: {error}"),
                "set TMPDIR to a writable directory",
            )
        })?;
        settings.push(format!("admin.token_file={}", file.path().display()));
        Ok(Self::Generated(file))
    }

    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::NotNeeded => None,
            Self::Given(path) => Some(path),
            Self::Generated(file) => Some(file.path()),
        }
    }
}
