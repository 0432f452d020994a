//! Writes the status of resources, conditional on the resource version that was read.

use std::fmt::Debug;

use kube::api::{Api, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ApplyContext, ApplyError, from_kube_error};
use crate::crd::{KVCluster, KVClusterStatus};
use crate::observe::with_timeout;
use crate::render::names;

impl ApplyContext {
    /// Writes a cluster's status. The status records the running operation, so if two operators
    /// race to start one, the loser gets [`ApplyError::Changed`] and does nothing.
    pub async fn write_status(
        &self,
        cluster: &KVCluster,
        status: &KVClusterStatus,
    ) -> Result<KVCluster, ApplyError> {
        let mut object = cluster.clone();
        object.status = Some(status.clone());
        self.replace_status(&object).await
    }

    pub async fn replace_status<K>(&self, object: &K) -> Result<K, ApplyError>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned
            + Serialize,
    {
        let namespace = object.namespace().unwrap_or_default();
        let api: Api<K> = Api::namespaced(self.client.clone(), &namespace);
        let mut object = object.clone();
        object.meta_mut().managed_fields = None;
        let params = PostParams { field_manager: Some(names::MANAGER.to_owned()), dry_run: false };
        let name = object.name_any();
        let written = with_timeout(api.replace_status(&name, &params, &object)).await;
        written.map_err(|error| from_kube_error(error, "write the status", &name))
    }
}
