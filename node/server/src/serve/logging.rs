//! Log setup: human-readable lines on a terminal, JSON elsewhere. Values are never logged.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;

use crate::config::{LogConfig, LogFormat};

/// The log target that records changes and refusals, with the user behind each.
const AUDIT: &str = "kvasir::audit";

/// Sends the logs to standard error. Fails if the filter does not parse. Later calls do nothing.
pub fn start(config: &LogConfig) -> Result<(), String> {
    // The audit log is on at any log level, unless the filter configures it explicitly.
    let audit = if config.filter.contains(AUDIT) { "" } else { ",kvasir::audit=info" };
    let filter = EnvFilter::try_new(format!("{}{audit}", config.filter))
        .map_err(|e| format!("log.filter: {e}. try: info, or info,kvasir::peer=debug"))?;
    let json = match config.format {
        LogFormat::Json => true,
        LogFormat::Text => false,
        LogFormat::Auto => !std::io::stderr().is_terminal(),
    };
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // An error means that a subscriber is installed already.
    let _ = if json { builder.json().try_init() } else { builder.try_init() };
    Ok(())
}
