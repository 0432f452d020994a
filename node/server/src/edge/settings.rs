//! Implements [`Buckets`]: reads the cluster view, and submits changes to the control thread.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_admin_api::{BucketList, BucketResponse};
use kvasir_commands::RequestBuilder;
use kvasir_core::ring::{BucketName, DATABASES, Mode, RestoreLock, SettingsChange};
use tokio::time::Instant;

use super::buckets::{Buckets, SettingsError};
use crate::cluster::ProposeError;
use crate::cluster::{BucketChange, ChangeError, ControlHandle, initial_mode};
use crate::coordinator::{ModeEffect, RequestError, Worker};
use crate::replica::{FormedCluster, SharedView};
use crate::shard::ShardHandle;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

pub struct ClusterBuckets {
    pub views: Arc<SharedView>,
    pub control: ControlHandle,
    pub shard: ShardHandle,
    /// Used to list the keys of a bucket before its mode changes.
    pub coordinator: Rc<Worker>,
}

impl ClusterBuckets {
    fn formed(&self) -> Result<Arc<FormedCluster>, SettingsError> {
        self.views.load().formed.clone().ok_or(SettingsError::NotFormed)
    }

    /// Refuses to declare a bucket with a mode under which its keys would read differently.
    async fn check_mode(
        &self,
        bucket: &BucketName,
        mode: Option<Mode>,
    ) -> Result<(), SettingsError> {
        let formed = self.formed()?;
        let document = formed.ring.document();
        let Some(mode) = mode.or(initial_mode(document, bucket)) else { return Ok(()) };
        let reads_alike = (mode == Mode::Siblings) == (document.defaults.mode == Mode::Siblings);
        if reads_alike || document.buckets.contains_key(bucket) {
            return Ok(());
        }
        let certain = match self.coordinator.mode_effect(bucket).await {
            Ok(ModeEffect::None) => return Ok(()),
            // Another node declared the bucket meanwhile, so its mode can no longer change.
            _ if self.is_declared_by_now(bucket).await? => return Ok(()),
            Ok(effect) => effect == ModeEffect::ChangesValues,
            Err(cause) => return Err(SettingsError::KeysUnchecked(cause)),
        };
        Err(SettingsError::HasKeys { bucket: bucket.to_string(), certain })
    }

    /// Asks the other members too, since keys can be seen before the document that declared them.
    async fn is_declared_by_now(&self, bucket: &BucketName) -> Result<bool, SettingsError> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let epoch = self.views.load().epoch();
            if self.settings(bucket.clone())?.declared {
                return Ok(true);
            }
            let Some(holder) = self.coordinator.member_ahead_of(epoch, deadline).await else {
                return Ok(self.settings(bucket.clone())?.declared);
            };
            self.control.pull(holder, epoch + 1);
            if !self.views.wait_for_epoch(epoch + 1, deadline).await {
                let reason = "a newer cluster document did not arrive in time".to_owned();
                return Err(SettingsError::KeysUnchecked(RequestError::NotServing { reason }));
            }
        }
    }
}

impl Buckets for ClusterBuckets {
    fn databases(&self) -> (u16, u16) {
        let bits =
            |formed: &Arc<FormedCluster>| (formed.declared_databases, formed.serial_databases);
        self.views.peek(|view| view.formed.as_ref().map(bits).unwrap_or_default())
    }

    fn settings(&self, bucket: BucketName) -> Result<BucketResponse, SettingsError> {
        Ok(BucketResponse::from_document(self.formed()?.ring.document(), bucket))
    }

    fn list(&self) -> Result<BucketList, SettingsError> {
        let view = self.views.load();
        let ring = &view.formed.as_ref().ok_or(SettingsError::NotFormed)?.ring;
        let has_floor = ring.document().feature_level.has_10();
        let fence_floor_us = has_floor.then(|| self.coordinator.replica.clock().fence_floor_us());
        Ok(BucketList { fence_floor_us, ..BucketList::from_document(ring.document()) }
            .with_owners_up(ring, |node| view.rank(node) < 2))
    }

    fn admission_advice(&self) -> Option<String> {
        self.views.load().admission_advice()
    }

    fn change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketResponse, SettingsError>> {
        Box::pin(async move {
            // The first Redis command declares its database, and must not keep a client here.
            if self.views.load().is_cut_off {
                return Err(SettingsError::NoMajority { may_be_chosen: false });
            }
            self.check_mode(&bucket, change.mode).await?;
            self.force_change(bucket, change).await
        })
    }

    fn force_change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketResponse, SettingsError>> {
        Box::pin(async move {
            let changed = self.control.change(BucketChange::Settings(bucket.clone(), change)).await;
            changed
                .map(|document| BucketResponse::from_document(&document, bucket))
                .map_err(to_settings_error)
        })
    }

    fn clear(&self, bucket: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>> {
        Box::pin(async move {
            self.control
                .change(BucketChange::Clear(bucket))
                .await
                .map(|document| document.epoch)
                .map_err(to_settings_error)
        })
    }

    fn confirm_leader(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(async {
            self.shard.run(RequestBuilder::new(false).finish(), false).await.result.is_ok()
        })
    }

    fn settle(&self, bucket: &[u8]) -> LocalBoxFuture<'_, bool> {
        let (_, serial) = self.databases();
        let is_listed = |name: &str| bucket.is_empty() || bucket == name.as_bytes();
        let is_needed =
            (0..).zip(DATABASES).any(|(at, name)| serial >> at & 1 == 1 && is_listed(name));
        Box::pin(async move { !is_needed || self.shard.settle().await.is_ok() })
    }

    fn check_restore_locks(
        &self,
        bucket: &[u8],
        lock_id: Option<u64>,
    ) -> Result<(), SettingsError> {
        self.views.peek(|view| {
            let document = view.formed.as_ref().ok_or(SettingsError::NotFormed)?.ring.document();
            Ok(document.restores.admit(document.epoch, bucket, lock_id)?)
        })
    }

    fn spread_changes(&self, deadline: Instant) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.coordinator.spread_document(deadline))
    }

    fn lock(
        &self,
        id: u64,
        lock: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>> {
        Box::pin(async move {
            self.control
                .change(BucketChange::Restore(id, lock))
                .await
                .map(drop)
                .map_err(to_settings_error)
        })
    }
}

fn to_settings_error(error: ChangeError) -> SettingsError {
    match error {
        ChangeError::Refused(refused) => SettingsError::Refused(refused),
        ChangeError::Restore(refused) => SettingsError::Restore(refused),
        ChangeError::Races(times) => SettingsError::Races(times),
        ChangeError::Busy => SettingsError::Busy,
        ChangeError::Stopping => SettingsError::Stopping,
        ChangeError::Propose(ProposeError::NoCluster) => SettingsError::NotFormed,
        ChangeError::Propose(ProposeError::NoMajority { may_be_chosen }) => {
            SettingsError::NoMajority { may_be_chosen }
        }
        ChangeError::Propose(ProposeError::Illegal { code, detail }) => {
            SettingsError::Illegal { rule: code, detail }
        }
        ChangeError::Propose(ProposeError::Stale(_)) => SettingsError::Races(1),
        ChangeError::Propose(error @ ProposeError::Fork(_)) => {
            SettingsError::Internal(error.to_string())
        }
    }
}
