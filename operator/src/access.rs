//! Parses and builds the access control Secrets: a cluster's access file and a user's tokens.
//!
//! The access file lists users and their permissions. The operator generates it from the `KVUser`
//! resources and an optional hand-written file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_admin_api::AccessStatus;
use kvasir_config::{AccessFile, UserEntry};
use kvasir_core::access::User;
use kvasir_core::access::token::{SecretHash, TOKEN_PREFIX, Token};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::certificates::{ObservedSecret, texts};
use crate::crd::{KVUser, TokenSource};

/// Key of the access file, in the hand-written Secret and in the generated one.
pub const FILE_KEY: &str = "access.yaml";
const INDEX_KEY: &str = "index.json";
const TOKENS_KEY: &str = "tokens.json";
/// Number of earlier file versions to remember. This exceeds the number that can be written in the
/// time that a healthy kubelet takes to update a mounted Secret.
const HISTORY_MAX: usize = 512;
/// The label by which a Secret opts in to being a user's token. Without it, anyone who may create a
/// KVUser could have any Secret of the namespace copied.
const TOKEN_OF_LABEL: &str = "kvasir.dev/token-of";
/// Allowed length of a supplied password. It must not be guessable, because its unsalted hash
/// appears in the user's status.
const PASSWORD_LENGTH: RangeInclusive<usize> = 20..=256;

pub type SecretData = BTreeMap<String, String>;

#[derive(Debug, Clone)]
pub struct ObservedAccess {
    /// The hand-written file, or the reason why it is unusable. Empty if the spec names none.
    pub handwritten: Result<AccessFile, String>,
    /// The cluster's KVUsers, or why they cannot be listed.
    pub users: Result<Vec<KVUser>, String>,
    /// The Secret that the nodes mount.
    pub generated: ObservedSecret<GeneratedAccessFile>,
}

/// The access file that the nodes mount.
#[derive(Debug, Clone, PartialEq)]
pub struct GeneratedAccessFile {
    pub file: AccessFile,
    pub index: AccessIndex,
    text: String,
}

/// A summary of the generated file, so that reconciling one user need not parse every user's entry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AccessIndex {
    /// The fingerprint that a node reports once it has loaded the file.
    pub fingerprint: String,
    /// The fingerprint of each KVUser's entry, or `None` for a hand-written user.
    pub users: BTreeMap<String, Option<String>>,
    /// The file's version number.
    #[serde(default)]
    generation: u64,
    /// The generation in which a user's entry last changed.
    #[serde(default)]
    changed: BTreeMap<String, u64>,
    /// Earlier versions, oldest first. Nodes may still use any, since kubelets update mounts late.
    #[serde(default)]
    history: Vec<SupersededVersion>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SupersededVersion {
    fingerprint: String,
    /// When the next version was written, if that version revoked access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revoked_at: Option<Time>,
}

impl AccessIndex {
    /// Returns `None` if the Secret is damaged.
    pub fn read(secret: &Secret) -> Option<Self> {
        serde_json::from_str(texts(secret).get(INDEX_KEY)?).ok()
    }

    /// Whether a user comes from a KVUser. All other users come from the last valid hand-written
    /// file.
    pub fn is_managed(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(Option::is_some)
    }

    /// Returns how many versions have followed the one with this fingerprint, if it is known.
    pub fn age_of(&self, fingerprint: &str) -> Option<usize> {
        let earlier = self.history.iter().rev().map(|old| &old.fingerprint);
        [&self.fingerprint].into_iter().chain(earlier).position(|known| known == fingerprint)
    }

    /// Whether this fingerprint's version and all later ones have the user's current entry.
    pub fn has_entry_in(&self, fingerprint: &str, user: &str) -> bool {
        let changed = self.changed.get(user).copied().unwrap_or(0);
        self.age_of(fingerprint).is_some_and(|age| changed + age as u64 <= self.generation)
    }

    /// Returns the time of the first revocation in the last `age` changes.
    pub fn first_revocation(&self, age: usize) -> Option<Timestamp> {
        let since = self.history.iter().skip(self.history.len().saturating_sub(age));
        since.filter_map(|old| Some(old.revoked_at.as_ref()?.0)).next()
    }
}

pub fn fingerprint(entry: &UserEntry) -> String {
    AccessStatus::fingerprint(&json!(entry).to_string())
}

/// Reads the access file from a Secret. Fails if a node would reject it.
pub fn read_file(secret: &Secret) -> Result<AccessFile, String> {
    let text =
        *texts(secret).get(FILE_KEY).ok_or(format!("it has no key {FILE_KEY} with UTF-8 text"))?;
    let file = AccessFile::parse(text).map_err(redacted)?;
    file.clone().rules().map_err(redacted)?;
    Ok(file)
}

