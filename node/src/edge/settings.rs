//! Bucket settings as the client port of one worker sees them: read from the view, changed through the
//! control thread.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use kvasir_core::admin_api::{BucketAnswer, BucketList};
use kvasir_core::ring::{BucketName, RestoreLock, SettingsChange};

use crate::cluster::ProposeError;
use crate::cluster::{BucketChange, ChangeError, ControlHandle};
use crate::edge::http::buckets::{Buckets, SettingsError};
use crate::replica::{Formed, Views};

/// The settings of all buckets, for one worker.
pub struct Settings {
    /// Document and member list.
    pub views: Arc<Views>,
    /// The control thread.
    pub control: ControlHandle,
}

impl Settings {
    fn formed(&self) -> Result<Arc<Formed>, SettingsError> {
        self.views.load().formed.clone().ok_or(SettingsError::NotFormed)
    }
}

impl Buckets for Settings {
    fn settings(&self, bucket: BucketName) -> Result<BucketAnswer, SettingsError> {
        Ok(BucketAnswer::of(self.formed()?.ring.document(), bucket))
    }

    fn list(&self) -> Result<BucketList, SettingsError> {
        Ok(BucketList::of(self.formed()?.ring.document()))
    }

    fn change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketAnswer, SettingsError>> {
        Box::pin(async move {
            let changed = self.control.change(BucketChange::Settings(bucket.clone(), change)).await;
            changed.map(|document| BucketAnswer::of(&document, bucket)).map_err(told)
        })
    }

    fn clear(&self, bucket: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>> {
        Box::pin(async move {
            self.control
                .change(BucketChange::Clear(bucket))
                .await
                .map(|document| document.epoch)
                .map_err(told)
        })
    }

    fn admit(&self, bucket: &[u8], holder: Option<u64>) -> Result<(), SettingsError> {
        self.views.peek(|view| {
            let document = view.formed.as_ref().ok_or(SettingsError::NotFormed)?.ring.document();
            Ok(document.restores.admit(document.epoch, bucket, holder)?)
        })
    }

    fn lock(
        &self,
        id: u64,
        lock: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>> {
        Box::pin(async move {
            self.control.change(BucketChange::Restore(id, lock)).await.map(drop).map_err(told)
        })
    }
}

/// What the client is told of a failed change.
fn told(error: ChangeError) -> SettingsError {
    match error {
        ChangeError::Refused(refused) => SettingsError::Refused(refused),
        ChangeError::Restore(refused) => SettingsError::Restore(refused),
        ChangeError::OldMember(..) => {
            SettingsError::Illegal { rule: "member_too_old".to_owned(), detail: error.to_string() }
        }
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
