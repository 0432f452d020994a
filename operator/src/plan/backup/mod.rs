//! The planner for `KVBackup` and `KVBackupSchedule`: computes a status and a Job or CronJob.
//!
//! The work is done by `kvasir backup` in Jobs, which Kubernetes starts and tries again. The operator makes the Jobs and
//! says what became of them. Nothing is in memory: a Job is known by its name, and what it reported stands in the status.

mod cron;
pub mod once;
pub mod schedule;

pub use crate::render::names::backup as job_name;
