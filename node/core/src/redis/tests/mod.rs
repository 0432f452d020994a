//! Tests of commands on one replica and on several, and of expiry.

mod commands;
mod element_histories;
mod elements;
pub(crate) mod excerpts;
mod random_commands;
mod recorded;
mod sorted_sets;
pub(crate) mod timelines;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::version::tests::{actor, any_dot, any_redis_set, redis_entry_of, score};
use crate::version::*;
