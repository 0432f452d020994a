//! `kvasir token`: generates the tokens with which users authenticate.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kvasir_core::access::token::{SecretHash, Token, generate};
use rand::TryRng;
use rand::rngs::SysRng;
use serde_json::json;

use super::failure::{Exit, Failure};
use super::output::{Format, print_line};

/// Subcommands of `kvasir token`.
#[derive(Debug, Clone, Subcommand)]
pub enum TokenCommand {
    /// Generate a token for a user, and its hash for the access file
    New(New),
}

/// Arguments of `kvasir token new`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir token new shop
  kvasir token new shop -o json
  HASH=$(kvasir token new shop --out shop.token)

Without --out the token is shown once and not stored. Put only the hash in the access file.")]
pub struct New {
    /// User name, as in the access file
    pub user: String,
    /// Write the token to this new file, and print only its hash
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

pub fn run(command: &TokenCommand) -> Result<Exit, Failure> {
    let TokenCommand::New(New { user, out, output }) = command;
    let mut random = [0; 32];
    SysRng.try_fill_bytes(&mut random).map_err(|error| {
        Failure::error(
            format!("the system's random number generator failed: {error}"),
            "run the command again",
        )
    })?;
    let (token, hash) = random_token(user, &random)?;
    if let Some(path) = out {
        save(path, &token)?;
    }
    match output {
        Format::Json if out.is_some() => print_line(&json!({"hash": hash}).to_string())?,
        Format::Table if out.is_some() => print_line(&hash)?,
        Format::Json => print_line(&json!({"token": token, "hash": hash}).to_string())?,
        Format::Table => print_line(&format!(
            "token for {user} (keep it secret): {token}\nhash for `tokens` in the access file: \
             {hash}"
        ))?,
    }
    Ok(Exit::Ok)
}

fn save(path: &Path, token: &str) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| writeln!(file, "{token}")).map_err(|error| {
        Failure::error(
            format!("{} cannot be created: {error}", path.display()),
            "pass a new file to --out",
        )
    })
}

fn random_token(user: &str, random: &[u8; 32]) -> Result<(String, String), Failure> {
    let token = generate(user, random).ok_or_else(|| {
        Failure::usage(
            format!("`{}` is not a valid user name", user.escape_debug()),
            "use 1 to 63 letters, digits, `-`, `_` or `.`",
        )
    })?;
    let hash = Token::parse(&token).map(|token| SecretHash::from_secret(token.secret).to_string());
    Ok((token, hash.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_names_its_user_and_matches_its_hash() {
        let (token, hash) = random_token("shop", &[7; 32]).unwrap();
        let secret = token.strip_prefix("kv1.shop.").unwrap();
        assert_eq!(SecretHash::parse(&hash), Ok(SecretHash::from_secret(secret)));
        assert_ne!(random_token("shop", &[8; 32]).unwrap().0, token);
        assert_eq!(random_token("no name", &[7; 32]).unwrap_err().exit, Exit::Usage);
    }
}
