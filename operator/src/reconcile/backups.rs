//! Reconciles a `KVBackup` or `KVBackupSchedule` in the same order as a cluster: observe, plan, status, one write.

use std::time::Duration;

use super::{Operator, PassError};
use crate::crd::{KVBackup, KVBackupSchedule, KVCluster, RunPhase, condition};
use crate::events;
use crate::observe::{jobs, object};
use crate::plan::backup::{job_name, once, schedule};
use crate::snapshot::{JobSeen, JobState};

/// How soon a backup that is not over, or a schedule that waits for its cluster, is looked at again.
const BUSY: Duration = Duration::from_secs(5);
/// How soon a schedule is: a success may be overdue, or the cluster have another image.
const AT_REST: Duration = Duration::from_secs(60);

impl Operator {
    /// One pass over a `KVBackup`. The answer is when to look again; none when it is over, or gone.
    ///
    /// # Errors
    /// As for a pass over a cluster.
    pub async fn back_up(
        &self,
        namespace: &str,
        name: &str,
        refused: Option<String>,
    ) -> Result<Option<Duration>, PassError> {
        let Some(backup) = self.read::<KVBackup>(namespace, name).await? else { return Ok(None) };
        let old = backup.status.clone().unwrap_or_default();
        if old.phase.is_over() {
            // One that ended before 0.8 lacks the conditions for Helm and Flux.
            let status = Some(once::with_conditions(&backup, old, (self.clock)()));
            if status != backup.status {
                self.write(&KVBackup { status, ..backup }).await?;
            }
            return Ok(None);
        }
        let cluster = self.read::<KVCluster>(namespace, &backup.spec.cluster).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            return Ok(Some(AT_REST));
        }
        let client = &self.hands.client;
        let job = jobs::one(client, namespace, &job_name(name)).await?;
        let other = match job {
            Some(_) => None,
            None => jobs::backing_up(client, namespace, &backup.spec.cluster).await?,
        };
        let seen = once::Seen { now: (self.clock)(), backup, cluster, job, other, refused };
        let (status, job) = once::plan(&seen);
        if Some(&status) != seen.backup.status.as_ref() {
            let mut object = seen.backup.clone();
            object.status = Some(status.clone());
            self.write(&object).await?;
            self.say(&seen.backup, &events::of_backup(old.phase, &status)).await;
        }
        if let Some(job) = job {
            self.perform("create_job", self.hands.create_job(&job, "create the Job of a backup"))
                .await?;
        }
        self.delete_superseded(namespace, once::superseded(&seen)).await?;
        let is_over = matches!(status.phase, RunPhase::Succeeded | RunPhase::Failed);
        Ok((!is_over).then_some(BUSY))
    }

    /// One pass over a `KVBackupSchedule`; `refused` is what the API server said of its CronJob last time.
    ///
    /// # Errors
    /// As for a pass over a cluster.
    pub async fn keep_schedule(
        &self,
        namespace: &str,
        name: &str,
        refused: Option<String>,
    ) -> Result<Option<Duration>, PassError> {
        let Some(schedule) = self.read::<KVBackupSchedule>(namespace, name).await? else {
            self.metrics.forget_schedule(namespace, name);
            return Ok(None);
        };
        let client = &self.hands.client;
        let cluster_name = schedule.spec.cluster.clone();
        let cluster = self.read::<KVCluster>(namespace, &cluster_name).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            self.metrics.forget_schedule(namespace, name);
            return Ok(Some(AT_REST));
        }
        let cron = object(client, namespace, ("batch/v1", "CronJob"), &job_name(name)).await?;
        let jobs = jobs::of_schedule(client, (namespace, &cluster_name), name).await?;
        let seen = schedule::Seen { now: (self.clock)(), schedule, cluster, cron, jobs, refused };
        let (status, cron) = schedule::plan(&seen);
        let old = seen.schedule.status.as_ref();
        if Some(&status) != old {
            let mut object = seen.schedule.clone();
            object.status = Some(status.clone());
            self.write(&object).await?;
            self.say(&seen.schedule, &events::of_schedule(old, &status)).await;
        }
        let is_overdue = status
            .conditions
            .iter()
            .any(|held| held.type_ == condition::BACKUP_OVERDUE && held.status == "True");
        let success = status.last_successful_time.as_ref().map(|at| at.0.as_second());
        self.metrics.set_schedule((namespace, name), &cluster_name, success, is_overdue);
        if let Some(cron) = cron {
            self.perform(
                "apply_cron_job",
                self.hands.apply_cron(&cron, "apply the CronJob of a schedule"),
            )
            .await?;
        }
        self.delete_superseded(namespace, schedule::superseded(&seen)).await?;
        // The pods and events of a Job are not watched.
        let waits = seen.cluster.as_ref().is_none_or(KVCluster::awaits_restore)
            || seen.jobs.iter().any(|job| job.state == JobState::Active);
        Ok(Some(if waits { BUSY } else { AT_REST }))
    }

    async fn delete_superseded(
        &self,
        namespace: &str,
        job: Option<&JobSeen>,
    ) -> Result<(), PassError> {
        let Some(job) = job else { return Ok(()) };
        self.perform(
            "delete_job",
            self.hands.delete_job(namespace, (&job.name, &job.uid), "delete a stuck Job"),
        )
        .await
    }
}
