//! `kvasir config`, and the arguments from which `kvasir serve` loads its configuration.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::failure::{Exit, Failure};
use super::output;
use kvasir_config::{self as config, Config, OpenPorts};

/// Configuration sources, in increasing precedence.
#[derive(Debug, Clone, Default, Args)]
pub struct Sources {
    /// YAML configuration file
    #[arg(long = "config", short = 'c', value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Override a setting from the file or environment; may be repeated
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    pub settings: Vec<String>,
}

/// Arguments of `kvasir serve`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir serve --single-node
  kvasir serve --config node.yaml
  kvasir serve --set node.data_dir=/var/lib/kvasir --set tls.dir=tls --set access.file=access.yaml
  KVASIR_STORAGE__CACHE_BYTES=1GiB kvasir serve -c node.yaml

Configuration sources, in increasing precedence: defaults, the file, KVASIR_SECTION__KEY
environment variables, --set. Run `kvasir init` once to form a cluster of several nodes.

A new node that listens beyond loopback needs access.file and tls.dir, or else
access.unauthenticated=true. Without them it prints the commands that create these files.

SIGTERM or Ctrl-C shuts the node down gracefully. Exit codes: 0 stopped, 1 error, 2 usage, 65
corrupted data, 74 disk failure.")]
pub struct Serve {
    /// File and settings
    #[command(flatten)]
    pub sources: Sources,
    /// Form a single-node cluster on first start. The replication factor stays 1 even if nodes join
    /// later
    #[arg(long)]
    pub single_node: bool,
    /// The data directory is a copy: give its cluster a new identity, the same on all nodes with
    /// this name. It cannot be undone, and repeating it changes nothing
    #[arg(long = "clone", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub clone_name: Option<String>,
    /// The data directory was moved here from this peer address, where it will never start again.
    /// `anywhere` is for a scheduler that moves volumes between hosts
    #[arg(long, env = "KVASIR_MOVED_FROM", value_name = "HOST:PORT")]
    pub moved_from: Option<String>,
    /// The seeds are started with this node, so its data directory may be a copy
    #[arg(long, hide = true)]
    pub own_seeds: bool,
    /// Stop when standard input is closed, so that the node exits with its parent process
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

/// Subcommands of `kvasir config`.
#[derive(Debug, Clone, Subcommand)]
pub enum ConfigCommand {
    /// Print the JSON schema of the configuration file
    Schema,
    /// Print a commented configuration file with every setting at its default
    Example,
    /// Validate a configuration and print the effective settings; exits with 2 if it is invalid
    #[command(after_help = "Examples:
  kvasir config check --config node.yaml
  kvasir config check --set storage.cache_bytes=1GiB")]
    Check(Check),
}

/// Arguments of `kvasir config check`.
#[derive(Debug, Clone, Args)]
pub struct Check {
    /// File and settings
    #[command(flatten)]
    pub sources: Sources,
    /// The same as --config FILE
    #[arg(value_name = "FILE", conflicts_with = "file")]
    pub named: Option<PathBuf>,
    /// Validate without printing the settings
    #[arg(short, long)]
    pub quiet: bool,
}

impl Serve {
    pub fn load(&self) -> Result<Config, Failure> {
        if !self.single_node {
            return self.sources.load();
        }
        // A node that listens on all addresses must advertise a host. A single node has no peers,
        // so fall back to loopback.
        let mut with_advertise = self.sources.clone();
        with_advertise.settings.insert(0, "node.advertise=127.0.0.1".to_owned());
        let config = self.sources.load().or_else(|_| with_advertise.load())?;
        if !config.node.seeds.is_empty() {
            return Err(Failure::usage(
                "--single-node cannot be used with node.seeds",
                "remove one of them; `kvasir init` forms a cluster of several nodes",
            ));
        }
        Ok(config)
    }
}

impl Sources {
    /// Loads the configuration from these sources and the environment.
    pub fn load(&self) -> Result<Config, Failure> {
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        config::load(self.file.as_deref(), &self.settings, environment).map_err(|error| {
            Failure::usage(
                format!("configuration: {error}"),
                "`kvasir config example` shows every setting; `kvasir config check` validates a \
                 file",
            )
        })
    }
}

/// Runs `kvasir config`. `check_node` loads certificates as a node does, and returns the ports for
/// which it would be refused.
pub fn run(
    command: &ConfigCommand,
    check_node: impl Fn(&Config) -> Result<Option<OpenPorts>, String>,
) -> Result<Exit, Failure> {
    match command {
        ConfigCommand::Schema => output::print_json(&schemars::schema_for!(Config))?,
        ConfigCommand::Example => output::print_line(config::EXAMPLE.trim_end())?,
        ConfigCommand::Check(check) => {
            let file = check.named.clone().or_else(|| check.sources.file.clone());
            let sources = Sources { file, settings: check.sources.settings.clone() };
            let config = sources.load()?;
            config
                .access
                .file
                .as_deref()
                .filter(|file| exists_or_warn("access.file", file))
                .map_or(Ok(()), check_users)?;
            if let Some(dir) = &config.tls.dir {
                exists_or_warn("tls.dir", dir);
            }
            let checked = check_node(&config);
            let open = checked.map_err(|reason| invalid_config(&format!("tls.dir: {reason}")))?;
            if let Some(refusal) = open {
                // A `Failure` has one line of advice, and this has commands.
                eprintln!("error: {refusal}");
                return Ok(Exit::Usage);
            }
            if !check.quiet {
                let text = serde_yaml::to_string(&config).map_err(|error| {
                    Failure::error(
                        format!("the configuration cannot be encoded as YAML: {error}"),
                        "use --quiet to only check it",
                    )
                })?;
                output::print_line(text.trim_end())?;
            }
        }
    }
    Ok(Exit::Ok)
}

/// Returns whether `path` exists. A missing file is only a warning, because a configuration may be
/// checked on a machine other than its node's.
fn exists_or_warn(setting: &str, path: &Path) -> bool {
    let exists = path.exists();
    if !exists {
        eprintln!(
            "warning: {setting}: {} is not on this machine and was not checked; a node needs it \
             to start",
            path.display()
        );
    }
    exists
}

fn check_users(file: &Path) -> Result<(), Failure> {
    let rules = config::read_users(file).and_then(|text| config::parse_users(file, &text));
    rules.map(drop).map_err(|error| invalid_config(&format!("access file: {error}")))
}

fn invalid_config(message: &str) -> Failure {
    let (cause, hint) =
        message.rsplit_once(" try: ").unwrap_or((message, "correct this before starting the node"));
    Failure::usage(cause.trim_end_matches(['.', ';']), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_check_output_parses_as_configuration() {
        let text = serde_yaml::to_string(&Config::default()).unwrap();
        let parsed = config::parse("printed", &text, &[], std::iter::empty()).unwrap();
        assert_eq!(parsed, Config::default());
    }

    #[test]
    fn config_check_validates_access_file_if_present() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("users.yaml");
        let sources =
            Sources { file: None, settings: vec![format!("access.file={}", file.display())] };
        let check = ConfigCommand::Check(Check { sources, named: None, quiet: true });
        let run = |command| run(command, |_| Ok(None));
        assert!(run(&check).is_ok());
        std::fs::write(&file, "users: {ops: {certificate: true, cluster: view}}").unwrap();
        assert!(run(&check).is_ok());
        std::fs::write(&file, "users: {ops: {certificate: true, cluster: rule}}").unwrap();
        let failure = run(&check).unwrap_err();
        assert!(failure.exit == Exit::Usage && failure.message.contains("users.yaml"), "{failure}");
        assert!(
            failure.message.contains("line 1") && failure.message.contains("rule"),
            "{failure}"
        );
        assert!(
            !failure.message.contains("ops:") && !failure.message.contains("try:"),
            "{failure}"
        );
    }

    #[test]
    fn unknown_setting_is_a_usage_error() {
        let settings = vec!["storage.cash_bytes=1".to_owned()];
        let failure = Sources { file: None, settings }.load().unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("cash_bytes"), "{failure}");
    }
}
