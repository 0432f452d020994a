//! A TLS configuration that follows its files.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use tokio_rustls::rustls::ClientConfig;

use super::{TlsConfigError, client_config};

/// The CA certificates, the client certificate and its key.
type Paths = [Option<PathBuf>; 3];
/// The modification time and size of each.
type Stamps = [Option<(SystemTime, u64)>; 3];

pub(super) struct TlsFiles {
    paths: Paths,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    stamps: Stamps,
    config: Arc<ClientConfig>,
    version: u64,
}

impl TlsFiles {
    pub fn open(paths: Paths) -> Result<Self, TlsConfigError> {
        let loaded = Loaded { stamps: stamps(&paths), config: load(&paths)?, version: 0 };
        // The program may change its directory later.
        let paths = paths.map(|path| path.map(|path| std::path::absolute(&path).unwrap_or(path)));
        Ok(Self { paths, loaded: Mutex::new(loaded) })
    }

    /// Returns the last valid configuration and its version. Files may be half replaced.
    pub fn current(&self) -> (Arc<ClientConfig>, u64) {
        let stamps = stamps(&self.paths);
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.stamps != stamps
            && let Ok(config) = load(&self.paths)
        {
            *loaded = Loaded { stamps, config, version: loaded.version + 1 };
        }
        (loaded.config.clone(), loaded.version)
    }
}

fn stamps(paths: &Paths) -> Stamps {
    paths.each_ref().map(|path| {
        let metadata = fs::metadata(path.as_ref()?).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    })
}

fn load(paths: &Paths) -> Result<Arc<ClientConfig>, TlsConfigError> {
    let read = |path: &PathBuf| {
        let unreadable = |error| format!("{} cannot be read: {error}", path.display());
        fs::read(path).map_err(unreadable).map_err(TlsConfigError::Other)
    };
    let [ca, certificate, key] = paths.each_ref().map(|path| path.as_ref().map(read).transpose());
    client_config(ca?.as_deref(), certificate?.as_deref().zip(key?.as_deref()))
}
