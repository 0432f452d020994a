//! Tests of commands on one replica and on several, and of expiry.

pub(crate) mod commands;
mod element_histories;
mod elements;
mod increments;
pub(crate) mod random_commands;
mod recorded;
mod scans;
mod sorted_sets;
mod timelines;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::version::tests::{any_redis_set, name, redis_entry_of};
use crate::version::*;

fn score(number: i32) -> Score {
    f64::from(number).try_into().unwrap()
}
