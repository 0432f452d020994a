//! Reconciles a `KVUser`: observe, plan, status, one write. The access file is written by the cluster's pass.

use std::time::Duration;

use super::{Operator, PassError};
use crate::apply::ApplyError;
use crate::crd::{KVCluster, KVUser};
use crate::events;
use crate::observe::{access, secrets};
use crate::plan::user::{self, Seen};

impl Operator {
    /// One pass over a `KVUser`; `refused` is why its last write failed. Returns when to look again.
    ///
    /// # Errors
    /// As for a pass over a cluster.
    pub async fn keep_user(
        &self,
        namespace: &str,
        name: &str,
        refused: Option<String>,
    ) -> Result<Option<Duration>, PassError> {
        let Some(user) = self.read::<KVUser>(namespace, name).await? else { return Ok(None) };
        let client = &self.hands.client;
        let cluster = self.read::<KVCluster>(namespace, &user.spec.cluster).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            return Ok(Some(user::AT_REST));
        }
        let (file, ca) = match &cluster {
            Some(cluster) => {
                (access::index(client, cluster).await?, secrets::ca(client, cluster).await?)
            }
            None => (None, None),
        };
        let [tokens, connection] = access::of_user(client, &user).await?;
        let buckets = access::buckets(client, &user, cluster.as_ref(), &tokens).await?;
        let supplied = access::supplied_token(client, &user).await?;
        let failed =
            |why| PassError::Write(ApplyError::Api { step: "create a token".to_owned(), why });
        let random = (self.hands.draw)().map_err(failed)?;
        let seen = Seen {
            now: (self.clock)(),
            user,
            cluster,
            file,
            ca,
            tokens,
            connection,
            buckets,
            supplied,
            random,
            refused,
        };
        let planned = user::plan(&seen);
        let old = seen.user.status.clone().unwrap_or_default();
        if planned.status != old {
            let notes = events::changes(&old.conditions, &planned.status.conditions);
            let user = KVUser { status: Some(planned.status), ..seen.user.clone() };
            self.write(&user).await?;
            self.say(&user, &notes).await;
        }
        if let Some(user::Write { secret, instead_of, data }) = planned.write {
            self.perform(
                "write_user_secret",
                self.hands.put_secret((&secret, &instead_of), data, "write a user's Secret"),
            )
            .await?;
        }
        if planned.is_lowered {
            let message =
                "spec.token.revision was lowered, which keeps the token: raise it to rotate";
            self.say(&seen.user, &[events::Note::failed("RevisionLowered", message)]).await;
        }
        Ok(Some(planned.requeue))
    }
}
