//! Reconciles a `KVUser`: writes its status, and then at most one of its Secrets. Reconciling the
//! cluster later copies the token hashes from that status into the nodes' access file.

use std::time::Duration;

use super::{Operator, ReconcileError};
use crate::apply::ApplyError;
use crate::crd::KVUser;
use crate::events;
use crate::observe::{access, secrets};
use crate::plan::user::{self, UserSnapshot};

impl Operator {
    /// Returns the requeue delay. `write_error` is why the previous Secret write failed.
    pub async fn reconcile_user(
        &self,
        namespace: &str,
        name: &str,
        write_error: Option<String>,
    ) -> Result<Option<Duration>, ReconcileError> {
        let Some(user) = self.read::<KVUser>(namespace, name).await? else { return Ok(None) };
        let client = &self.apply_context.client;
        let cluster = self.read_cluster(namespace, &user.spec.cluster).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            return Ok(Some(user::IDLE_REQUEUE));
        }
        let (file, ca) = match &cluster {
            Some(cluster) => {
                (access::index(client, cluster).await?, secrets::read_ca(client, cluster).await?)
            }
            None => (None, None),
        };
        let [tokens, connection] = access::user_secrets(client, &user).await?;
        let buckets = access::buckets(client, &user, cluster.as_ref(), &tokens).await?;
        let supplied = access::supplied_token(client, &user).await?;
        let failed = |reason| {
            ReconcileError::Write(ApplyError::Api {
                step: "create a token".to_owned(),
                message: reason,
            })
        };
        let random = (self.apply_context.generate_token)().map_err(failed)?;
        let snapshot = UserSnapshot {
            now: (self.clock)(),
            user,
            cluster,
            file,
            ca,
            tokens,
            connection,
            buckets,
            supplied,
            random_secret: random,
            write_error,
        };
        let planned = user::plan(&snapshot);
        let old = snapshot.user.status.clone().unwrap_or_default();
        if planned.status != old {
            let status_events =
                events::condition_events(&old.conditions, &planned.status.conditions);
            let user = KVUser { status: Some(planned.status), ..snapshot.user.clone() };
            self.write_status(&user).await?;
            self.publish_events(&user, &status_events).await;
        }
        if let Some(user::SecretWrite { secret, expected_version, data }) = planned.write {
            self.run_write(
                "write_user_secret",
                self.apply_context.put_secret(
                    (&secret, &expected_version),
                    data,
                    "write a user's Secret",
                ),
            )
            .await?;
        }
        if planned.revision_lowered {
            let message =
                "spec.token.revision was lowered, which keeps the token: raise it to rotate";
            let event = events::StatusEvent::failed("RevisionLowered", message);
            self.publish_events(&snapshot.user, &[event]).await;
        }
        Ok(Some(planned.requeue))
    }
}
