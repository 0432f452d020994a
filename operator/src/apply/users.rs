//! Creates a cluster's first user.

use kube::ResourceExt;
use serde_json::Value;

use super::secrets::post_params;
use super::{ApplyContext, ApplyError, from_kube_error};
use crate::crd::{KVCluster, KVUser};

impl ApplyContext {
    pub(super) async fn create_user(
        &self,
        cluster: &KVCluster,
        user: &Value,
        action: &str,
    ) -> Result<(), ApplyError> {
        let user: KVUser = serde_json::from_value(user.clone())
            .map_err(|_| ApplyError::UnsafePlan(action.to_owned()))?;
        let name = user.name_any();
        match self.api::<KVUser>(cluster).create(&post_params(), &user).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                Err(ApplyError::NameTaken(format!("KVUser {name}")))
            }
            Err(error) => Err(from_kube_error(error, action, &name)),
        }
    }
}
