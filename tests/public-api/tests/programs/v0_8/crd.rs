//! Uses the public items of `kvasir_operator::crd` as of 0.8 (483c531). Never edit this file.

use kvasir_operator::crd;

fn names_in_crd() {
    use crd::{
        AccessMode, AccessSpec, AccessState, BackupFailure, BackupMade, BucketAtomic,
        BucketDurability, BucketMode, BucketSettings, ClientService, DEFAULT_RACK,
        DatacenterFactor, Destination, DisruptionBudget, FreeForm, Grant, IssuerRef, JobResources,
        Jobs, KVBackup, KVBackupSchedule, KVBackupScheduleSpec, KVBackupScheduleStatus,
        KVBackupSpec, KVBackupStatus, KVBucket, KVBucketSpec, KVBucketStatus, KVCluster,
        KVClusterSpec, KVClusterStatus, KVUser, KVUserSpec, KVUserStatus, Keep, Monitoring,
        NetworkPolicySpec, NodeState, NodeStatus, ObjectMetadata, Operation, OperationStep,
        OperationType, Permission, Place, PullPolicy, Rack, RackStorage, RepairRecord, RepairSpec,
        Replication, Resources, RestoreFrom, RestoreStatus, Retention, Ring, RingStatus, RunPhase,
        S3Destination, S3Place, SecretName, ServiceType, Storage, TlsLevel, TlsLevels, TlsSpec,
        TlsState, TokenSource, TokenSpec, Topology, USUAL_WEIGHT, UpdateStrategy, UpdateType,
        VolumeDestination, VolumePlace, condition, crds, files,
    };
}

fn names_in_crd_condition() {
    use crd::condition::{
        ALL, AVAILABLE, BACKUP_OVERDUE, DEGRADED, HIBERNATED, INITIALIZED, PAUSED, PROGRESSING,
        READY, REBALANCE_PENDING, REPAIR_OVERDUE, REVOCATION_PENDING, STALLED, VALID,
    };
}

mod uses_kv_backup {
    use kvasir_operator::crd;
    fn new(name: &str, spec: crd::KVBackupSpec) -> crd::KVBackup {
        crd::KVBackup::new(name, spec)
    }
    fn literal(
        metadata: kube::core::ObjectMeta,
        spec: crd::KVBackupSpec,
        status: Option<crd::KVBackupStatus>,
    ) -> crd::KVBackup {
        crd::KVBackup { metadata, spec, status }
    }
    fn traits(
        it: crd::KVBackup,
    ) -> impl Clone
    + std::fmt::Debug
    + PartialEq
    + serde::Serialize
    + serde::de::DeserializeOwned
    + kube::CustomResourceExt
    + kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
    + Send
    + Sync {
        it
    }
}

