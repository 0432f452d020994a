//! The operator's own metrics, listed in `docs/reference/operator-metrics.md`.
//!
//! Most have no cluster or node label, to keep the number of time series independent of the number
//! of clusters. A cluster's state is in its conditions and its nodes' metrics. Only backup
//! schedules, access file problems and hibernation are labelled by cluster, because the nodes
//! cannot report them.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

#[cfg(target_os = "linux")]
use prometheus::process_collector::ProcessCollector;
use prometheus::{
    Histogram, HistogramOpts, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

/// Histogram bounds for the duration of a reconcile pass, in seconds.
const PASS_DURATION_BUCKETS: [f64; 10] = [0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 60.0, 120.0];

pub struct Metrics {
    registry: Registry,
    passes: IntCounterVec,
    duration: Histogram,
    writes: IntCounterVec,
    failures: IntCounterVec,
    leader: IntGauge,
    clusters: IntGauge,
    backup_success: IntGaugeVec,
    backup_overdue: IntGaugeVec,
    access_invalid: IntGaugeVec,
    revocation_pending: IntGaugeVec,
    hibernated: IntGaugeVec,
    /// The labels of each schedule, by its namespace and name.
    schedules: Mutex<HashMap<(String, String), [String; 2]>>,
    last_pass: Mutex<Option<Instant>>,
}

fn register_duration(registry: &Registry) -> Result<Histogram, prometheus::Error> {
    let name = "kvasir_operator_pass_duration_seconds";
    let options = HistogramOpts::new(name, "Duration of a reconciliation pass.");
    let duration = Histogram::with_opts(options.buckets(PASS_DURATION_BUCKETS.to_vec()))?;
    registry.register(Box::new(duration.clone()))?;
    Ok(duration)
}

impl Metrics {
    /// Registers all metrics. Fails only on a bug, such as an invalid metric name.
    pub fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let counter = |name: &str, help: &str, labels: &[&str]| {
            let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(counter.clone()))?;
            Ok::<_, prometheus::Error>(counter)
        };
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            Ok::<_, prometheus::Error>(gauge)
        };
        let gauges = |name: &str, help: &str, labels: &[&str]| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(gauge.clone()))?;
            Ok::<_, prometheus::Error>(gauge)
        };
        let schedule_gauge = |name, help| gauges(name, help, &["kvcluster", "schedule"]);
        #[cfg(target_os = "linux")]
        registry.register(Box::new(ProcessCollector::for_self()))?;
        Ok(Self {
            passes: counter(
                "kvasir_operator_passes_total",
                "Reconciliation passes, by result.",
                &["result"],
            )?,
            duration: register_duration(&registry)?,
            writes: counter(
                "kvasir_operator_writes_total",
                "Writes to the API server and to nodes, by step.",
                &["step"],
            )?,
            failures: counter(
                "kvasir_operator_write_failures_total",
                "Failed writes, by step and reason.",
                &["step", "reason"],
            )?,
            leader: gauge("kvasir_operator_leader", "1 while this process holds the lease.")?,
            clusters: gauge("kvasir_operator_clusters", "KVClusters managed by this operator.")?,
            backup_success: schedule_gauge(
                "kvasir_operator_backup_last_success_timestamp_seconds",
                "Completion time of the schedule's last successful backup; absent before the \
                 first.",
            )?,
            backup_overdue: schedule_gauge(
                "kvasir_operator_backup_overdue",
                "1 while a backup of the KVBackupSchedule is overdue.",
            )?,
            access_invalid: gauges(
                "kvasir_operator_access_invalid",
                "1 while a cluster's access file cannot be used; otherwise absent.",
                &["kvcluster"],
            )?,
            revocation_pending: gauges(
                "kvasir_operator_revocation_pending_seconds",
                "Time since access was taken away that a node may still grant; otherwise absent.",
                &["kvcluster"],
            )?,
            hibernated: gauges(
                "kvasir_operator_hibernated",
                "1 while a cluster is hibernated, and 0 for any other that this operator manages.",
                &["kvcluster"],
            )?,
            schedules: Mutex::default(),
            last_pass: Mutex::new(None),
            registry,
        })
    }

    /// Records a finished pass. `reason` is set if it failed.
    pub fn record_pass(&self, elapsed: Duration, reason: Option<&str>) {
        self.passes.with_label_values(&[reason.unwrap_or("ok")]).inc();
        self.duration.observe(elapsed.as_secs_f64());
        if let Ok(mut last) = self.last_pass.lock() {
            *last = Some(Instant::now());
        }
    }

    pub fn record_write(&self, step: &str) {
        self.writes.with_label_values(&[step]).inc();
    }

    /// Counts an executed step. `reason` is set if it failed.
    pub fn record_step(&self, step: &str, reason: Option<&str>) {
        self.record_write(step);
        if let Some(reason) = reason {
            self.failures.with_label_values(&[step, reason]).inc();
        }
    }

    pub fn set_hibernated(&self, namespace: &str, name: &str, is_hibernated: bool) {
        let labels = [format!("{namespace}/{name}")];
        self.hibernated.with_label_values(&labels).set(is_hibernated.into());
    }

    /// Removes the series of a cluster that is gone, or that another operator manages.
    pub fn forget_cluster(&self, namespace: &str, name: &str) {
        self.set_access(namespace, name, false, None);
        // It fails only if there is no such series.
        let _ = self.hibernated.remove_label_values(&[format!("{namespace}/{name}")]);
    }

    /// Updates a schedule's gauges. `last_success` is a completion time in Unix seconds.
    pub fn set_schedule(
        &self,
        (namespace, name): (&str, &str),
        cluster: &str,
        last_success: Option<i64>,
        is_overdue: bool,
    ) {
        // The schedule may have been for another cluster, whose series would stay and alert.
        self.forget_schedule(namespace, name);
        let labels = [format!("{namespace}/{cluster}"), name.to_owned()];
        if let Some(last_success) = last_success {
            self.backup_success.with_label_values(&labels).set(last_success);
        }
        self.backup_overdue.with_label_values(&labels).set(i64::from(is_overdue));
        if let Ok(mut schedules) = self.schedules.lock() {
            schedules.insert((namespace.to_owned(), name.to_owned()), labels);
        }
    }

    /// Records whether a cluster's access file is invalid, and for how many seconds a revocation
    /// has been pending.
    pub fn set_access(
        &self,
        namespace: &str,
        cluster: &str,
        is_invalid: bool,
        pending: Option<i64>,
    ) {
        let labels = [format!("{namespace}/{cluster}")];
        let invalid = (&self.access_invalid, is_invalid.then_some(1));
        for (gauge, value) in [invalid, (&self.revocation_pending, pending)] {
            match value {
                Some(value) => gauge.with_label_values(&labels).set(value),
                // Removal fails harmlessly if the gauge was not set.
                None => drop(gauge.remove_label_values(&labels)),
            }
        }
    }

    /// Removes the gauges of a deleted schedule.
    pub fn forget_schedule(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let Some(labels) =
            self.schedules.lock().ok().and_then(|mut schedules| schedules.remove(&key))
        else {
            return;
        };
        for gauge in [&self.backup_success, &self.backup_overdue] {
            // Removal fails harmlessly if no backup ever succeeded.
            drop(gauge.remove_label_values(&labels));
        }
    }

    pub fn set_leader(&self, is_leader: bool) {
        self.leader.set(i64::from(is_leader));
    }

    pub fn set_clusters(&self, count: usize) {
        self.clusters.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Whether this process leads and has clusters, but finished no pass within `limit`.
    pub fn is_stalled(&self, now: Instant, limit: Duration) -> bool {
        let busy = self.leader.get() == 1 && self.clusters.get() > 0;
        let last = self.last_pass.lock().map(|last| *last).unwrap_or_default();
        busy && last.is_some_and(|last| now.duration_since(last) > limit)
    }

    pub fn encode(&self) -> Result<String, prometheus::Error> {
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_reference_lists_exactly_the_exported_metrics() {
        let metrics = Metrics::new().unwrap();
        metrics.record_pass(Duration::from_millis(5), None);
        metrics.record_step("Apply", Some("Changed"));
        metrics.set_access("ns", "demo", true, Some(1));
        metrics.set_schedule(("ns", "nightly"), "demo", Some(7), true);
        metrics.set_hibernated("ns", "demo", false);
        let page = metrics.encode().unwrap();
        let list = include_str!("../../docs/reference/operator-metrics.md");
        let on_page = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let mut on_page: Vec<&str> = on_page.filter_map(|line| line.split(' ').next()).collect();
        on_page.retain(|name| name.starts_with("kvasir_"));
        let listed = list.lines().filter_map(|line| line.strip_prefix("| `kvasir_"));
        let mut listed: Vec<String> = listed
            .filter_map(|line| line.split(['`', '{']).next())
            .map(|rest| format!("kvasir_{rest}"))
            .collect();
        on_page.sort_unstable();
        listed.sort_unstable();
        assert_eq!(on_page, listed);
    }

    #[test]
    fn schedule_series_are_removed_with_the_schedule() {
        let metrics = Metrics::new().unwrap();
        metrics.set_schedule(("ns", "nightly"), "demo", Some(7), true);
        let page = metrics.encode().unwrap();
        let labels = r#"{kvcluster="ns/demo",schedule="nightly"}"#;
        assert!(page.contains(&format!("kvasir_operator_backup_overdue{labels} 1")), "{page}");
        assert!(page.contains(&format!("_last_success_timestamp_seconds{labels} 7")), "{page}");
        metrics.set_schedule(("ns", "nightly"), "rescued", Some(7), true);
        assert!(!metrics.encode().unwrap().contains("ns/demo"));
        metrics.forget_schedule("ns", "nightly");
        assert!(!metrics.encode().unwrap().contains("nightly"));
    }

    #[test]
    fn stall_is_detected_only_for_leader_with_clusters() {
        let metrics = Metrics::new().unwrap();
        let limit = Duration::from_secs(60);
        metrics.record_pass(Duration::ZERO, None);
        let later = Instant::now() + Duration::from_secs(120);
        assert!(!metrics.is_stalled(later, limit));
        metrics.set_leader(true);
        metrics.set_clusters(1);
        assert!(metrics.is_stalled(later, limit));
        assert!(!metrics.is_stalled(Instant::now(), limit));
    }
}
