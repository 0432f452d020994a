//! Bucket settings: `GET /v1/buckets`, `GET` and `PUT /v1/buckets/{bucket}`.
//!
//! Reading is open to whoever may read data. Changing is not: settings hold for every client of a
//! bucket, an entry can never be removed, and each change is a step of the cluster document that all
//! nodes store. So `PUT` asks for the token of the admin port, under that port's rule
//! ([`crate::edge::access`]). What a change means is decided by
//! [`kvasir_core::ring::buckets`]; here it is read and answered.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use hyper::body::Body;
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use kvasir_core::admin_api::{BucketAnswer, BucketList};
use kvasir_core::ring::{
    Atomic, BucketName, BucketRefused, RestoreLock, RestoreRefused, SettingsChange,
};
use kvasir_core::usage::ClusterUsage;
use serde::Serialize;

use super::body::{self, Budget};
use super::content::Answer;
use super::content::json;
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use super::{query, write};
use crate::coordinator::RequestError;

/// Longest body of a change: all settings have far fewer bytes.
const BODY_MAX_BYTES: usize = 4 * 1024;

/// Bucket settings as the node keeps them. One per worker.
pub trait Buckets {
    /// Which writes of a bucket are atomic.
    fn atomic(&self, bucket: &[u8]) -> Atomic {
        let found = BucketName::new(bucket).and_then(|name| self.settings(name).ok());
        found.map_or(Atomic::Off, |found| found.settings.atomic)
    }
    /// What holds for one bucket, as this node knows it.
    ///
    /// # Errors
    /// [`SettingsError::NotFormed`].
    fn settings(&self, bucket: BucketName) -> Result<BucketAnswer, SettingsError>;

    /// All buckets with an entry of their own, as this node knows them.
    ///
    /// # Errors
    /// [`SettingsError::NotFormed`].
    fn list(&self) -> Result<BucketList, SettingsError>;

    /// What to do about this node, if it is outside a cluster that exists.
    fn admission_advice(&self) -> Option<String> {
        None
    }

    /// Changes settings of one bucket, and gives it an entry if it has none. Answers when a majority
    /// of the members accepted the change; it goes on when nobody waits any more.
    fn change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketAnswer, SettingsError>>;

    /// The same without checking whether a new mode hides values.
    fn force_change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketAnswer, SettingsError>> {
        self.change(bucket, change)
    }

