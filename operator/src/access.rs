//! Parses and builds the Secrets of access control: a cluster's generated access file, and a user's tokens.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kvasir_config::{AccessFile, UserEntry};
use kvasir_core::access::User;
use kvasir_core::access::token::{BEGINNING, SecretHash, Token};
use kvasir_core::admin_api::AccessStatus;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::certificates::{Held, texts};
use crate::crd::KVUser;

/// Key of the access file, in the hand-written Secret and in the generated one.
pub const FILE: &str = "access.yaml";
/// Key of the generated Secret: its [`Index`].
const INDEX: &str = "index.json";
/// Key of a user's token Secret.
const TOKENS: &str = "tokens.json";

/// The contents of a Secret.
pub type SecretData = BTreeMap<String, String>;

/// The access file of a cluster, and its sources.
#[derive(Debug, Clone)]
pub struct AccessSeen {
    /// The hand-written file, empty if the spec names none; or why it cannot be used.
    pub written: Result<AccessFile, String>,
    /// The cluster's KVUsers, or why they cannot be listed.
    pub users: Result<Vec<KVUser>, String>,
    /// The Secret that the nodes mount.
    pub generated: Held<Generated>,
}

/// The access file that the nodes mount.
#[derive(Debug, Clone, PartialEq)]
pub struct Generated {
    pub file: AccessFile,
    pub index: Index,
    text: String,
}

/// A summary of the generated file, so that the pass of one user need not parse the entries of all.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Index {
    /// What a node reports once it has loaded the file.
    pub fingerprint: String,
    /// The fingerprint of each KVUser's entry; none for a hand-written user.
    pub users: BTreeMap<String, Option<String>>,
}

impl Index {
    /// None if the Secret was damaged.
    pub fn read(secret: &Secret) -> Option<Self> {
        serde_json::from_str(texts(secret).get(INDEX)?).ok()
    }

    /// Whether a user comes from a KVUser. The others are the last valid hand-written file.
    pub fn is_managed(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(Option::is_some)
    }
}

/// Tells one entry from another.
pub fn fingerprint(entry: &UserEntry) -> String {
    AccessStatus::fingerprint(&json!(entry).to_string())
}

/// Reads and checks the access file in a Secret.
///
/// # Errors
/// Why a node would reject it.
pub fn read_file(secret: &Secret) -> Result<AccessFile, String> {
    let text = *texts(secret).get(FILE).ok_or(format!("it has no key {FILE} with UTF-8 text"))?;
    let file = AccessFile::parse(text).map_err(redacted)?;
    file.clone().rules().map_err(redacted)?;
    Ok(file)
}

/// The parser may quote a token that was pasted by mistake, and more people can read a condition than a Secret.
fn redacted(message: String) -> String {
    let words =
        message.split(' ').map(|word| if word.contains(BEGINNING) { "(token)" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// The entry of a KVUser in the access file.
///
/// # Errors
/// Why a node would reject it.
pub fn entry(user: &KVUser, hashes: &[String]) -> Result<UserEntry, String> {
    let entry = json!({"tokens": hashes, "grants": user.spec.grants});
    let entry: UserEntry = serde_json::from_value(entry).map_err(|error| error.to_string())?;
    let alone = AccessFile { users: [(user.name_any(), entry.clone())].into() };
    Generated::new(alone, &BTreeSet::new()).map(|_| entry)
}

impl Generated {
    /// Renders the file, of whose users those in `managed` come from KVUsers.
    ///
    /// # Errors
    /// Why a node would reject it.
    pub fn new(file: AccessFile, managed: &BTreeSet<String>) -> Result<Self, String> {
        let text = serde_yaml::to_string(&file).map_err(|error| error.to_string())?;
        let parsed = AccessFile::parse(&text)?;
        if parsed != file {
            return Err("a name cannot be represented in YAML".to_owned());
        }
        parsed.rules()?;
        let users = file.users.iter().map(|(name, entry)| {
            (name.clone(), managed.contains(name).then(|| fingerprint(entry)))
        });
        let index = Index { fingerprint: AccessStatus::fingerprint(&text), users: users.collect() };
        Ok(Self { file, index, text })
    }

    /// None if the Secret was damaged.
    pub fn read(secret: &Secret) -> Option<Self> {
        let text = (*texts(secret).get(FILE)?).to_owned();
        Some(Self { file: read_file(secret).ok()?, index: Index::read(secret)?, text })
    }

    pub fn data(&self) -> SecretData {
        [(FILE.to_owned(), self.text.clone()), (INDEX.to_owned(), json!(self.index).to_string())]
            .into()
    }

    /// The permissions of clients without credentials.
    pub fn anonymous(&self) -> User {
        User::clone(self.file.clone().rules().unwrap_or_default().anonymous())
    }
}

/// The valid tokens of a user. Not `Debug`, to keep them out of logs.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Tokens {
    /// The `spec.token.revision` of the newest token.
    pub revision: i32,
    /// Not given to applications until the nodes accept it.
    pub next: Option<String>,
    /// The token of the connection Secret.
    pub current: Option<String>,
    pub replaced: Vec<Replaced>,
}

/// A token that is valid until its overlap ends.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Replaced {
    pub hash: String,
    /// When it left the connection Secret; none while it may still be there.
    pub since: Option<Time>,
}

/// A token's hash, as the access file has it.
pub fn hash(token: &str) -> String {
    SecretHash::of(Token::read(token).map_or(token, |token| token.secret)).to_string()
}

impl Tokens {
    /// None if the Secret was damaged.
    pub fn read(data: &SecretData) -> Option<Self> {
        let tokens: Self = serde_json::from_str(data.get(TOKENS)?).ok()?;
        (tokens.current.is_some() || tokens.next.is_some()).then_some(tokens)
    }

    pub fn data(&self) -> SecretData {
        [(TOKENS.to_owned(), json!(self).to_string())].into()
    }

    /// The hashes of all of them, oldest first, so that promoting `next` does not change the access file.
    pub fn hashes(&self) -> Vec<String> {
        let replaced = self.replaced.iter().map(|old| old.hash.clone());
        replaced.chain(self.current.iter().chain(&self.next).map(|token| hash(token))).collect()
    }
}
