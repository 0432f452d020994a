//! Parses and builds the Secrets of access control: a cluster's generated access file, and a user's tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_config::{AccessFile, UserEntry};
use kvasir_core::access::User;
use kvasir_core::access::token::{BEGINNING, SecretHash, Token};
use kvasir_core::admin_api::AccessStatus;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::certificates::{Held, texts};
use crate::crd::{KVUser, TokenSource};

/// Key of the access file, in the hand-written Secret and in the generated one.
pub const FILE: &str = "access.yaml";
/// Key of the generated Secret: its [`Index`].
const INDEX: &str = "index.json";
/// Key of a user's token Secret.
const TOKENS: &str = "tokens.json";
/// Versions of the file that are remembered: more than can be written while a healthy kubelet lags.
const HISTORY_MAX: usize = 512;
/// Label by which a Secret agrees to be the token of a user. Without it, whoever may create a KVUser
/// could have any Secret of the namespace copied.
const TOKEN_OF: &str = "kvasir.dev/token-of";
/// Length of a supplied password. Its unsalted hash is in the user's status, so it must not be guessable.
const PASSWORD_LENGTH: RangeInclusive<usize> = 20..=256;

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
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Index {
    /// What a node reports once it has loaded the file.
    pub fingerprint: String,
    /// The fingerprint of each KVUser's entry; none for a hand-written user.
    pub users: BTreeMap<String, Option<String>>,
    /// Counts the versions of the file.
    #[serde(default)]
    generation: u64,
    /// The generation in which a user's entry last changed.
    #[serde(default)]
    changed: BTreeMap<String, u64>,
    /// The versions before this one, oldest first. Kubelets lag, so nodes may hold any of them.
    #[serde(default)]
    history: Vec<Superseded>,
}

/// An earlier version of the file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Superseded {
    fingerprint: String,
    /// When the next version was written, if that took access away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revoked_at: Option<Time>,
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

    /// How many versions have followed the one with this fingerprint; none if it is unknown.
    pub fn age_of(&self, fingerprint: &str) -> Option<usize> {
        let earlier = self.history.iter().rev().map(|old| &old.fingerprint);
        [&self.fingerprint].into_iter().chain(earlier).position(|known| known == fingerprint)
    }

    /// Whether the version with this fingerprint, and each since, has the user's current entry.
    pub fn has_entry_in(&self, fingerprint: &str, user: &str) -> bool {
        let changed = self.changed.get(user).copied().unwrap_or(0);
        self.age_of(fingerprint).is_some_and(|age| changed + age as u64 <= self.generation)
    }

    /// When access was first taken away in the last `age` changes.
    pub fn first_revocation(&self, age: usize) -> Option<Timestamp> {
        let since = self.history.iter().skip(self.history.len().saturating_sub(age));
        since.filter_map(|old| Some(old.revoked_at.as_ref()?.0)).next()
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
        let fingerprint = AccessStatus::fingerprint(&text);
        let index = Index { fingerprint, users: users.collect(), ..Index::default() };
        Ok(Self { file, index, text })
    }

    /// This file as the successor of `previous`, or that one if they are the same.
    #[must_use]
    pub fn after(mut self, previous: &Self, now: Timestamp) -> Self {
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
        new.history.push(Superseded { fingerprint: old.fingerprint.clone(), revoked_at });
        self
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

/// The token in the Secret of `spec.tokenFrom`.
///
/// # Errors
/// Why it cannot be used, without quoting it.
pub fn supplied_token(
    user: &str,
    source: &TokenSource,
    secret: Option<&Secret>,
) -> Result<String, String> {
    let TokenSource { secret_name, key } = source;
    let unusable = |why: String| format!("Secret {secret_name} of spec.tokenFrom {why}");
    let secret = secret.ok_or_else(|| unusable("does not exist".to_owned()))?;
    if secret.labels().get(TOKEN_OF).is_none_or(|label| label != user) {
        return Err(unusable(format!("needs the label {TOKEN_OF}={user}")));
    }
    let text = *texts(secret).get(&**key).ok_or_else(|| unusable(format!("has no key {key}")))?;
    let (text, prefix) =
        (text.trim_start_matches('\u{feff}').trim(), format!("{BEGINNING}{user}."));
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