    /// Records a clear of the bucket in the cluster document, and returns the epoch.
    fn clear(&self, bucket: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>>;

    /// Whether the restore locks let a request use a bucket. `holder` is the lock that the request claims to hold.
    ///
    /// # Errors
    /// [`SettingsError::Restore`]. [`SettingsError::NotFormed`] too: the cluster may be formed locked a moment later.
    fn admit(&self, bucket: &[u8], holder: Option<u64>) -> Result<(), SettingsError>;

    /// Takes or advances a restore lock; `None` releases it. Answers like [`Self::change`].
    fn lock(
        &self,
        id: u64,
        lock: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>>;
}

/// Why settings were not read or changed. Nothing was changed unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// This node belongs to no cluster yet. A retry helps afterwards.
    #[error("this node is not part of a cluster yet")]
    NotFormed,
    /// No such settings can be. A retry does not help.
    #[error(transparent)]
    Refused(#[from] BucketRefused),
    /// Another mode would change what keys of the bucket show, or may. A retry does not help.
    #[error(
        "the mode of bucket {bucket} was not changed: {}; to accept the loss, run \
         `kvasir bucket set BUCKET --mode MODE --force`",
        if *.certain {
            "it has keys with concurrent values, which the new mode would hide unless they are \
             resolved first"
        } else {
            "it has too many keys to check that the new mode hides no values"
        }
    )]
    HasKeys {
        /// Its name, escaped.
        bucket: String,
        /// Whether such a key was found.
        certain: bool,
    },
    /// The keys could not be listed. A retry helps once their owners are up.
    #[error("cannot check whether the bucket's new mode would hide values: {0}")]
    KeysUnchecked(RequestError),
    /// The restore locks do not allow it.
    #[error(transparent)]
    Restore(#[from] RestoreRefused),
    /// The members refuse the change. A retry does not help.
    #[error("{detail}")]
    Illegal {
        /// The rule that it breaks, a stable word.
        rule: String,
        /// For people.
        detail: String,
    },
    /// Too few members answered. A retry is safe, and helps once a majority is up.
    #[error("the change was not accepted by a majority of members in time")]
    NoMajority {
        /// Whether it may be in force, or come to be.
        may_be_chosen: bool,
    },
    /// Other changes were faster, again and again. A retry helps.
    #[error("the change conflicted with concurrent cluster changes {0} times in a row")]
    Races(u32),
    /// Too many changes wait already. A retry helps in a moment.
    #[error("too many settings changes are queued")]
    Busy,
    /// The node is stopping. Another one can do it.
    #[error("the node is stopping")]
    Stopping,
    /// The node has a fault. A retry does not help.
    #[error("{0}")]
    Internal(String),
}

/// Answers a request for all settings that the caller is shown.
pub(super) fn list(
    head: &Parts,
    buckets: &dyn Buckets,
    shows: impl Fn(&[u8]) -> bool,
) -> Result<Answer, Problem> {
    no_query(head)?;
    let mut all = buckets.list().map_err(|error| problem(&error))?;
    let before = (all.buckets.len(), all.restores.0.len());
    all.buckets.retain(|bucket, _| shows(bucket.as_bytes()));
    all.restores.0.retain(|_, lock| lock.scope().all(&shows));
    Ok(filtered(json(&all), before != (all.buckets.len(), all.restores.0.len())))
}

/// Answers `GET /v1/usage` with the buckets that the caller is shown.
pub(super) fn usage(mut usage: ClusterUsage, shows: impl Fn(&[u8]) -> bool) -> Answer {
    let before = usage.buckets.len();
    usage.buckets.retain(|bucket, _| shows(bucket.as_bytes()));
    filtered(json(&usage), usage.buckets.len() < before)
}

fn filtered(mut answer: Answer, hides_some: bool) -> Answer {
    if hides_some {
        // RFC 9110, 11.6.1: credentials might change the answer. The command line sends its token only when asked.
        answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    answer
}

/// Answers a read of one bucket's settings.
pub(super) fn get(
    head: &Parts,
    bucket: BucketName,
    buckets: &dyn Buckets,
) -> Result<Answer, Problem> {
    no_query(head)?;
    Ok(json(&buckets.settings(bucket).map_err(|error| problem(&error))?))
}

/// Answers a change of one bucket's settings, which the caller was allowed.
pub(super) async fn put<B>(
    (head, body): (Parts, B),
    bucket: BucketName,
    buckets: &dyn Buckets,
    (limits, budget): (&HttpLimits, &Budget),
) -> Result<Answer, Problem>
where
    B: Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let (force, timeout) = change_query(&head, limits)?;
    let (text, _taken) = body::read(body, &head.headers, (limits, BODY_MAX_BYTES), budget)
        .await
        .map_err(|problem| match problem.code() {
            Code::ValueTooLarge => problem.next("Send one JSON object of at most 4 KiB."),
            _ => problem,
        })?;
    let change = wanted(&text)?;
    let fixes_mode = change.mode.is_none()
        && !bucket.is_database()
        && buckets.settings(bucket.clone()).is_ok_and(|before| !before.declared);
    let changing =
        if force { buckets.force_change(bucket, change) } else { buckets.change(bucket, change) };
    let outcome = tokio::time::timeout(timeout, changing).await;
    let outcome = outcome.unwrap_or(Err(SettingsError::NoMajority { may_be_chosen: true }));
    let answer = outcome.map_err(|error| problem(&error))?;
    let warning = fixes_mode.then(|| {
        let mode = serde_json::to_string(&answer.settings.mode).unwrap_or_default();
        format!(
            "this first change declared the bucket and fixed its mode as {} for good; for another \
             mode, use a new bucket and name the mode in its first change",
            mode.trim_matches('"')
        )
    });
    Ok(json(&Changed { answer, warning }))
}

/// The response to a change.
#[derive(Serialize)]
struct Changed {
    #[serde(flatten)]
    answer: BucketAnswer,
    /// An effect that the caller did not ask for.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// The parameters `force` and `timeout`.
fn change_query(head: &Parts, limits: &HttpLimits) -> Result<(bool, Duration), Problem> {
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let force = match Vec::from_iter(pairs.clone().filter_map(|pair| pair.strip_prefix("force=")))[..]
    {
        [] | ["false"] => false,
        ["true"] => true,
        [_] => return Err(Problem::new(Code::BadQueryValue, "`force` must be true or false")),
        _ => return Err(Problem::new(Code::RepeatedQuery, "`force` is given more than once")),
    };
    Ok((force, timeout_in(pairs.filter(|pair| !pair.starts_with("force=")), limits)?))
}

/// The change in a body; an empty body changes nothing but declares the bucket.
fn wanted(text: &[u8]) -> Result<SettingsChange, Problem> {
    let text = text.trim_ascii();
    if text.is_empty() {
        return Ok(SettingsChange::default());
    }
    // Serde takes an array for a struct, field by field: nobody means that.
    if text[0] != b'{' {
        return Err(Problem::new(Code::BadSettings, "the body is not a JSON object"));
    }
    serde_json::from_slice(text).map_err(|error| Problem::new(Code::BadSettings, error.to_string()))
}

fn no_query(head: &Parts) -> Result<(), Problem> {
    match head.uri.query() {
        None | Some("") => Ok(()),
        Some(_) => Err(Problem::new(Code::UnknownQuery, "this route takes no parameters")),
    }
}

/// How long a change is waited for: the only parameter that it takes.
pub(super) fn timeout(head: &Parts, limits: &HttpLimits) -> Result<Duration, Problem> {
    timeout_in(head.uri.query().unwrap_or_default().split('&'), limits)
}

pub(super) fn timeout_in<'a>(
    pairs: impl Iterator<Item = &'a str>,
    limits: &HttpLimits,
) -> Result<Duration, Problem> {
    let mut given = None;
    for pair in pairs.filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if name != "timeout" {
            let shown: String = name.chars().take(64).collect();
            let detail = format!("unknown parameter `{shown}`; allowed: timeout");
            let next = "Send settings as JSON in the body: {\"ttl\": 60}.";
            return Err(Problem::new(Code::UnknownQuery, detail).next(next));
        }
        if given.is_some() {
            return Err(Problem::new(Code::RepeatedQuery, "`timeout` is given more than once"));
        }
        given = Some(query::timeout(value, limits.timeout_max)?);
    }
    Ok(given.unwrap_or(limits.timeout_default))
}

