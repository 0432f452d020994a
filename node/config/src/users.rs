//! The access file, which defines users and their permissions.

use std::collections::BTreeMap;
use std::path::Path;

use kvasir_admin_api::AccessStatus;
use kvasir_core::access::token::{SecretHash, is_valid_user_name};
use kvasir_core::access::{AccessRules, ClusterRole, Grant, Rights, User};
use serde::{Deserialize, Serialize};

use crate::ConfigError;

/// The user name for clients that present no credentials.
const ANONYMOUS: &str = "anonymous";
/// Enough for about ten thousand users.
const FILE_MAX_BYTES: u64 = 4 << 20;

/// The contents of an access file, for programs that generate one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessFile {
    pub users: BTreeMap<String, UserEntry>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UserEntry {
    tokens: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    certificate: bool,
    grants: Vec<GrantEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterRoleEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantEntry {
    bucket: String,
    may: Vec<RightEntry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RightEntry {
    Read,
    Write,
    Admin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ClusterRoleEntry {
    None,
    View,
    Operate,
}

fn file_error(path: &Path) -> impl Fn(String) -> ConfigError {
    |reason| ConfigError::File { path: path.display().to_string(), reason }
}

/// Reads an access file with blocking I/O. Fails if the file is too large.
pub fn read_users(path: &Path) -> Result<String, ConfigError> {
    let file_error = file_error(path);
    let metadata = std::fs::metadata(path).map_err(|e| file_error(e.to_string()))?;
    if metadata.len() > FILE_MAX_BYTES {
        return Err(file_error(format!(
            "the file has {} bytes; the limit is 4 MiB",
            metadata.len()
        )));
    }
    std::fs::read_to_string(path).map_err(|e| file_error(e.to_string()))
}

/// Parses an access file into rules. An error names `path`, the line or field, and a fix.
pub fn parse_users(path: &Path, text: &str) -> Result<AccessRules, ConfigError> {
    rules(text).map_err(file_error(path))
}

fn rules(text: &str) -> Result<AccessRules, String> {
    Ok(AccessFile::parse(text)?.rules()?.with_fingerprint(AccessStatus::fingerprint(text)))
}

impl AccessFile {
    /// Parses the syntax only; [`Self::rules`] validates the contents. An error names the line or
    /// field, and a fix.
    pub fn parse(text: &str) -> Result<Self, String> {
        const EXAMPLE_HINT: &str = "try: users: {shop: {tokens: [sha256:...], grants: [{bucket: cart, may: [read, write]}]}}";
        // An empty file would lock everyone out, and may only be in the middle of a rewrite.
        if text.trim().is_empty() {
            return Err(format!("the file is empty. {EXAMPLE_HINT}"));
        }
        // Omit the source snippet, because this error is logged and a nearby line may hold a token
        // pasted by mistake.
        serde_yaml::from_str(text)
            .map_err(|e| format!("{}. {EXAMPLE_HINT}", crate::load::yaml_error(&e)))
    }

    /// Whether this file is guaranteed to allow everything that `earlier` allowed.
    pub fn keeps_access_of(&self, earlier: &Self) -> bool {
        let none = UserEntry::default();
        let mut names = earlier.users.keys().map(String::as_str).chain([ANONYMOUS]);
        names.all(|name| {
            let [current, previous] =
                [self, earlier].map(|file| file.users.get(name).unwrap_or(&none));
            let is_kept = |old: &GrantEntry| {
                let mut same = current.grants.iter().filter(|grant| grant.bucket == old.bucket);
                same.any(|grant| old.may.iter().all(|right| grant.may.contains(right)))
            };
            previous.tokens.iter().all(|token| current.tokens.contains(token))
                && previous.grants.iter().all(is_kept)
                && (current.certificate || !previous.certificate)
                && current.cluster == previous.cluster
        })
    }

    /// Validates the file and converts it to rules. An error names the invalid field and a fix.
    pub fn rules(self) -> Result<AccessRules, String> {
        let (mut users, mut anonymous) = (Vec::new(), None);
        for (name, entry) in self.users {
            if name == ANONYMOUS {
                anonymous = Some(anonymous_user(entry)?);
            } else {
                users.push(user(name, entry)?);
            }
        }
        let anonymous = match anonymous {
            Some(anonymous) => anonymous,
            None => anonymous_user(UserEntry::default())?,
        };
        Ok(AccessRules::new(users, anonymous))
    }
}

/// Builds the user for unauthenticated clients. Like any other, it has only what its entry grants.
fn anonymous_user(entry: UserEntry) -> Result<User, String> {
    if !entry.tokens.is_empty() || entry.certificate {
        let reason =
            "is reserved for unauthenticated clients and cannot have tokens or a certificate";
        return Err(format!("users.{ANONYMOUS}: {reason}. try: another name"));
    }
    user(ANONYMOUS.to_owned(), entry)
}

fn user(name: String, entry: UserEntry) -> Result<User, String> {
    if !is_valid_user_name(&name) {
        let name = name.escape_debug();
        return Err(format!(
            "users.{name}: invalid user name. try: 1 to 63 letters, digits, `-`, `_` or `.`"
        ));
    }
    let mut tokens = Vec::new();
    for (number, text) in entry.tokens.iter().enumerate() {
        tokens.push(SecretHash::parse(text).map_err(|reason| {
            format!(
                "users.{name}.tokens[{number}]: {reason}. try: `sha256:` followed by the SHA-256 of \
                 the token's secret"
            )
        })?);
    }
    let mut grants = Vec::new();
    for (number, grant) in entry.grants.iter().enumerate() {
        let bucket = &grant.bucket;
        let inner = bucket.strip_suffix('*').unwrap_or(bucket);
        if bucket.is_empty() || bucket.len() > 255 || inner.contains('*') {
            let field = format!("users.{name}.grants[{number}].bucket");
            return Err(format!(
                "{field}: `{}` is not a valid bucket pattern. try: a bucket name, or a prefix \
                 followed by `*`",
                bucket.escape_debug()
            ));
        }
        let may = grant.may.iter().map(|right| match right {
            RightEntry::Read => Rights::READ,
            RightEntry::Write => Rights::WRITE,
            RightEntry::Admin => Rights::ADMIN,
        });
        grants.push(Grant::new(bucket, may.fold(Rights::NONE, |all, right| all | right)));
    }
    let cluster = match entry.cluster {
        None | Some(ClusterRoleEntry::None) => ClusterRole::None,
        Some(ClusterRoleEntry::View) => ClusterRole::View,
        Some(ClusterRoleEntry::Operate) => ClusterRole::Operate,
    };
    Ok(User { name, tokens, certificate: entry.certificate, grants, cluster })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::access::token::Token;

    const HASH: &str = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn access_file_parses_into_rules() {
        let text = format!(
            "users:\n  shop:\n    tokens: [{HASH}]\n    certificate: true\n    grants:\n      - {{bucket: \"log-*\", \
             may: [read, write]}}\n  ops: {{cluster: operate}}\n"
        );
        let file = rules(&text).unwrap();
        let shop = file.user_for_token(Token::parse("kv1.shop.abc").unwrap()).unwrap();
        assert_eq!(shop.missing_rights(b"log-1", Rights::ALL), Rights::ADMIN);
        let names = ["kvasir:user:shop".to_owned()];
        assert_eq!(file.user_for_certificate(&names).map(|user| &*user.name), Some("shop"));
        assert_eq!(
            file.anonymous().cluster,
            ClusterRole::None,
            "the default for anonymous clients"
        );
        assert_eq!(file.anonymous().missing_rights(b"log-1", Rights::READ), Rights::READ);
        let open = "users: {anonymous: {grants: [{bucket: \"*\", may: [read]}], cluster: view}}";
        let open = rules(open).unwrap();
        assert_eq!(open.anonymous().missing_rights(b"x", Rights::READ), Rights::NONE);
        assert_eq!(open.anonymous().cluster, ClusterRole::View);
    }

    #[test]
    fn access_examples_in_the_manual_are_valid() {
        let page = include_str!("../../../docs/operate/access.md");
        let blocks: Vec<&str> =
            page.split("```").filter(|block| block.starts_with("yaml")).collect();
        assert_eq!(blocks.len(), 2);
        for block in blocks {
            rules(block.strip_prefix("yaml").unwrap()).unwrap();
        }
    }

    #[test]
    fn access_file_errors_name_the_field_and_a_fix() {
        for (text, expected) in [
            ("", "empty"),
            ("users: [a]", "line 1"),
            ("users:\n  shop:\n    token: x\n", "token"),
            ("users: {\"a b\": {}}", "users.a b"),
            ("users: {a: {tokens: [abc]}}", "users.a.tokens[0]"),
            ("users: {a: {tokens: [kv1.a.abc]}}", "the token itself"),
            ("users: {a: {grants: [{bucket: a*b, may: [read]}]}}", "users.a.grants[0].bucket"),
            ("users: {a: {grants: [{bucket: a, may: [fly]}]}}", "fly"),
            ("users: {a: {cluster: rule}}", "rule"),
            ("users: {anonymous: {certificate: true}}", "users.anonymous"),
        ] {
            let reason = rules(text).unwrap_err();
            assert!(reason.contains(expected) && reason.contains("try: "), "{text}: {reason}");
        }
    }
}
