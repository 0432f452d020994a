//! Reading and changing bucket settings over HTTP.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_admin_api::{BucketList, BucketResponse};
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::document::buckets::{DeclareOutcome, declare};
use kvasir_core::ring::planner::first::NewCluster;
use kvasir_core::ring::{
    BucketName, BucketSettings, Document, Member, MemberState, RestoreLock, SettingsChange,
    TokenSecret,
};
use serde_json::json;

use super::{Access, Harness, HttpLimits, Port, run};
use crate::edge::buckets::{Buckets, SettingsError};

/// Bucket settings in a local cluster document, changed without consensus.
pub(super) struct MemoryBuckets {
    document: RefCell<Document>,
    /// If set, every change fails with this error.
    failure: RefCell<Option<SettingsError>>,
}

impl MemoryBuckets {
    pub(super) fn new() -> Self {
        let member = Member {
            machine: "m".into(),
            rack: String::new(),
            zone: String::new(),
            datacenter: "dc1".into(),
            weight: 100,
            state: MemberState::Active,
        };
        let (document, _) = Document::first(NewCluster {
            cluster_id: ClusterId::from_bytes([7; 16]),
            cluster_name: "test".into(),
            seed: 1,
            token_secret: TokenSecret([9; 32]),
            partition_bits: 0,
            members: BTreeMap::from([(NodeId::from_bytes([1; 16]), member)]),
            replication: BTreeMap::from([("dc1".to_owned(), 1)]),
            defaults: BucketSettings::default(),
        })
        .unwrap();
        let document = RefCell::new(document);
        Self { document, failure: RefCell::default() }
    }
}

impl Buckets for MemoryBuckets {
    fn clear(&self, _: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }

    fn check_restore_locks(
        &self,
        bucket: &[u8],
        lock_id: Option<u64>,
    ) -> Result<(), SettingsError> {
        let document = self.document.borrow();
        Ok(document.restores.admit(document.epoch, bucket, lock_id)?)
    }

