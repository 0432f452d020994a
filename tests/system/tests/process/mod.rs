//! Tests with real nodes as processes on loopback, run by `tests/run slow`.
//!
//! `faults`, `full_disks`, `largest_requests` and `power_cut` need root on Linux and are run by
//! `tests/run root`. `upgrade` needs an old binary and is run by `tests/run upgrade`.

mod access;
mod backup;
mod conflicts;
mod connections;
mod costly_http;
mod costly_requests;
mod datacenters;
mod documents;
mod encryption;
mod export;
mod faults;
mod full_disks;
mod import;
mod import_redis;
mod kill_all;
mod kill_one;
mod largest_requests;
mod lifecycle;
mod lost_site;
mod memory;
mod overload;
mod packing;
mod power_cut;
mod redis;
mod sandbox;
mod scale;
mod site_links;
mod timing;
mod upgrade;
mod watch;
