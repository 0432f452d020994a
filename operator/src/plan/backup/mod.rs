//! The planner for `KVBackup` and `KVBackupSchedule`: computes a status and a Job or CronJob.
//!
//! `kvasir backup` does the work, in Jobs that Kubernetes starts and retries. The operator creates
//! the Jobs and reports their results. It keeps no state in memory: a Job is found by its name, and
//! its report is stored in the status.

mod cron;
pub mod once;
pub mod schedule;

pub use crate::render::names::backup as job_name;
