//! Tests of the built programs, as processes and on Kubernetes. `tests/run` builds and runs them.

mod kube;
mod process;