pub(super) fn problem(error: &SettingsError) -> Problem {
    let code = match error {
        SettingsError::NotFormed => Code::NotFormed,
        SettingsError::HasKeys { .. } => Code::BucketHasKeys,
        SettingsError::KeysUnchecked(cause) => write::problem(cause, false).code(),
        SettingsError::Refused(BucketRefused::ModeFixed { .. }) => Code::BucketModeFixed,
        SettingsError::Refused(BucketRefused::TooMany) => Code::TooManyBuckets,
        SettingsError::Refused(_) | SettingsError::Illegal { .. } => Code::ImpossibleSettings,
        SettingsError::NoMajority { .. } | SettingsError::Races(_) => Code::NoMajority,
        SettingsError::Restore(RestoreRefused::Locked | RestoreRefused::Behind) => Code::Restoring,
        SettingsError::Restore(RestoreRefused::Ended) => Code::RestoreEnded,
        SettingsError::Restore(_) => Code::RestoreConflict,
        SettingsError::Busy => Code::Overloaded,
        SettingsError::Stopping => Code::NotServing,
        SettingsError::Internal(_) => Code::Internal,
    };
    let problem = Problem::new(code, error.to_string());
    match error {
        SettingsError::Refused(BucketRefused::ModeFixed { mode, .. }) => {
            problem.with("mode", serde_json::to_value(mode).unwrap_or_default())
        }
        SettingsError::Refused(BucketRefused::TooMany) => {
            problem.with("limit", kvasir_core::ring::check::MAX_BUCKETS as u64)
        }
        SettingsError::KeysUnchecked(_) => {
            problem.next("Try again when the nodes are back; force=true skips the check.")
        }
        SettingsError::Illegal { rule, .. } => problem.with("rule", rule.as_str()),
        SettingsError::NoMajority { may_be_chosen } => {
            problem.with("may_be_chosen", *may_be_chosen).retry_after_ms(1_000)
        }
        SettingsError::Restore(_) if code == Code::Restoring => {
            problem.retry_after_ms(1_000).not_begun()
        }
        SettingsError::Races(_) => problem.with("may_be_chosen", false).retry_after_ms(1_000),
        SettingsError::Busy | SettingsError::NotFormed | SettingsError::Stopping => {
            problem.retry_after_ms(1_000)
        }
        _ => problem,
    }
}
