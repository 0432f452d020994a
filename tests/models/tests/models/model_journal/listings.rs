//! The listings that scripts need: the shard is settled, and then a majority of the owners is asked.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvasir_commands::CURSOR_END;
use kvasir_core::version::Versioned;
use kvasir_shard::{Found, Key, ListedKey, Lookup, Query, SETTLE};

use super::node::cursor;
use super::world::World;

/// A listing that begins below this cursor ends there, so a whole one takes two.
const HALF: u64 = 4;

/// Returns what a lookup finds among the merged records of the owners.
pub fn find(lookup: &Lookup, records: BTreeMap<Key, Bytes>) -> Found {
    let Query::Keys { cursor: start, .. } = lookup.query else { unreachable!("none publishes") };
    let end = if start < HALF { HALF } else { CURSOR_END };
    let listed = |(Key { name, .. }, record): (Key, Bytes)| {
        let Versioned { value, kind, deadline_ms, .. } = Versioned::decode_record(&record).unwrap();
        value.map(|_| ListedKey { cursor: cursor(&name), name, kind, deadline_ms })
    };
    let mut keys = Vec::from_iter(records.into_iter().filter_map(listed));
    keys.retain(|key| (start..end).contains(&key.cursor));
    keys.sort_by_key(|key| key.cursor);
    Found::Keys { keys, end }
}

impl World {
    pub fn look_up(&mut self, node: usize, lookup: Lookup) {
        self.note("listing");
        if !lookup.settles {
            return self.begin_listing(node, lookup);
        }
        let client = self.send_bytes(node, SETTLE, false);
        self.queues().settling.insert(client, lookup);
    }

    pub fn list_settled(&mut self, node: usize, lookup: Lookup, is_settled: bool) {
        match is_settled {
            true => self.begin_listing(node, lookup),
            false => {
                self.with_member(node, |member, host| {
                    member.found(lookup, Err(String::new()), host);
                });
            }
        }
    }
}
