//! Merges the file, the environment and `--set` arguments into one validated [`Config`].

use std::path::Path;

use serde_json::{Map, Value};

use super::Config;

const FILE_MAX_BYTES: u64 = 1 << 20;
/// Prefix of environment variables. Two underscores separate the section from the key.
const ENV_PREFIX: &str = "KVASIR_";
/// Sets `node.feature_level_max`. It has no section, so a version without that setting still starts.
pub const FEATURE_LEVEL_VARIABLE: &str = "KVASIR_FEATURE_LEVEL_MAX";
/// Sets `access.unauthenticated`, and has no section for the same reason.
pub const UNAUTHENTICATED_VARIABLE: &str = "KVASIR_UNAUTHENTICATED";
const ALIASES: [(&str, &str); 2] = [
    (FEATURE_LEVEL_VARIABLE, "node.feature_level_max"),
    (UNAUTHENTICATED_VARIABLE, "access.unauthenticated"),
];
/// Keeps the node with this `node.advertise` stopped. It names a host, because the pods of a
/// StatefulSet share their environment.
pub const STOPPED_HOST_VARIABLE: &str = "KVASIR_STOPPED_HOST";
/// Names the `KVCluster` of a node. A volume that last ran under another name is a copy.
pub const INSTALLATION_VARIABLE: &str = "KVASIR_INSTALLATION";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{path}: {reason}")]
    File { path: String, reason: String },
    /// The input does not parse: an unknown field, a wrong type or invalid YAML.
    #[error("{origin}: {reason}")]
    Syntax {
        /// The file, variable or argument that has the error.
        origin: String,
        /// Includes the line and column, if known.
        reason: String,
    },
    /// A field has a value that cannot work.
    #[error("{field}: {reason}")]
    Invalid {
        field: String,
        /// Describes the allowed values.
        reason: String,
    },
}

/// Reads the file, if one is given, then applies environment variables and `--set` arguments.
pub fn load(
    file: Option<&Path>,
    set_args: &[String],
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let text = match file {
        Some(path) => read(path)?,
        None => String::new(),
    };
    if let Some(path) = file.filter(|_| text.trim().is_empty()) {
        let reason = "the file is empty; `kvasir config example` prints one with every setting";
        return Err(ConfigError::File {
            path: path.display().to_string(),
            reason: reason.to_string(),
        });
    }
    let origin = file.map_or_else(|| "defaults".to_string(), |p| p.display().to_string());
    parse(&origin, &text, set_args, environment)
}

/// Like [`load`], but takes the file's text.
pub fn parse(
    origin: &str,
    text: &str,
    set_args: &[String],
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let syntax =
        |origin: &str, reason: String| ConfigError::Syntax { origin: origin.to_string(), reason };
    let mut value = Value::Object(Map::new());
    if !text.lines().all(|l| l.trim().is_empty() || l.trim_start().starts_with('#')) {
        // Deserialize into `Config` first. Untyped YAML would read `off` as a boolean and the rack
        // `1` as a number.
        let typed: Config = serde_yaml::from_str(text).map_err(|e| {
            syntax(origin, format!("{}{}", yaml_error(&e), no_break_space_hint(text)))
        })?;
        value = serde_json::to_value(typed).map_err(|e| syntax(origin, e.to_string()))?;
    }
    let mut overlays: Vec<(String, String, String)> = environment
        .filter_map(|(name, raw_value)| {
            if let Some((_, path)) = ALIASES.iter().find(|(alias, _)| *alias == name) {
                return (!raw_value.is_empty()).then(|| (name, (*path).to_owned(), raw_value));
            }
            let path = name.strip_prefix(ENV_PREFIX)?.to_lowercase();
            // Variables without a section belong to the CLI.
            let path = path.contains("__").then(|| path.replace("__", "."))?;
            Some((name, path, raw_value))
        })
        .collect();
    overlays.sort();
    for set in set_args {
        let (path, raw_value) = set
            .split_once('=')
            .ok_or_else(|| syntax("--set", format!("`{set}` must be section.key=value")))?;
        overlays.push((format!("--set {set}"), path.trim().to_string(), raw_value.to_string()));
    }
    for (origin, path, raw_value) in overlays {
        // Each override is checked separately, so that an error names the variable or argument.
        value = overlay(&value, &path, &raw_value).map_err(|reason| syntax(&origin, reason))?;
    }
    let config: Config =
        serde_json::from_value(value).map_err(|e| syntax(origin, e.to_string()))?;
    config.validate()?;
    Ok(config)
}

fn read(path: &Path) -> Result<String, ConfigError> {
    let file_error =
        |reason: String| ConfigError::File { path: path.display().to_string(), reason };
    let metadata = std::fs::metadata(path).map_err(|e| file_error(e.to_string()))?;
    if metadata.len() > FILE_MAX_BYTES {
        return Err(file_error(format!(
            "the file has {} bytes; the limit is 1 MiB",
            metadata.len()
        )));
    }
    std::fs::read_to_string(path).map_err(|e| file_error(e.to_string()))
}

/// Sets one field. The value is parsed as YAML, so that numbers, lists and strings all work. If the
/// field rejects the result, the value is tried as a string (a zone named `1`), then as a
/// comma-separated list of strings.
fn overlay(value: &Value, path: &str, raw_value: &str) -> Result<Value, String> {
    let usage = || format!("`{path}` must be section.key");
    let (section, key) = path.split_once('.').ok_or_else(usage)?;
    if section.is_empty() || key.is_empty() || key.contains('.') {
        return Err(usage());
    }
    let text = || Value::String(raw_value.to_string());
    let yaml = match raw_value {
        "" => text(),
        _ => serde_yaml::from_str(raw_value).unwrap_or_else(|_| text()),
    };
    let list = || raw_value.split(',').map(|part| Value::String(part.trim().to_string())).collect();
    let first = with_field(value, section, key, yaml)?;
    let reason = match serde_json::from_value::<Config>(first.clone()) {
        Ok(_) => return Ok(first),
        Err(error) => error.to_string(),
    };
    for other in [text(), Value::Array(list())] {
        let updated = with_field(value, section, key, other)?;
        if serde_json::from_value::<Config>(updated.clone()).is_ok() {
            return Ok(updated);
        }
    }
    Err(reason)
}

fn with_field(value: &Value, section: &str, key: &str, raw_value: Value) -> Result<Value, String> {
    let mut value = value.clone();
    let root = value.as_object_mut().ok_or("the configuration must be a map of sections")?;
    let section = root.entry(section).or_insert_with(|| Value::Object(Map::new()));
    let section = section.as_object_mut().ok_or("a section must be a map")?;
    section.insert(key.to_string(), raw_value);
    Ok(value)
}

/// Describes a YAML error on one line, without advice for programmers.
pub(crate) fn yaml_error(error: &serde_yaml::Error) -> String {
    error.without_snippet().render_with_formatter(&serde_yaml::UserMessageFormatter)
}

/// Returns a hint that locates the first no-break space, common in text copied from web pages.
fn no_break_space_hint(text: &str) -> String {
    let has_no_break_space =
        |line: &str| line.split('#').next().is_some_and(|code| code.contains('\u{a0}'));
    text.lines().position(has_no_break_space).map_or(String::new(), |index| {
        format!("; line {} has a no-break space (U+00A0): replace it with a space", index + 1)
    })
}
