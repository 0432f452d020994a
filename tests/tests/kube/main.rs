//! Scenarios on a real Kubernetes, run by `tests/run kube`, and what of its scripts can be tried without one.

mod admission;
mod backup;
mod changes;
mod connect;
mod datacenters;
mod encryption;
mod gitops;
mod gone;
mod guide;
mod images;
mod lifecycle;
mod nodes;
mod obstacles;
mod operators;
mod pages;
mod racks;
mod readme;
mod scripts;
mod upgrade;
mod usage;
