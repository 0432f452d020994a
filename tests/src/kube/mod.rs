//! Helpers for tests on a real Kubernetes cluster. They call kubectl and helm as a user would, with
//! one namespace per scenario.
//!
//! KUBECONFIG selects the cluster: the one from `tests/kube/up`, kind, or any other whose nodes got
//! the images from `tests/kube/load-image`. Every wait has a deadline, and prints the last observed
//! state when it expires. A failed test leaves its namespace for inspection, and the test's next
//! run deletes it.

mod audit;
mod client;
mod cluster;
mod documents;
mod forward;
mod load;
mod operation_watcher;
mod replicas;
mod testbed;

pub use audit::{AuditedWrite, operator_calls, operator_writes};
pub use client::{CommandOutput, command, helm, kubectl, try_kubectl, wait_until};
pub use cluster::{Kvc, OPERATOR, install_operator, uninstall_operator};
pub use documents::{Document, DocumentWatcher};
pub use forward::PortForward;
pub use load::{LoadPod, RecentLatency};
pub use operation_watcher::OperationWatcher;
pub use replicas::replicas_agree;
pub use testbed::{
    CutOffPod, Scenario, SmallDisk, StoppedKubelet, is_local_testbed, kill_kube_node,
    recycle_volumes, repo_root, start_kube_node,
};
