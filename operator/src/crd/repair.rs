//! Settings for full anti-entropy repairs and for replacing lost nodes.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Nodes run anti-entropy continuously (`repair` in their settings). In addition, the operator
/// requests a full repair on a schedule and after every topology change, and repairs a node that
/// returns from a long outage.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.overdueAfterSeconds > self.intervalSeconds")
    .message("repair.overdueAfterSeconds must exceed repair.intervalSeconds, so that a repair has \
         time to finish"))]
pub struct RepairSpec {
    /// Seconds from the end of one full repair to the start of the next. With 0, full repairs run
    /// only after topology changes.
    #[serde(default = "daily")]
    #[schemars(range(min = 0, max = 31_536_000))]
    pub interval_seconds: i64,
    /// Seconds after the last complete repair at which the RepairOverdue condition becomes true.
    #[serde(default = "three_days")]
    #[schemars(range(min = 600, max = 63_072_000))]
    pub overdue_after_seconds: i64,
    /// Seconds of downtime after which all replicas of a node are repaired when it returns. Other
    /// nodes keep hints for it for `handoff.hints_max_age`.
    #[serde(default = "three_hours")]
    #[schemars(range(min = 0, max = 31_536_000))]
    pub after_away_seconds: i64,
    /// Seconds after the loss of a Kubernetes node at which the operator deletes the affected PVC,
    /// so that its replicas are rebuilt on a new volume; 0 disables this. Applies only if the Node
    /// object no longer exists and no other Kubernetes node can mount the volume.
    #[serde(default)]
    #[schemars(range(min = 0, max = 31_536_000))]
    pub replace_after_seconds: i64,
}

impl Default for RepairSpec {
    fn default() -> Self {
        Self {
            interval_seconds: daily(),
            overdue_after_seconds: three_days(),
            after_away_seconds: three_hours(),
            replace_after_seconds: 0,
        }
    }
}

fn daily() -> i64 {
    86_400
}

fn three_days() -> i64 {
    259_200
}

fn three_hours() -> i64 {
    10_800
}