/// Removes tokens from a parser error, which may quote one that was pasted by mistake. The error
/// appears in a status condition, which more people can read than the Secret.
fn redacted(message: String) -> String {
    let words =
        message.split(' ').map(|word| if word.contains(TOKEN_PREFIX) { "(token)" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Builds a KVUser's entry for the access file. Fails if a node would reject it.
pub fn entry(user: &KVUser, hashes: &[String]) -> Result<UserEntry, String> {
    let entry = json!({"tokens": hashes, "grants": user.spec.grants});
    let entry: UserEntry = serde_json::from_value(entry).map_err(|error| error.to_string())?;
    let single_user_file = AccessFile { users: [(user.name_any(), entry.clone())].into() };
    GeneratedAccessFile::new(single_user_file, &BTreeSet::new()).map(|_| entry)
}

impl GeneratedAccessFile {
    /// Renders the file. `managed` names the users that come from KVUsers. Fails if a node would
    /// reject the file.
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
        let fingerprint = AccessStatus::fingerprint(&text);
        let index = AccessIndex { fingerprint, users: users.collect(), ..AccessIndex::default() };
        Ok(Self { file, index, text })
    }

    /// Makes this file the next version after `previous`. Returns `previous` if nothing changed.
    #[must_use]
    pub fn into_successor_of(mut self, previous: &Self, now: Timestamp) -> Self {
        let (new, old) = (&mut self.index, &previous.index);
        if self.text == previous.text && new.users == old.users {
            return previous.clone();
        }
        new.generation = old.generation + 1;
        let changed = new.users.iter().filter_map(|(name, entry)| {
            let is_same = old.users.get(name) == Some(entry);
            Some((name.clone(), if is_same { *old.changed.get(name)? } else { new.generation }))
        });
        new.changed = changed.collect();
        let revoked_at = (!self.file.keeps_access_of(&previous.file)).then_some(Time(now));
        new.history = old.history[old.history.len().saturating_sub(HISTORY_MAX - 1)..].to_vec();
        new.history.push(SupersededVersion { fingerprint: old.fingerprint.clone(), revoked_at });
        self
    }

    /// Returns `None` if the Secret is damaged.
    pub fn read(secret: &Secret) -> Option<Self> {
        let text = (*texts(secret).get(FILE_KEY)?).to_owned();
        Some(Self { file: read_file(secret).ok()?, index: AccessIndex::read(secret)?, text })
    }

    pub fn data(&self) -> SecretData {
        [
            (FILE_KEY.to_owned(), self.text.clone()),
            (INDEX_KEY.to_owned(), json!(self.index).to_string()),
        ]
        .into()
    }

    /// The permissions of clients without credentials.
    pub fn anonymous(&self) -> User {
        User::clone(self.file.clone().rules().unwrap_or_default().anonymous())
    }
}

/// The valid tokens of a user. Not `Debug`, to keep them out of logs.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct UserTokens {
    /// The `spec.token.revision` of the newest token.
    pub revision: i32,
    /// A new token, withheld from applications until the nodes accept it.
    pub next: Option<String>,
    /// The token in the connection Secret.
    pub current: Option<String>,
    pub replaced: Vec<ReplacedToken>,
}

/// A rotated token, which stays valid until its overlap period ends.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplacedToken {
    pub hash: String,
    /// When the token was removed from the connection Secret. `None` while it may still be there.
    pub since: Option<Time>,
}

/// Returns a token's hash in the format of the access file.
pub fn hash(token: &str) -> String {
    SecretHash::from_secret(Token::parse(token).map_or(token, |token| token.secret)).to_string()
}

/// Reads the token from the Secret of `spec.tokenFrom`. Errors never quote the token.
pub fn supplied_token(
    user: &str,
    source: &TokenSource,
    secret: Option<&Secret>,
) -> Result<String, String> {
    let TokenSource { secret_name, key } = source;
    let unusable = |reason: String| format!("Secret {secret_name} of spec.tokenFrom {reason}");
    let secret = secret.ok_or_else(|| unusable("does not exist".to_owned()))?;
    if secret.labels().get(TOKEN_OF_LABEL).is_none_or(|label| label != user) {
        return Err(unusable(format!("needs the label {TOKEN_OF_LABEL}={user}")));
    }
    let text = *texts(secret).get(&**key).ok_or_else(|| unusable(format!("has no key {key}")))?;
    let (text, prefix) =
        (text.trim_start_matches('\u{feff}').trim(), format!("{TOKEN_PREFIX}{user}."));
    let password = text.strip_prefix(&prefix).unwrap_or(text);
    let is_allowed = |c: char| c.is_ascii_graphic() && c != '.';
    if !PASSWORD_LENGTH.contains(&password.len()) || !password.chars().all(is_allowed) {
        let (min, max) = PASSWORD_LENGTH.into_inner();
        return Err(unusable(format!(
            "must have a token of the user {user} under {key}, or a password of {min} to {max} \
             printable ASCII characters without spaces or dots"
        )));
    }
    Ok(prefix + password)
}

impl UserTokens {
    /// Returns `None` if the Secret is damaged.
    pub fn read(data: &SecretData) -> Option<Self> {
        let tokens: Self = serde_json::from_str(data.get(TOKENS_KEY)?).ok()?;
        (tokens.current.is_some() || tokens.next.is_some()).then_some(tokens)
    }

    pub fn data(&self) -> SecretData {
        [(TOKENS_KEY.to_owned(), json!(self).to_string())].into()
    }

    /// Returns the hashes of all tokens, oldest first, so that promoting `next` does not change the
    /// access file.
    pub fn hashes(&self) -> Vec<String> {
        let replaced = self.replaced.iter().map(|old| old.hash.clone());
        replaced.chain(self.current.iter().chain(&self.next).map(|token| hash(token))).collect()
    }
}