mod uses_kv_backup_spec {
    use kvasir_operator::crd;
    fn literal(
        cluster: String,
        place: crd::Destination,
        buckets: Vec<String>,
        allow_without_quorum: bool,
        service_account_name: Option<String>,
        active_deadline_seconds: i64,
    ) -> crd::KVBackupSpec {
        crd::KVBackupSpec {
            cluster,
            place,
            buckets,
            allow_without_quorum,
            service_account_name,
            active_deadline_seconds,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVBackupSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_kv_backup_status {
    use kvasir_operator::crd;
    fn literal(
        observed_generation: Option<i64>,
        phase: crd::RunPhase,
        backup: Option<String>,
        keys: Option<i64>,
        value_bytes: Option<i64>,
        stored_bytes: Option<i64>,
        started_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        completed_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        message: String,
        conditions: Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition>,
    ) -> crd::KVBackupStatus {
        crd::KVBackupStatus {
            observed_generation,
            phase,
            backup,
            keys,
            value_bytes,
            stored_bytes,
            started_at,
            completed_at,
            message,
            conditions,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVBackupStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_run_phase {
    use kvasir_operator::crd;
    fn variants(it: crd::RunPhase) {
        {
            use crd::RunPhase::{Failed, Pending, Running, Succeeded};
        }
        match it {
            crd::RunPhase::Pending => {}
            crd::RunPhase::Running => {}
            crd::RunPhase::Succeeded => {}
            crd::RunPhase::Failed => {}
        }
    }
    fn is_over(this: crd::RunPhase) -> bool {
        crd::RunPhase::is_over(this)
    }
    fn traits(
        it: crd::RunPhase,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_bucket_atomic {
    use kvasir_operator::crd;
    fn variants(it: crd::BucketAtomic) {
        {
            use crd::BucketAtomic::{All, Conditional, Off};
        }
        match it {
            crd::BucketAtomic::Off => {}
            crd::BucketAtomic::Conditional => {}
            crd::BucketAtomic::All => {}
        }
    }
    fn traits(
        it: crd::BucketAtomic,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_bucket_durability {
    use kvasir_operator::crd;
    fn variants(it: crd::BucketDurability) {
        {
            use crd::BucketDurability::{Each, Group, Memory, Periodic};
        }
        match it {
            crd::BucketDurability::Memory => {}
            crd::BucketDurability::Periodic => {}
            crd::BucketDurability::Group => {}
            crd::BucketDurability::Each => {}
        }
    }
    fn traits(
        it: crd::BucketDurability,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_bucket_mode {
    use kvasir_operator::crd;
    fn variants(it: crd::BucketMode) {
        {
            use crd::BucketMode::{LastWriteWins, Redis, Siblings};
        }
        match it {
            crd::BucketMode::Siblings => {}
            crd::BucketMode::LastWriteWins => {}
            crd::BucketMode::Redis => {}
        }
    }
    fn traits(
        it: crd::BucketMode,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_bucket_settings {
    use kvasir_operator::crd;
    fn literal(
        read_quorum: Option<k8s_openapi::apimachinery::pkg::util::intstr::IntOrString>,
        write_quorum: Option<k8s_openapi::apimachinery::pkg::util::intstr::IntOrString>,
        sloppy_quorum: Option<bool>,
        durability: Option<crd::BucketDurability>,
        ttl_seconds: Option<i64>,
        mode: Option<crd::BucketMode>,
        atomic: Option<crd::BucketAtomic>,
    ) -> crd::BucketSettings {
        crd::BucketSettings {
            read_quorum,
            write_quorum,
            sloppy_quorum,
            durability,
            ttl_seconds,
            mode,
            atomic,
            ..Default::default()
        }
    }
    fn resolve(
        this: &crd::BucketSettings,
        cluster: &crd::Replication,
        mode: kvasir_core::ring::Mode,
    ) -> Result<kvasir_core::ring::BucketSettings, kvasir_core::quorum::LevelError> {
        crd::BucketSettings::resolve(this, cluster, mode)
    }
    fn implements_from_2<'r>(
        it: crd::BucketSettings,
    ) -> impl From<&'r kvasir_core::ring::BucketSettings> {
        it
    }
    fn traits(
        it: crd::BucketSettings,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_kv_bucket {
    use kvasir_operator::crd;
    fn new(name: &str, spec: crd::KVBucketSpec) -> crd::KVBucket {
        crd::KVBucket::new(name, spec)
    }
    fn literal(
        metadata: kube::core::ObjectMeta,
        spec: crd::KVBucketSpec,
        status: Option<crd::KVBucketStatus>,
    ) -> crd::KVBucket {
        crd::KVBucket { metadata, spec, status }
    }
    fn bucket_name<'s>(this: &'s crd::KVBucket) -> &'s str {
        crd::KVBucket::bucket_name(this)
    }
    fn traits(
        it: crd::KVBucket,
    ) -> impl Clone
    + std::fmt::Debug
    + PartialEq
    + serde::Serialize
    + serde::de::DeserializeOwned
    + kube::CustomResourceExt
    + kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
    + Send
    + Sync {
        it
    }
}

mod uses_kv_bucket_spec {
    use kvasir_operator::crd;
    fn literal(
        cluster: String,
        bucket_name: Option<String>,
        settings: crd::BucketSettings,
    ) -> crd::KVBucketSpec {
        crd::KVBucketSpec { cluster, bucket_name, settings, ..Default::default() }
    }
    fn traits(
        it: crd::KVBucketSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_kv_bucket_status {
    use kvasir_operator::crd;
    fn literal(
        observed_generation: Option<i64>,
        bucket_name: String,
        cluster_id: Option<String>,
        settings: Option<crd::BucketSettings>,
        conditions: Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition>,
    ) -> crd::KVBucketStatus {
        crd::KVBucketStatus {
            observed_generation,
            bucket_name,
            cluster_id,
            settings,
            conditions,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVBucketStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_destination {
    use kvasir_operator::crd;
    fn literal(
        s3: Option<crd::S3Destination>,
        volume: Option<crd::VolumeDestination>,
    ) -> crd::Destination {
        crd::Destination { s3, volume, ..Default::default() }
    }
    fn traits(
        it: crd::Destination,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_s3_destination {
    use kvasir_operator::crd;
    fn literal(
        bucket: String,
        prefix: Option<String>,
        endpoint: Option<String>,
        region: Option<String>,
        credentials_secret: Option<String>,
        ca_secret: Option<String>,
    ) -> crd::S3Destination {
        crd::S3Destination {
            bucket,
            prefix,
            endpoint,
            region,
            credentials_secret,
            ca_secret,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::S3Destination,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_volume_destination {
    use kvasir_operator::crd;
    fn literal(claim: String, path: Option<String>) -> crd::VolumeDestination {
        crd::VolumeDestination { claim, path, ..Default::default() }
    }
    fn traits(
        it: crd::VolumeDestination,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_client_service {
    use kvasir_operator::crd;
    fn literal(
        kind: crd::ServiceType,
        redis: bool,
        annotations: std::collections::BTreeMap<String, String>,
        load_balancer_class: Option<String>,
        load_balancer_source_ranges: Vec<String>,
    ) -> crd::ClientService {
        crd::ClientService {
            kind,
            redis,
            annotations,
            load_balancer_class,
            load_balancer_source_ranges,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::ClientService,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_disruption_budget {
    use kvasir_operator::crd;
    fn literal(enabled: bool, max_unavailable: i32) -> crd::DisruptionBudget {
        crd::DisruptionBudget { enabled, max_unavailable, ..Default::default() }
    }
    fn traits(
        it: crd::DisruptionBudget,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_object_metadata {
    use kvasir_operator::crd;
    fn literal(
        labels: std::collections::BTreeMap<String, String>,
        annotations: std::collections::BTreeMap<String, String>,
    ) -> crd::ObjectMetadata {
        crd::ObjectMetadata { labels, annotations, ..Default::default() }
    }
    fn is_empty(this: &crd::ObjectMetadata) -> bool {
        crd::ObjectMetadata::is_empty(this)
    }
    fn traits(
        it: crd::ObjectMetadata,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_service_type {
    use kvasir_operator::crd;
    fn variants(it: crd::ServiceType) {
        {
            use crd::ServiceType::{ClusterIP, LoadBalancer, NodePort};
        }
        match it {
            crd::ServiceType::ClusterIP => {}
            crd::ServiceType::NodePort => {}
            crd::ServiceType::LoadBalancer => {}
        }
    }
    fn traits(
        it: crd::ServiceType,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

const _: &str = crd::DEFAULT_RACK;

mod uses_datacenter_factor {
    use kvasir_operator::crd;
    fn literal(datacenter: String, factor: i32) -> crd::DatacenterFactor {
        crd::DatacenterFactor { datacenter, factor, ..Default::default() }
    }
    fn traits(
        it: crd::DatacenterFactor,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_rack {
    use kvasir_operator::crd;
    fn literal(
        name: String,
        datacenter: String,
        zone: String,
        node_selector: std::collections::BTreeMap<String, String>,
        weight: i32,
        resources: Option<crd::Resources>,
        storage: Option<crd::RackStorage>,
    ) -> crd::Rack {
        crd::Rack {
            name,
            datacenter,
            zone,
            node_selector,
            weight,
            resources,
            storage,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::Rack,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_rack_storage {
    use kvasir_operator::crd;
    fn literal(
        size: Option<k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
        storage_class_name: Option<String>,
    ) -> crd::RackStorage {
        crd::RackStorage { size, storage_class_name, ..Default::default() }
    }
    fn traits(
        it: crd::RackStorage,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_replication {
    use kvasir_operator::crd;
    fn literal(
        factors: Vec<crd::DatacenterFactor>,
        read_quorum: Option<k8s_openapi::apimachinery::pkg::util::intstr::IntOrString>,
        write_quorum: Option<k8s_openapi::apimachinery::pkg::util::intstr::IntOrString>,
        allow_weak_quorum: bool,
        sloppy_quorum: bool,
    ) -> crd::Replication {
        crd::Replication {
            factors,
            read_quorum,
            write_quorum,
            allow_weak_quorum,
            sloppy_quorum,
            ..Default::default()
        }
    }
    fn copies(this: &crd::Replication) -> i32 {
        crd::Replication::copies(this)
    }
    fn read_level(
        this: &crd::Replication,
    ) -> Result<kvasir_core::quorum::ConsistencyLevel, kvasir_core::quorum::LevelError> {
        crd::Replication::read_level(this)
    }
    fn write_level(
        this: &crd::Replication,
    ) -> Result<kvasir_core::quorum::ConsistencyLevel, kvasir_core::quorum::LevelError> {
        crd::Replication::write_level(this)
    }
    fn traits(
        it: crd::Replication,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_ring {
    use kvasir_operator::crd;
    fn literal(initial_partitions: Option<i32>) -> crd::Ring {
        crd::Ring { initial_partitions, ..Default::default() }
    }
    fn traits(
        it: crd::Ring,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_topology {
    use kvasir_operator::crd;
    fn literal(racks: Vec<crd::Rack>, allow_multiple_nodes_per_worker: bool) -> crd::Topology {
        crd::Topology { racks, allow_multiple_nodes_per_worker, ..Default::default() }
    }
    fn traits(
        it: crd::Topology,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

const _: i32 = crd::USUAL_WEIGHT;
fn alias_free_form(it: crd::FreeForm) -> serde_json::Map<String, serde_json::Value> {
    it
}

mod uses_job_resources {
    use kvasir_operator::crd;
    fn literal(
        requests: std::collections::BTreeMap<
            String,
            k8s_openapi::apimachinery::pkg::api::resource::Quantity,
        >,
        limits: std::collections::BTreeMap<
            String,
            k8s_openapi::apimachinery::pkg::api::resource::Quantity,
        >,
    ) -> crd::JobResources {
        crd::JobResources { requests, limits, ..Default::default() }
    }
    fn traits(
        it: crd::JobResources,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_jobs {
    use kvasir_operator::crd;
    fn literal(resources: crd::JobResources, pod_template: crd::FreeForm) -> crd::Jobs {
        crd::Jobs { resources, pod_template, ..Default::default() }
    }
    fn traits(
        it: crd::Jobs,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_monitoring {
    use kvasir_operator::crd;
    fn literal(
        pod_monitor: bool,
        interval: String,
        labels: std::collections::BTreeMap<String, String>,
        relabelings: Vec<crd::FreeForm>,
        metric_relabelings: Vec<crd::FreeForm>,
    ) -> crd::Monitoring {
        crd::Monitoring {
            pod_monitor,
            interval,
            labels,
            relabelings,
            metric_relabelings,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::Monitoring,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_network_policy_spec {
    use kvasir_operator::crd;
    fn literal(
        enabled: bool,
        clients: Vec<crd::FreeForm>,
        metrics: Vec<crd::FreeForm>,
    ) -> crd::NetworkPolicySpec {
        crd::NetworkPolicySpec { enabled, clients, metrics, ..Default::default() }
    }
    fn traits(
        it: crd::NetworkPolicySpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_pull_policy {
    use kvasir_operator::crd;
    fn variants(it: crd::PullPolicy) {
        {
            use crd::PullPolicy::{Always, IfNotPresent, Never};
        }
        match it {
            crd::PullPolicy::IfNotPresent => {}
            crd::PullPolicy::Always => {}
            crd::PullPolicy::Never => {}
        }
    }
    fn traits(
        it: crd::PullPolicy,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_resources {
    use kvasir_operator::crd;
    fn literal(
        requests: std::collections::BTreeMap<
            String,
            k8s_openapi::apimachinery::pkg::api::resource::Quantity,
        >,
        limits: std::collections::BTreeMap<
            String,
            k8s_openapi::apimachinery::pkg::api::resource::Quantity,
        >,
    ) -> crd::Resources {
        crd::Resources { requests, limits, ..Default::default() }
    }
    fn traits(
        it: crd::Resources,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_secret_name {
    use kvasir_operator::crd;
    fn literal(name: String) -> crd::SecretName {
        crd::SecretName { name, ..Default::default() }
    }
    fn traits(
        it: crd::SecretName,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_update_strategy {
    use kvasir_operator::crd;
    fn literal(kind: crd::UpdateType, min_ready_seconds: i32) -> crd::UpdateStrategy {
        crd::UpdateStrategy { kind, min_ready_seconds, ..Default::default() }
    }
    fn traits(
        it: crd::UpdateStrategy,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_update_type {
    use kvasir_operator::crd;
    fn variants(it: crd::UpdateType) {
        {
            use crd::UpdateType::{OnDelete, RollingUpdate};
        }
        match it {
            crd::UpdateType::RollingUpdate => {}
            crd::UpdateType::OnDelete => {}
        }
    }
    fn traits(
        it: crd::UpdateType,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_repair_spec {
    use kvasir_operator::crd;
    fn literal(
        interval_seconds: i64,
        overdue_after_seconds: i64,
        after_away_seconds: i64,
        replace_after_seconds: i64,
    ) -> crd::RepairSpec {
        crd::RepairSpec {
            interval_seconds,
            overdue_after_seconds,
            after_away_seconds,
            replace_after_seconds,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::RepairSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_restore_from {
    use kvasir_operator::crd;
    fn literal(
        place: crd::Destination,
        backup: Option<String>,
        service_account_name: Option<String>,
    ) -> crd::RestoreFrom {
        crd::RestoreFrom { place, backup, service_account_name, ..Default::default() }
    }
    fn traits(
        it: crd::RestoreFrom,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_restore_status {
    use kvasir_operator::crd;
    fn literal(
        phase: crd::RunPhase,
        backup: Option<String>,
        keys: Option<i64>,
        value_bytes: Option<i64>,
        started_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        completed_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        message: String,
    ) -> crd::RestoreStatus {
        crd::RestoreStatus {
            phase,
            backup,
            keys,
            value_bytes,
            started_at,
            completed_at,
            message,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::RestoreStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_backup_failure {
    use kvasir_operator::crd;
    fn literal(
        time: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time,
        job: String,
        message: String,
    ) -> crd::BackupFailure {
        crd::BackupFailure { time, job, message, ..Default::default() }
    }
    fn traits(
        it: crd::BackupFailure,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_backup_made {
    use kvasir_operator::crd;
    fn literal(
        name: String,
        started_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        keys: i64,
        value_bytes: i64,
        stored_bytes: i64,
    ) -> crd::BackupMade {
        crd::BackupMade { name, started_at, keys, value_bytes, stored_bytes, ..Default::default() }
    }
    fn traits(
        it: crd::BackupMade,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_kv_backup_schedule {
    use kvasir_operator::crd;
    fn new(name: &str, spec: crd::KVBackupScheduleSpec) -> crd::KVBackupSchedule {
        crd::KVBackupSchedule::new(name, spec)
    }
    fn literal(
        metadata: kube::core::ObjectMeta,
        spec: crd::KVBackupScheduleSpec,
        status: Option<crd::KVBackupScheduleStatus>,
    ) -> crd::KVBackupSchedule {
        crd::KVBackupSchedule { metadata, spec, status }
    }
    fn traits(
        it: crd::KVBackupSchedule,
    ) -> impl Clone
    + std::fmt::Debug
    + PartialEq
    + serde::Serialize
    + serde::de::DeserializeOwned
    + kube::CustomResourceExt
    + kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
    + Send
    + Sync {
        it
    }
}

mod uses_kv_backup_schedule_spec {
    use kvasir_operator::crd;
    fn literal(
        cluster: String,
        schedule: String,
        time_zone: Option<String>,
        suspend: bool,
        keep: Option<i32>,
        place: crd::Destination,
        buckets: Vec<String>,
        service_account_name: Option<String>,
        active_deadline_seconds: i64,
        overdue_after_seconds: Option<i64>,
    ) -> crd::KVBackupScheduleSpec {
        crd::KVBackupScheduleSpec {
            cluster,
            schedule,
            time_zone,
            suspend,
            keep,
            place,
            buckets,
            service_account_name,
            active_deadline_seconds,
            overdue_after_seconds,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVBackupScheduleSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_kv_backup_schedule_status {
    use kvasir_operator::crd;
    fn literal(
        observed_generation: Option<i64>,
        last_successful_time: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        last_backup: Option<crd::BackupMade>,
        last_failure: Option<crd::BackupFailure>,
        conditions: Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition>,
    ) -> crd::KVBackupScheduleStatus {
        crd::KVBackupScheduleStatus {
            observed_generation,
            last_successful_time,
            last_backup,
            last_failure,
            conditions,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVBackupScheduleStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_access_mode {
    use kvasir_operator::crd;
    fn variants(it: crd::AccessMode) {
        {
            use crd::AccessMode::{Anonymous, Locked, Open};
        }
        match it {
            crd::AccessMode::Open => {}
            crd::AccessMode::Anonymous => {}
            crd::AccessMode::Locked => {}
        }
    }
    fn traits(
        it: crd::AccessMode,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_access_spec {
    use kvasir_operator::crd;
    fn literal(secret_name: String) -> crd::AccessSpec {
        crd::AccessSpec { secret_name, ..Default::default() }
    }
    fn traits(
        it: crd::AccessSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_access_state {
    use kvasir_operator::crd;
    fn literal(
        mode: crd::AccessMode,
        loaded: String,
        oldest_loaded: String,
        waits_for: String,
    ) -> crd::AccessState {
        crd::AccessState { mode, loaded, oldest_loaded, waits_for, ..Default::default() }
    }
    fn traits(
        it: crd::AccessState,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_issuer_ref {
    use kvasir_operator::crd;
    fn literal(name: String, kind: String, group: String) -> crd::IssuerRef {
        crd::IssuerRef { name, kind, group, ..Default::default() }
    }
    fn traits(
        it: crd::IssuerRef,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_tls_level {
    use kvasir_operator::crd;
    fn variants(it: crd::TlsLevel) {
        {
            use crd::TlsLevel::{Off, Prefer, Require};
        }
        match it {
            crd::TlsLevel::Off => {}
            crd::TlsLevel::Prefer => {}
            crd::TlsLevel::Require => {}
        }
    }
    fn traits(
        it: crd::TlsLevel,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + PartialOrd
    + Ord
    + Send
    + Sync {
        it
    }
}

mod uses_tls_levels {
    use kvasir_operator::crd;
    fn literal(peers: crd::TlsLevel, clients: crd::TlsLevel) -> crd::TlsLevels {
        crd::TlsLevels { peers, clients, ..Default::default() }
    }
    fn traits(
        it: crd::TlsLevels,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_tls_spec {
    use kvasir_operator::crd;
    fn literal(
        secret_name: Option<String>,
        issuer_ref: Option<crd::IssuerRef>,
        peers: Option<crd::TlsLevel>,
        clients: Option<crd::TlsLevel>,
        extra_names: Vec<String>,
        ca_overlap_seconds: Option<i64>,
    ) -> crd::TlsSpec {
        crd::TlsSpec {
            secret_name,
            issuer_ref,
            peers,
            clients,
            extra_names,
            ca_overlap_seconds,
            ..Default::default()
        }
    }
    fn is_kept(this: &crd::TlsSpec) -> bool {
        crd::TlsSpec::is_kept(this)
    }
    fn levels(this: &crd::TlsSpec) -> crd::TlsLevels {
        crd::TlsSpec::levels(this)
    }
    fn traits(
        it: crd::TlsSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_tls_state {
    use kvasir_operator::crd;
    fn literal(
        peers: crd::TlsLevel,
        clients: crd::TlsLevel,
        expires_at: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time,
        authority_expires_at: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time,
        new_authority_since: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        waits_for: String,
    ) -> crd::TlsState {
        crd::TlsState {
            peers,
            clients,
            expires_at,
            authority_expires_at,
            new_authority_since,
            waits_for,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::TlsState,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_kv_cluster_status {
    use kvasir_operator::crd;
    fn literal(
        observed_generation: Option<i64>,
        phase: String,
        nodes: i32,
        ready_nodes: i32,
        updated_nodes: i32,
        selector: String,
        version: String,
        cluster_id: Option<String>,
        ring: Option<crd::RingStatus>,
        volume_size: Option<k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
        node_statuses: Vec<crd::NodeStatus>,
        operation: Option<crd::Operation>,
        repair: Option<crd::RepairRecord>,
        restore: Option<crd::RestoreStatus>,
        tls: Option<crd::TlsState>,
        access: Option<crd::AccessState>,
        operator_namespace: String,
        conditions: Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition>,
    ) -> crd::KVClusterStatus {
        crd::KVClusterStatus {
            observed_generation,
            phase,
            nodes,
            ready_nodes,
            updated_nodes,
            selector,
            version,
            cluster_id,
            ring,
            volume_size,
            node_statuses,
            operation,
            repair,
            restore,
            tls,
            access,
            operator_namespace,
            conditions,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVClusterStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_node_state {
    use kvasir_operator::crd;
    fn variants(it: crd::NodeState) {
        {
            use crd::NodeState::{Down, Outside, Suspect, Up};
        }
        match it {
            crd::NodeState::Up => {}
            crd::NodeState::Suspect => {}
            crd::NodeState::Down => {}
            crd::NodeState::Outside => {}
        }
    }
    fn traits(
        it: crd::NodeState,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_node_status {
    use kvasir_operator::crd;
    fn literal(
        node_id: String,
        pod: String,
        pod_uid: String,
        volume_uid: String,
        rack: String,
        worker: String,
        machine: String,
        state: crd::NodeState,
        away_since: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        worker_gone_since: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        partitions: i32,
        version: String,
        access_file: String,
    ) -> crd::NodeStatus {
        crd::NodeStatus {
            node_id,
            pod,
            pod_uid,
            volume_uid,
            rack,
            worker,
            machine,
            state,
            away_since,
            worker_gone_since,
            partitions,
            version,
            access_file,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::NodeStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_operation {
    use kvasir_operator::crd;
    fn fields(it: crd::Operation) {
        let _: String = it.id;
        let _: crd::OperationType = it.kind;
        let _: crd::OperationStep = it.step;
        let _: String = it.node_id;
        let _: String = it.pod;
        let _: String = it.pod_uid;
        let _: String = it.volume;
        let _: String = it.volume_uid;
        let _: String = it.machine;
        let _: String = it.replaces;
        let _: bool = it.without_data;
        let _: Option<i32> = it.moves_total;
        let _: Option<i32> = it.moves_done;
        let _: Option<i64> = it.moved_bytes;
        let _: String = it.layout;
        let _: Option<i32> = it.progress_percent;
        let _: String = it.refusal;
        let _: i64 = it.base_epoch;
        let _: Option<i64> = it.done_epoch;
        let _: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time = it.started_at;
    }
    fn moved(this: &crd::Operation) -> String {
        crd::Operation::moved(this)
    }
    fn new(
        kind: crd::OperationType,
        started_at: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time,
    ) -> crd::Operation {
        crd::Operation::new(kind, started_at)
    }
    fn traits(
        it: crd::Operation,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_operation_step {
    use kvasir_operator::crd;
    fn variants(it: crd::OperationStep) {
        {
            use crd::OperationStep::{Cancelling, Posted, Requested, Shrinking, Verified, Volume};
        }
        match it {
            crd::OperationStep::Requested => {}
            crd::OperationStep::Posted => {}
            crd::OperationStep::Cancelling => {}
            crd::OperationStep::Verified => {}
            crd::OperationStep::Shrinking => {}
            crd::OperationStep::Volume => {}
        }
    }
    fn traits(
        it: crd::OperationStep,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_operation_type {
    use kvasir_operator::crd;
    fn variants(it: crd::OperationType) {
        {
            use crd::OperationType::{
                Form, Join, Leave, Rebalance, Relocate, Repair, Replace, Restart,
            };
        }
        match it {
            crd::OperationType::Form => {}
            crd::OperationType::Join => {}
            crd::OperationType::Leave => {}
            crd::OperationType::Replace => {}
            crd::OperationType::Rebalance => {}
            crd::OperationType::Relocate => {}
            crd::OperationType::Restart => {}
            crd::OperationType::Repair => {}
        }
    }
    fn traits(
        it: crd::OperationType,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_repair_record {
    use kvasir_operator::crd;
    fn literal(
        layout: String,
        completed_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        attempted_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
    ) -> crd::RepairRecord {
        crd::RepairRecord { layout, completed_at, attempted_at, ..Default::default() }
    }
    fn traits(
        it: crd::RepairRecord,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_ring_status {
    use kvasir_operator::crd;
    fn literal(
        epoch: i64,
        hash: String,
        members: i32,
        partitions: i32,
        balanced: String,
    ) -> crd::RingStatus {
        crd::RingStatus { epoch, hash, members, partitions, balanced, ..Default::default() }
    }
    fn traits(
        it: crd::RingStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_keep {
    use kvasir_operator::crd;
    fn variants(it: crd::Keep) {
        {
            use crd::Keep::{Delete, Retain};
        }
        match it {
            crd::Keep::Retain => {}
            crd::Keep::Delete => {}
        }
    }
    fn traits(
        it: crd::Keep,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_retention {
    use kvasir_operator::crd;
    fn literal(when_scaled: crd::Keep, when_deleted: crd::Keep) -> crd::Retention {
        crd::Retention { when_scaled, when_deleted, ..Default::default() }
    }
    fn traits(
        it: crd::Retention,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_storage {
    use kvasir_operator::crd;
    fn literal(
        size: k8s_openapi::apimachinery::pkg::api::resource::Quantity,
        storage_class_name: Option<String>,
        retention: crd::Retention,
        metadata: crd::ObjectMetadata,
    ) -> crd::Storage {
        crd::Storage { size, storage_class_name, retention, metadata, ..Default::default() }
    }
    fn traits(
        it: crd::Storage,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_grant {
    use kvasir_operator::crd;
    fn literal(bucket: String, may: Vec<crd::Permission>) -> crd::Grant {
        crd::Grant { bucket, may, ..Default::default() }
    }
    fn traits(
        it: crd::Grant,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_kv_user {
    use kvasir_operator::crd;
    fn new(name: &str, spec: crd::KVUserSpec) -> crd::KVUser {
        crd::KVUser::new(name, spec)
    }
    fn literal(
        metadata: kube::core::ObjectMeta,
        spec: crd::KVUserSpec,
        status: Option<crd::KVUserStatus>,
    ) -> crd::KVUser {
        crd::KVUser { metadata, spec, status }
    }
    fn traits(
        it: crd::KVUser,
    ) -> impl Clone
    + std::fmt::Debug
    + PartialEq
    + serde::Serialize
    + serde::de::DeserializeOwned
    + kube::CustomResourceExt
    + kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
    + Send
    + Sync {
        it
    }
}

mod uses_kv_user_spec {
    use kvasir_operator::crd;
    fn literal(
        cluster: String,
        grants: Vec<crd::Grant>,
        secret_name: Option<String>,
        secret_metadata: crd::ObjectMetadata,
        token: crd::TokenSpec,
        token_from: Option<crd::TokenSource>,
    ) -> crd::KVUserSpec {
        crd::KVUserSpec {
            cluster,
            grants,
            secret_name,
            secret_metadata,
            token,
            token_from,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVUserSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_kv_user_status {
    use kvasir_operator::crd;
    fn literal(
        observed_generation: Option<i64>,
        secret_name: String,
        cluster_id: Option<String>,
        token_hashes: Vec<String>,
        overlap_ends_at: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>,
        conditions: Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition>,
    ) -> crd::KVUserStatus {
        crd::KVUserStatus {
            observed_generation,
            secret_name,
            cluster_id,
            token_hashes,
            overlap_ends_at,
            conditions,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVUserStatus,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Send
    + Sync {
        it
    }
}

mod uses_permission {
    use kvasir_operator::crd;
    fn variants(it: crd::Permission) {
        {
            use crd::Permission::{Admin, Read, Write};
        }
        match it {
            crd::Permission::Read => {}
            crd::Permission::Write => {}
            crd::Permission::Admin => {}
        }
    }
    fn traits(
        it: crd::Permission,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Send
    + Sync {
        it
    }
}

mod uses_token_source {
    use kvasir_operator::crd;
    fn literal(secret_name: String, key: String) -> crd::TokenSource {
        crd::TokenSource { secret_name, key, ..Default::default() }
    }
    fn traits(
        it: crd::TokenSource,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_token_spec {
    use kvasir_operator::crd;
    fn literal(revision: i32, overlap_seconds: i64) -> crd::TokenSpec {
        crd::TokenSpec { revision, overlap_seconds, ..Default::default() }
    }
    fn traits(
        it: crd::TokenSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + Copy
    + std::fmt::Debug
    + PartialEq
    + Eq
    + Default
    + Send
    + Sync {
        it
    }
}

fn alias_place(it: crd::Place) -> crd::Destination {
    it
}
fn alias_s3_place(it: crd::S3Place) -> crd::S3Destination {
    it
}
fn alias_volume_place(it: crd::VolumePlace) -> crd::VolumeDestination {
    it
}

mod uses_kv_cluster_spec {
    use kvasir_operator::crd;
    fn literal(
        nodes: i32,
        cluster_name: String,
        image: String,
        image_pull_policy: crd::PullPolicy,
        image_pull_secrets: Vec<crd::SecretName>,
        replication: crd::Replication,
        ring: crd::Ring,
        topology: crd::Topology,
        storage: crd::Storage,
        resources: crd::Resources,
        config: crd::FreeForm,
        pod_template: crd::FreeForm,
        fixed_user: bool,
        object_metadata: crd::ObjectMetadata,
        service_account_name: Option<String>,
        client_service: crd::ClientService,
        update_strategy: crd::UpdateStrategy,
        disruption_budget: crd::DisruptionBudget,
        termination_grace_period_seconds: i64,
        repair: crd::RepairSpec,
        monitoring: crd::Monitoring,
        network_policy: crd::NetworkPolicySpec,
        tls: Option<crd::TlsSpec>,
        access: Option<crd::AccessSpec>,
        unauthenticated: bool,
        jobs: crd::Jobs,
        restart_revision: i32,
        restore_from: Option<crd::RestoreFrom>,
        hibernated: bool,
        paused: bool,
    ) -> crd::KVClusterSpec {
        crd::KVClusterSpec {
            nodes,
            cluster_name,
            image,
            image_pull_policy,
            image_pull_secrets,
            replication,
            ring,
            topology,
            storage,
            resources,
            config,
            pod_template,
            fixed_user,
            object_metadata,
            service_account_name,
            client_service,
            update_strategy,
            disruption_budget,
            termination_grace_period_seconds,
            repair,
            monitoring,
            network_policy,
            tls,
            access,
            unauthenticated,
            jobs,
            restart_revision,
            restore_from,
            hibernated,
            paused,
            ..Default::default()
        }
    }
    fn traits(
        it: crd::KVClusterSpec,
    ) -> impl schemars::JsonSchema
    + serde::Serialize
    + serde::de::DeserializeOwned
    + Clone
    + std::fmt::Debug
    + PartialEq
    + Default
    + Send
    + Sync {
        it
    }
}

mod uses_kv_cluster {
    use kvasir_operator::crd;
    fn new(name: &str, spec: crd::KVClusterSpec) -> crd::KVCluster {
        crd::KVCluster::new(name, spec)
    }
    fn literal(
        metadata: kube::core::ObjectMeta,
        spec: crd::KVClusterSpec,
        status: Option<crd::KVClusterStatus>,
    ) -> crd::KVCluster {
        crd::KVCluster { metadata, spec, status }
    }
    fn awaits_restore(this: &crd::KVCluster) -> bool {
        crd::KVCluster::awaits_restore(this)
    }
    fn cluster_id<'s>(this: &'s crd::KVCluster) -> Option<&'s str> {
        crd::KVCluster::cluster_id(this)
    }
    fn serves_tls(this: &crd::KVCluster) -> bool {
        crd::KVCluster::serves_tls(this)
    }
    fn traits(
        it: crd::KVCluster,
    ) -> impl Clone
    + std::fmt::Debug
    + PartialEq
    + serde::Serialize
    + serde::de::DeserializeOwned
    + kube::CustomResourceExt
    + kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
    + Send
    + Sync {
        it
    }
}

fn crds()
-> Vec<k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition>
{
    crd::crds()
}
fn files() -> Result<Vec<(String, String)>, serde_yaml::ser::Error> {
    crd::files()
}
const _: &str = crd::condition::READY;
const _: &str = crd::condition::AVAILABLE;
const _: &str = crd::condition::PROGRESSING;
const _: &str = crd::condition::DEGRADED;
const _: &str = crd::condition::INITIALIZED;
const _: &str = crd::condition::VALID;
const _: &str = crd::condition::PAUSED;
const _: &str = crd::condition::REBALANCE_PENDING;
const _: &str = crd::condition::REPAIR_OVERDUE;
const _: &str = crd::condition::BACKUP_OVERDUE;
const _: &str = crd::condition::STALLED;
const _: &str = crd::condition::REVOCATION_PENDING;
const _: &[&str] = &crd::condition::ALL;
const _: &str = crd::condition::HIBERNATED;
