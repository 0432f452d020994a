//! What the operator counts about itself; `docs/reference/operator-metrics.md` lists every name.
//!
//! No label names a cluster or a node: a person with a thousand clusters must not get a thousand
//! series from each. What a cluster is like stands in its conditions and in its nodes' metrics. Only a
//! `KVBackupSchedule` and trouble with the access file have series of their own, since no node knows of them.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

#[cfg(target_os = "linux")]
use prometheus::process_collector::ProcessCollector;
use prometheus::{
    Histogram, HistogramOpts, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

/// Upper bounds of the histogram of passes, in seconds.
const BOUNDS: [f64; 10] = [0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 60.0, 120.0];

/// Counters and gauges.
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
    /// The labels of each schedule, by its namespace and name.
    schedules: Mutex<HashMap<(String, String), [String; 2]>>,
    last_pass: Mutex<Option<Instant>>,
}

impl Metrics {
    /// All of them at zero.
    ///
    /// # Errors
    /// A name that the format cannot carry: a defect, since all of them stand here.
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
        let of_schedule = |name, help| gauges(name, help, &["kvcluster", "schedule"]);
        let duration = HistogramOpts::new(
            "kvasir_operator_pass_duration_seconds",
            "Duration of a reconciliation pass.",
        );
        let duration = Histogram::with_opts(duration.buckets(BOUNDS.to_vec()))?;
        registry.register(Box::new(duration.clone()))?;
        #[cfg(target_os = "linux")]
        registry.register(Box::new(ProcessCollector::for_self()))?;
        Ok(Self {
            passes: counter(
                "kvasir_operator_passes_total",
                "Reconciliation passes, by result.",
                &["result"],
            )?,
            duration,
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
            backup_success: of_schedule(
                "kvasir_operator_backup_last_success_timestamp_seconds",
                "Completion time of the schedule's last successful backup; absent before the \
                 first.",
            )?,
            backup_overdue: of_schedule(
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
            schedules: Mutex::default(),
            last_pass: Mutex::new(None),
            registry,
        })
    }

    /// A pass ended; `reason` says why it failed.
    pub fn passed(&self, took: Duration, reason: Option<&str>) {
        self.passes.with_label_values(&[reason.unwrap_or("ok")]).inc();
        self.duration.observe(took.as_secs_f64());
        if let Ok(mut last) = self.last_pass.lock() {
            *last = Some(Instant::now());
        }
    }

    /// Something is about to be written.
    pub fn wrote(&self, step: &str) {
        self.writes.with_label_values(&[step]).inc();
    }

    /// A step was taken; `reason` says why it failed.
    pub fn took(&self, step: &str, reason: Option<&str>) {
        self.wrote(step);
        if let Some(reason) = reason {
            self.failures.with_label_values(&[step, reason]).inc();
        }
    }

    /// How the backups of a schedule are: `success` is when one was complete last, in seconds since 1970.
    pub fn set_schedule(
        &self,
        (namespace, name): (&str, &str),
        cluster: &str,
        success: Option<i64>,
        is_overdue: bool,
    ) {
        let labels = [format!("{namespace}/{cluster}"), name.to_owned()];
        if let Some(success) = success {
            self.backup_success.with_label_values(&labels).set(success);
        }
        self.backup_overdue.with_label_values(&labels).set(i64::from(is_overdue));
        if let Ok(mut known) = self.schedules.lock() {
            known.insert((namespace.to_owned(), name.to_owned()), labels);
        }
    }

    /// Whether changes to a cluster's users are being ignored, and for how many seconds a revocation has been pending.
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
                // Usually there is no such series.
                None => drop(gauge.remove_label_values(&labels)),
            }
        }
    }

    /// A schedule is gone.
    pub fn forget_schedule(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let Some(labels) = self.schedules.lock().ok().and_then(|mut known| known.remove(&key))
        else {
            return;
        };
        for gauge in [&self.backup_success, &self.backup_overdue] {
            // One that never had a success has no series of it.
            drop(gauge.remove_label_values(&labels));
        }
    }

    /// Whether this process holds the lease.
    pub fn set_leader(&self, leads: bool) {
        self.leader.set(i64::from(leads));
    }

    /// How many clusters there are.
    pub fn set_clusters(&self, count: usize) {
        self.clusters.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Whether passes stand still though there are clusters to look after.
    pub fn stands_still(&self, now: Instant, limit: Duration) -> bool {
        let busy = self.leader.get() == 1 && self.clusters.get() > 0;
        let last = self.last_pass.lock().map(|last| *last).unwrap_or_default();
        busy && last.is_some_and(|last| now.duration_since(last) > limit)
    }

    /// The page as Prometheus text.
    ///
    /// # Errors
    /// As for [`Metrics::new`].
    pub fn page(&self) -> Result<String, prometheus::Error> {
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_names_every_metric_and_no_other() {
        let metrics = Metrics::new().unwrap();
        metrics.passed(Duration::from_millis(5), None);
        metrics.took("Apply", Some("Changed"));
        metrics.set_access("ns", "demo", true, Some(1));
        metrics.set_schedule(("ns", "nightly"), "demo", Some(7), true);
        let page = metrics.page().unwrap();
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
    fn a_schedule_has_its_series_until_it_is_gone() {
        let metrics = Metrics::new().unwrap();
        metrics.set_schedule(("ns", "nightly"), "demo", Some(7), true);
        let page = metrics.page().unwrap();
        let labels = r#"{kvcluster="ns/demo",schedule="nightly"}"#;
        assert!(page.contains(&format!("kvasir_operator_backup_overdue{labels} 1")), "{page}");
        assert!(page.contains(&format!("_last_success_timestamp_seconds{labels} 7")), "{page}");
        metrics.forget_schedule("ns", "nightly");
        assert!(!metrics.page().unwrap().contains("nightly"));
    }

    #[test]
    fn passes_that_stand_still_are_noticed_only_where_there_is_work() {
        let metrics = Metrics::new().unwrap();
        let limit = Duration::from_secs(60);
        metrics.passed(Duration::ZERO, None);
        let later = Instant::now() + Duration::from_secs(120);
        assert!(!metrics.stands_still(later, limit));
        metrics.set_leader(true);
        metrics.set_clusters(1);
        assert!(metrics.stands_still(later, limit));
        assert!(!metrics.stands_still(Instant::now(), limit));
    }
}