    fn lock(
        &self,
        id: u64,
        lock: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>> {
        async move {
            let mut document = self.document.borrow_mut();
            let restores = document.restores.with_lock(document.epoch, id, lock.as_ref())?;
            *document = Document { restores, ..document.child() };
            Ok(())
        }
        .boxed_local()
    }

    fn settings(&self, bucket: BucketName) -> Result<BucketResponse, SettingsError> {
        Ok(BucketResponse::from_document(&self.document.borrow(), bucket))
    }

    fn list(&self) -> Result<BucketList, SettingsError> {
        Ok(BucketList::from_document(&self.document.borrow()))
    }

    fn change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketResponse, SettingsError>> {
        async move {
            if let Some(failure) = self.failure.borrow().clone() {
                return Err(failure);
            }
            let declared = declare(&self.document.borrow(), &bucket, &change)?;
            if let DeclareOutcome::Child(child) = declared {
                *self.document.borrow_mut() = *child;
            }
            self.settings(bucket)
        }
        .boxed_local()
    }
}

const CARTS: &str = "/v1/buckets/carts";

#[test]
fn bucket_is_declared_changed_and_listed() {
    run(async {
        let harness = Harness::new();
        let before = harness.get(CARTS, "").await;
        assert_eq!((before.status, before.header("content-type")), (200, "application/json"));
        let defaults = json!({"r": "quorum", "w": "quorum", "durability": "group", "sloppy": true,
            "ttl": null, "mode": "siblings"});
        let expected =
            json!({"bucket": "carts", "declared": false, "settings": defaults, "epoch": 1});
        assert_eq!(before.json(), expected);
        let put = harness.put(CARTS, "", r#" {"ttl": 60, "r": "one"} "#).await;
        assert_eq!((put.status, put.json()["settings"]["ttl"].as_u64()), (200, Some(60)));
        assert_eq!((&put.json()["declared"], &put.json()["epoch"]), (&json!(true), &json!(2)));
        let put = harness.put(CARTS, "", r#"{"ttl": null}"#).await;
        assert_eq!(put.json()["settings"]["r"], "one", "omitted settings are kept");
        assert_eq!(put.json()["settings"]["ttl"], json!(null));
        let again = harness.put(CARTS, "", r#"{"ttl": null}"#).await;
        assert_eq!((again.status, &again.json()["epoch"]), (200, &json!(3)), "nothing to change");
        let empty = harness.put("/v1/buckets/a%2Fb", "", "").await;
        assert_eq!((empty.status, &empty.json()["bucket"]), (200, &json!("a/b")));
        let list = harness.get("/v1/buckets", "").await.json();
        assert_eq!((&list["epoch"], &list["defaults"]), (&json!(4), &defaults));
        assert_eq!(list["buckets"]["a/b"], defaults);
        assert_eq!(list["buckets"]["carts"]["r"], "one");
        assert_eq!(list["buckets"].as_object().unwrap().len(), 2);
        assert_eq!(harness.request("HEAD", CARTS, "", b"").await.status, 200);
    });
}

#[test]
fn invalid_settings_are_rejected_without_effect() {
    run(async {
        let harness = Harness::new();
        harness.put(CARTS, "", "{}").await;
        let long = format!("{{\"r\": \"{}\"}}", "x".repeat(5_000));
        for (target, body, status, code) in [
            (CARTS, r#"{"n": 3}"#, 400, "bad_settings"),
            (CARTS, r#"{"r": "most"}"#, 400, "bad_settings"),
            (CARTS, r#"{"ttl": "60s"}"#, 400, "bad_settings"),
            (CARTS, r#"["one"]"#, 400, "bad_settings"),
            (CARTS, r#"{"ttl": 60"#, 400, "bad_settings"),
            (CARTS, r#"{"ttl": 60} {}"#, 400, "bad_settings"),
            (CARTS, r#"{"mode": "lastWriteWins"}"#, 409, "bucket_mode_fixed"),
            (CARTS, r#"{"w": "2"}"#, 422, "impossible_settings"),
            (CARTS, r#"{"ttl": 0}"#, 422, "impossible_settings"),
            (CARTS, &long, 413, "value_too_large"),
            ("/v1/buckets/carts?ttl=60s", "{}", 400, "unknown_query"),
            ("/v1/buckets/carts?timeout=1s&timeout=1s", "{}", 400, "repeated_query"),
            ("/v1/buckets/carts?timeout=2h", "{}", 400, "bad_query_value"),
            ("/v1/buckets", "{}", 405, "method_not_allowed"),
            ("/v1/buckets/a/b", "{}", 404, "unknown_route"),
        ] {
            let reply = harness.put(target, "", body).await;
            assert_eq!((reply.status, reply.code().as_str()), (status, code), "{target} {body}");
        }
        let gone = harness.request("DELETE", CARTS, "", b"").await;
        assert_eq!((gone.status, gone.header("allow")), (405, "GET, HEAD, PUT"));
        assert_eq!(harness.get("/v1/buckets?prefix=a", "").await.code(), "unknown_query");
        assert_eq!(harness.buckets.document.borrow().epoch, 2, "nothing changed");
        let fixed = harness.put(CARTS, "", r#"{"mode": "lastWriteWins"}"#).await;
        assert_eq!(fixed.json()["mode"], "siblings");
    });
}

#[test]
fn failures_report_whether_the_change_may_apply() {
    run(async {
        let harness = Harness::new();
        let no_majority = |may_be_chosen| SettingsError::NoMajority { may_be_chosen };
        for (failure, status, code, may_be_chosen) in [
            (no_majority(true), 503, "no_majority", json!(true)),
            (no_majority(false), 503, "no_majority", json!(false)),
            (SettingsError::Races(5), 503, "no_majority", json!(false)),
            (SettingsError::Busy, 503, "overloaded", json!(null)),
            (SettingsError::NotFormed, 503, "not_formed", json!(null)),
            (SettingsError::Stopping, 503, "not_serving", json!(null)),
            (SettingsError::Internal("forked".into()), 500, "internal", json!(null)),
        ] {
            *harness.buckets.failure.borrow_mut() = Some(failure);
            let reply = harness.put(CARTS, "", "{}").await;
            assert_eq!((reply.status, reply.code().as_str()), (status, code));
            assert_eq!(reply.json()["may_be_chosen"], may_be_chosen);
        }
    });
}

#[test]
fn settings_changes_require_the_admin_token() {
    run(async {
        let access = Access::new(true, None, false).for_listener(Port::Http, "0.0.0.0:8098");
        access.authenticator().replace_admin_token("right");
        let harness = Harness::with_access(access, HttpLimits::default(), 8);
        let without = harness.put(CARTS, "", "{}").await;
        assert_eq!((without.status, without.code().as_str()), (401, "token_required"));
        assert_eq!(without.header("www-authenticate"), "Bearer");
        let wrong = harness.put(CARTS, "Authorization: Bearer wrong\r\n", "{}").await;
        assert_eq!((wrong.status, wrong.code().as_str()), (403, "token_refused"));
        assert_eq!(harness.get(CARTS, "").await.json()["declared"], false);
        let right = harness.put(CARTS, "Authorization: Bearer right\r\n", "{}").await;
        assert_eq!(right.status, 200);
    });
}
