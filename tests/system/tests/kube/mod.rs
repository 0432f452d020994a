//! Scenarios on a real Kubernetes cluster, run by `tests/run kube`. The tests of the scripts in
//! `tests/kube` are here too, but need no cluster.

mod admission;
mod backup;
mod changes;
mod connect;
mod cut_off;
mod datacenters;
mod encryption;
mod gitops;
mod gone;
mod guide;
mod images;
mod lifecycle;
mod locked;
mod mistakes;
mod nodes;
mod obstacles;
mod operators;
mod pages;
mod protection;
mod racks;
mod readme;
mod scripts;
mod shapes;
mod snapshots;
mod upgrade;
mod usage;
mod workers;
