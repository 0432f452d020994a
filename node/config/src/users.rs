//! The access file: who may do what on the ports for clients.

use std::collections::BTreeMap;
use std::path::Path;

use kvasir_core::access::token::{SecretHash, is_name};
use kvasir_core::access::{Cluster, Grant, Rights, Rules, User};
use kvasir_core::admin_api::AccessStatus;
use serde::{Deserialize, Serialize};

use crate::ConfigError;

/// The user who shows nothing.
const ANONYMOUS: &str = "anonymous";
/// Largest file: some ten thousand users.
const FILE_MAX_BYTES: u64 = 4 << 20;

/// The contents of an access file, for programs that generate one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessFile {
    /// By name.
    pub users: BTreeMap<String, UserEntry>,
}

/// One user of an [`AccessFile`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UserEntry {
    tokens: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    certificate: bool,
    grants: Vec<WrittenGrant>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<WrittenCluster>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenGrant {
    bucket: String,
    may: Vec<WrittenRight>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WrittenRight {
    Read,
    Write,
    Admin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WrittenCluster {
    None,
    View,
    Operate,
}

fn wrong(path: &Path) -> impl Fn(String) -> ConfigError {
    |why| ConfigError::File { path: path.display().to_string(), why }
}

/// Reads the text of an access file. Blocks on the disk.
///
/// # Errors
/// It cannot be read, or is too long.
pub fn read_users(path: &Path) -> Result<String, ConfigError> {
    let wrong = wrong(path);
    let about = std::fs::metadata(path).map_err(|e| wrong(e.to_string()))?;
    if about.len() > FILE_MAX_BYTES {
        return Err(wrong(format!("the file has {} bytes; the limit is 4 MiB", about.len())));
    }
    std::fs::read_to_string(path).map_err(|e| wrong(e.to_string()))
}

/// The rules in the text of the access file of this name.
///
/// # Errors
/// It says something that cannot be: the line or the field, and the way out.
pub fn parse_users(path: &Path, text: &str) -> Result<Rules, ConfigError> {
    rules(text).map_err(wrong(path))
}

fn rules(text: &str) -> Result<Rules, String> {
    Ok(AccessFile::parse(text)?.rules()?.with_fingerprint(AccessStatus::fingerprint(text)))
}

impl AccessFile {
    /// Reads the syntax; [`Self::rules`] checks the contents.
    ///
    /// # Errors
    /// The line or the field, and the way out.
    pub fn parse(text: &str) -> Result<Self, String> {
        const FORM: &str = "try: users: {shop: {tokens: [sha256:...], grants: [{bucket: cart, may: [read, write]}]}}";
        // Nobody would be let in, and a file that is being written is empty for a moment.
        if text.trim().is_empty() {
            return Err(format!("the file is empty. {FORM}"));
        }
        // Without the lines around it: this goes into logs, and one of them may hold a token that was pasted by mistake.
        serde_yaml::from_str(text).map_err(|e| format!("{}. {FORM}", e.without_snippet()))
    }

    /// Whether this file certainly allows all that `earlier` did.
    pub fn keeps_access_of(&self, earlier: &Self) -> bool {
        let none = UserEntry::default();
        let mut names = earlier.users.keys().map(String::as_str).chain([ANONYMOUS]);
        names.all(|name| {
            let [now, then] = [self, earlier].map(|file| file.users.get(name).unwrap_or(&none));
            let is_kept = |old: &WrittenGrant| {
                let mut same = now.grants.iter().filter(|grant| grant.bucket == old.bucket);
                same.any(|grant| old.may.iter().all(|right| grant.may.contains(right)))
            };
            then.tokens.iter().all(|token| now.tokens.contains(token))
                && then.grants.iter().all(is_kept)
                && (now.certificate || !then.certificate)
                && now.cluster == then.cluster
        })
    }

    /// The rules that it states.
    ///
    /// # Errors
    /// The invalid field, and the way out.
    pub fn rules(self) -> Result<Rules, String> {
        let (mut users, mut anonymous) = (Vec::new(), None);
        for (name, written) in self.users {
            if name == ANONYMOUS {
                anonymous = Some(nobody(written)?);
            } else {
                users.push(user(name, written)?);
            }
        }
        let anonymous = match anonymous {
            Some(anonymous) => anonymous,
            None => nobody(UserEntry::default())?,
        };
        Ok(Rules::new(users, anonymous))
    }
}

/// Whoever shows nothing. Unless the file says otherwise they may look at the state of the cluster, as without a file:
/// probes, the operator and `kvasir status` do.
fn nobody(written: UserEntry) -> Result<User, String> {
    if !written.tokens.is_empty() || written.certificate {
        let why = "is reserved for unauthenticated clients and cannot have tokens or a certificate";
        return Err(format!("users.{ANONYMOUS}: {why}. try: another name"));
    }
    let cluster = written.cluster.or(Some(WrittenCluster::View));
    user(ANONYMOUS.to_owned(), UserEntry { cluster, ..written })
}

fn user(name: String, written: UserEntry) -> Result<User, String> {
    if !is_name(&name) {
        let name = name.escape_debug();
        return Err(format!(
            "users.{name}: invalid user name. try: 1 to 63 letters, digits, `-`, `_` or `.`"
        ));
    }
    let mut tokens = Vec::new();
    for (number, text) in written.tokens.iter().enumerate() {
        tokens.push(SecretHash::read(text).map_err(|why| {
            format!(
                "users.{name}.tokens[{number}]: {why}. try: `sha256:` followed by the SHA-256 of \
                 the token's secret"
            )
        })?);
    }
    let mut grants = Vec::new();
    for (number, grant) in written.grants.iter().enumerate() {
        let bucket = &grant.bucket;
        let inner = bucket.strip_suffix('*').unwrap_or(bucket);
        if bucket.is_empty() || bucket.len() > 255 || inner.contains('*') {
            let at = format!("users.{name}.grants[{number}].bucket");
            return Err(format!(
                "{at}: `{}` is not a valid bucket pattern. try: a bucket name, or a prefix \
                 followed by `*`",
                bucket.escape_debug()
            ));
        }
        let may = grant.may.iter().map(|right| match right {
            WrittenRight::Read => Rights::READ,
            WrittenRight::Write => Rights::WRITE,
            WrittenRight::Admin => Rights::ADMIN,
        });
        grants.push(Grant::new(bucket, may.fold(Rights::NONE, |all, one| all | one)));
    }
    let cluster = match written.cluster {
        None | Some(WrittenCluster::None) => Cluster::None,
        Some(WrittenCluster::View) => Cluster::View,
        Some(WrittenCluster::Operate) => Cluster::Operate,
    };
    Ok(User { name, tokens, certificate: written.certificate, grants, cluster })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::access::token::Token;

    const HASH: &str = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn a_file_becomes_rules() {
        let text = format!(
            "users:\n  shop:\n    tokens: [{HASH}]\n    certificate: true\n    grants:\n      - {{bucket: \"log-*\", \
             may: [read, write]}}\n  ops: {{cluster: operate}}\n"
        );
        let file = rules(&text).unwrap();
        let shop = file.of_token(Token::read("kv1.shop.abc").unwrap()).unwrap();
        assert_eq!(shop.lacks(b"log-1", Rights::ALL), Rights::ADMIN);
        let names = ["kvasir:user:shop".to_owned()];
        assert_eq!(file.of_certificate(&names).map(|user| &*user.name), Some("shop"));
        assert_eq!(file.anonymous().cluster, Cluster::View, "unless it says otherwise");
        assert_eq!(file.anonymous().lacks(b"log-1", Rights::READ), Rights::READ);
        let open = "users: {anonymous: {grants: [{bucket: \"*\", may: [read]}], cluster: none}}";
        let open = rules(open).unwrap();
        assert_eq!(open.anonymous().lacks(b"x", Rights::READ), Rights::NONE);
        assert_eq!(open.anonymous().cluster, Cluster::None);
    }

    #[test]
    fn the_files_on_the_page_are_good() {
        let page = include_str!("../../../docs/operate/access.md");
        let blocks: Vec<&str> =
            page.split("```").filter(|block| block.starts_with("yaml")).collect();
        assert_eq!(blocks.len(), 2);
        for block in blocks {
            rules(block.strip_prefix("yaml").unwrap()).unwrap();
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_the_way_out() {
        for (text, said) in [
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
            let why = rules(text).unwrap_err();
            assert!(why.contains(said) && why.contains("try: "), "{text}: {why}");
        }
    }
}
