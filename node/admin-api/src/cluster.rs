//! Forming the cluster and changing the cluster document.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::problem::{Problem, code};
use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{
    AtomicMode, BucketSettings, Document, DocumentHash, Durability, Mode, SealedDocument,
};

/// `POST /v1/cluster/recover`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RecoverRequest {
    /// The members to give up for good.
    pub lost: BTreeSet<NodeId>,
    /// Go on even if acknowledged writes may exist only on them.
    pub accept_loss: bool,
    /// Use volumes that were rolled back, as they are.
    pub trust_volumes: bool,
}

/// `POST /v1/cluster/init`: forms the cluster, once. The response is a [`DocumentResponse`] with
/// epoch 1.
///
/// The receiving node generates the cluster ID, the seed and the token secret, and plans the first
/// partition table. All named nodes must be blank and must accept epoch 1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct InitRequest {
    /// A human-readable name of 1 to 63 characters.
    pub cluster_name: String,
    /// The replication factor of each data center. It cannot be changed later.
    pub replication: BTreeMap<String, u32>,
    /// log2 of the number of partitions. The default gives about 64 partition replicas per node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_bits: Option<u8>,
    /// The initial members, by node ID or peer address (`host:port`), including the receiving node.
    pub nodes: Vec<String>,
    /// Data centers without replicas, whose members only vote on the cluster document.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<String>,
    /// Settings of undeclared buckets. Omitted fields get their built-in values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defaults: Option<BucketDefaults>,
    /// Form the cluster with all buckets locked until a backup has been restored into it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub await_restore: bool,
}

impl InitRequest {
    /// The name of a cluster that was given none.
    pub const DEFAULT_NAME: &str = "kvasir";
}

/// Bucket settings in a request. Every field is optional.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BucketDefaults {
    /// Read consistency level. Defaults to `quorum`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r: Option<ConsistencyLevel>,
    /// Write consistency level. Defaults to `quorum`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub w: Option<ConsistencyLevel>,
    /// `memory`, `periodic`, `group` (the default) or `each`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// Whether fallback replicas count toward a quorum when owners are down. Defaults to `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// TTL in seconds for writes that specify none. By default, values do not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
    /// `siblings` (the default) or `lastWriteWins`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// `off`, `conditional` (the default) or `all`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub atomic: Option<AtomicMode>,
}

impl BucketDefaults {
    pub fn settings(&self) -> BucketSettings {
        let built_in = BucketSettings::default();
        BucketSettings {
            r: self.r.unwrap_or(built_in.r),
            w: self.w.unwrap_or(built_in.w),
            durability: self.durability.unwrap_or(built_in.durability),
            sloppy: self.sloppy.unwrap_or(built_in.sloppy),
            ttl: self.ttl.or(built_in.ttl),
            mode: self.mode.unwrap_or(built_in.mode),
            atomic: self.atomic.unwrap_or(AtomicMode::Conditional),
        }
    }
}

/// `PUT /v1/cluster/document`: proposes the next cluster document, and responds with a
/// [`DocumentResponse`] once a majority has accepted it. If the parent is outdated, the response is
/// a 409 `stale_parent` whose `newest` field holds the current document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DocumentPut {
    /// Hash of the document that this one follows (lower-case hexadecimal).
    pub parent_hash: String,
    /// The whole next document; its epoch is the parent's plus one.
    pub document: Value,
}

/// A committed document. Response of `GET` and `PUT /v1/cluster/document` and of `init`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DocumentResponse {
    pub epoch: u64,
    /// Hash of the whole document, including the secret, in lower-case hexadecimal. It is the
    /// `parentHash` of the next document.
    pub hash: String,
    /// The document. Its `tokenSecret` is left empty for callers without a bearer token on a
    /// non-loopback listener. Such a redacted document cannot be used in a `PUT`.
    pub document: Value,
}

impl DocumentPut {
    /// Returns the parent's hash and the document, or a `malformed_body` naming the invalid field.
    pub fn parse(self) -> Result<(DocumentHash, Document), Problem> {
        let parent = self.parent_hash.parse().map_err(|reason: &'static str| {
            Problem::new(code::MALFORMED_BODY, format!("`parentHash`: {reason}"))
        })?;
        Ok((parent, parse_document(self.document)?))
    }
}

impl DocumentResponse {
    pub fn new(sealed: &SealedDocument, include_secret: bool) -> Self {
        let document: &Document = sealed;
        let document = serde_json::to_value(document)
            .expect("plain structs with string keys have a JSON form");
        let mut response = Self { epoch: sealed.epoch, hash: sealed.hash().to_string(), document };
        if !include_secret {
            response.hide_secret();
        }
        response
    }

    /// Clears the token secret. The result is for display only, and is not a valid document.
    pub fn hide_secret(&mut self) {
        if let Some(secret) = self.document.get_mut("tokenSecret") {
            *secret = Value::String(String::new());
        }
    }

    /// Parses the document. Fails with `malformed_body` if this version cannot read it.
    pub fn parse(self) -> Result<Document, Problem> {
        parse_document(self.document)
    }
}

fn parse_document<T: DeserializeOwned>(value: Value) -> Result<T, Problem> {
    serde_json::from_value(value)
        .map_err(|error| Problem::new(code::MALFORMED_BODY, format!("`document`: {error}")))
}
