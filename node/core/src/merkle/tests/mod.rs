//! Tests of the tree against a model, and of exchanges between two replicas.

mod convergence;
mod sums;
