//! Support library for Kvasir's whole-node tests: the history checker, a load generator that
//! records histories, a single-threaded simulation of production nodes, file systems whose power
//! can be cut, a fuzzer, and the ledger of long runs. The tests themselves are in `tests/tests/`
//! and `tests/system/`.

pub mod check;
pub mod fuzz;
pub mod kube;
pub mod ledger;
pub mod load;
pub mod power;
pub mod process;
pub mod sim;
