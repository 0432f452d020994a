//! Reconciles a `KVBackup` or `KVBackupSchedule`: observes, plans, writes the status, and then
//! writes the Job or CronJob.

use std::time::Duration;

use super::{Operator, ReconcileError};
use crate::crd::{KVBackup, KVBackupSchedule, KVCluster, RunPhase, condition};
use crate::events;
use crate::migrate;
use crate::observe::{jobs, object};
use crate::plan::backup::{job_name, once, schedule};
use crate::snapshot::{JobState, ObservedJob};

/// Requeue interval while waiting for a cluster or a Job.
const BUSY_REQUEUE: Duration = Duration::from_secs(5);
/// An idle schedule is polled too, since a backup may become overdue or the image may change.
const IDLE_REQUEUE: Duration = Duration::from_secs(60);

impl Operator {
    /// Reconciles a `KVBackup`. Returns the requeue delay, or `None` if it has finished or is gone.
    pub async fn reconcile_backup(
        &self,
        namespace: &str,
        name: &str,
        rejection: Option<String>,
    ) -> Result<Option<Duration>, ReconcileError> {
        let Some(backup) = self.read::<KVBackup>(namespace, name).await? else { return Ok(None) };
        let old = backup.status.clone().unwrap_or_default();
        if old.phase.is_over() {
            if migrate::backup_lacks_readiness(&old) {
                let status = Some(once::with_conditions(&backup, old, (self.clock)()));
                self.write_status(&KVBackup { status, ..backup }).await?;
            }
            return Ok(None);
        }
        let cluster = self.read_cluster(namespace, &backup.spec.cluster).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            return Ok(Some(IDLE_REQUEUE));
        }
        let client = &self.apply_context.client;
        let job = jobs::get_job(client, namespace, &job_name(name)).await?;
        let running_job = match job {
            Some(_) => None,
            None => jobs::active_backup(client, namespace, &backup.spec.cluster).await?,
        };
        let snapshot = once::BackupSnapshot {
            now: (self.clock)(),
            backup,
            cluster,
            job,
            running_job,
            rejection,
        };
        let (status, job) = once::plan(&snapshot);
        if Some(&status) != snapshot.backup.status.as_ref() {
            let mut object = snapshot.backup.clone();
            object.status = Some(status.clone());
            self.write_status(&object).await?;
            self.publish_events(&snapshot.backup, &events::backup_events(old.phase, &status)).await;
        }
        if let Some(job) = job {
            self.run_write(
                "create_job",
                self.apply_context.create_job(&job, "create the Job of a backup"),
            )
            .await?;
        }
        self.delete_superseded(namespace, once::superseded_job(&snapshot)).await?;
        let is_finished = matches!(status.phase, RunPhase::Succeeded | RunPhase::Failed);
        Ok((!is_finished).then_some(BUSY_REQUEUE))
    }

    /// Reconciles a `KVBackupSchedule`. `rejection` is why its CronJob was rejected last time.
    pub async fn reconcile_schedule(
        &self,
        namespace: &str,
        name: &str,
        rejection: Option<String>,
    ) -> Result<Option<Duration>, ReconcileError> {
        let Some(schedule) = self.read::<KVBackupSchedule>(namespace, name).await? else {
            self.metrics.forget_schedule(namespace, name);
            return Ok(None);
        };
        let client = &self.apply_context.client;
        let cluster_name = schedule.spec.cluster.clone();
        let cluster = self.read_cluster(namespace, &cluster_name).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            self.metrics.forget_schedule(namespace, name);
            return Ok(Some(IDLE_REQUEUE));
        }
        let cron = object(client, namespace, ("batch/v1", "CronJob"), &job_name(name)).await?;
        let jobs = jobs::schedule_jobs(client, (namespace, &cluster_name), name).await?;
        let snapshot = schedule::ScheduleSnapshot {
            now: (self.clock)(),
            schedule,
            cluster,
            cron_job: cron,
            jobs,
            rejection,
        };
        let (status, cron) = schedule::plan(&snapshot);
        let old = snapshot.schedule.status.as_ref();
        if Some(&status) != old {
            let mut object = snapshot.schedule.clone();
            object.status = Some(status.clone());
            self.write_status(&object).await?;
            self.publish_events(&snapshot.schedule, &events::schedule_events(old, &status)).await;
        }
        let is_overdue = status
            .conditions
            .iter()
            .any(|entry| entry.type_ == condition::BACKUP_OVERDUE && entry.status == "True");
        let last_success = status.last_successful_time.as_ref().map(|at| at.0.as_second());
        self.metrics.set_schedule((namespace, name), &cluster_name, last_success, is_overdue);
        if let Some(cron) = cron {
            self.run_write(
                "apply_cron_job",
                self.apply_context.apply_cron_job(&cron, "apply the CronJob of a schedule"),
            )
            .await?;
        }
        self.delete_superseded(namespace, schedule::superseded_job(&snapshot)).await?;
        // Poll while a Job runs, because its pods and events are not watched.
        let is_busy = snapshot.cluster.as_ref().is_none_or(KVCluster::awaits_restore)
            || snapshot.jobs.iter().any(|job| job.state == JobState::Active);
        Ok(Some(if is_busy { BUSY_REQUEUE } else { IDLE_REQUEUE }))
    }

    async fn delete_superseded(
        &self,
        namespace: &str,
        job: Option<&ObservedJob>,
    ) -> Result<(), ReconcileError> {
        let Some(job) = job else { return Ok(()) };
        self.run_write(
            "delete_job",
            self.apply_context.delete_job(namespace, (&job.name, &job.uid), "delete a stuck Job"),
        )
        .await
    }
}
