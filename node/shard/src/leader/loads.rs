//! The loads that are planned or under way.
//!
//! A load is void once its record is written, because the change might be stored and evicted before
//! the older record arrives. It is repeated if a reclaim generation has begun meanwhile, because one
//! owner might have replied with an outdated value, and another after erasing its tombstone.

use std::collections::VecDeque;

use foldhash::HashMap;
use kvasir_core::version::Version;
use kvasir_journal::planted::{Bug, is_planted};

use super::load_window::LoadWindow;
use crate::host::{Host, Key, Load};

pub(super) struct Loads {
    term: u64,
    last_number: u64,
    /// The number of each record's load.
    awaited: HashMap<Key, u64>,
    planned: VecDeque<Load>,
    window: LoadWindow,
    pub begun: u64,
}

impl Loads {
    pub fn new(term: u64) -> Self {
        let (awaited, planned) = Default::default();
        Self { term, last_number: 0, awaited, planned, window: LoadWindow::new(), begun: 0 }
    }

    pub fn has_planned(&self) -> bool {
        !self.planned.is_empty()
    }

    /// Plans a load, unless the record has one.
    pub fn plan(&mut self, key: &Key, version: Option<Version>) {
        self.awaited.entry(key.clone()).or_insert_with(|| {
            self.last_number += 1;
            self.planned.push_back(Load {
                key: key.clone(),
                version,
                id: (self.term, self.last_number),
                generation: 0,
            });
            self.last_number
        });
    }

    /// Notes that a record was written, and returns whether it had a load.
    pub fn cancel(&mut self, key: &Key) -> bool {
        !self.awaited.is_empty() && self.awaited.remove(key).is_some()
    }

    fn is_awaited(&self, load: &Load) -> bool {
        self.awaited.get(&load.key) == Some(&load.id.1)
    }

    /// Begins as many loads as the window allows, and drops those that nobody needs any longer.
    pub fn take(
        &mut self,
        host: &impl Host,
        is_needed: impl Fn(&Key) -> bool,
        out: &mut Vec<Load>,
    ) {
        while let Some(load) = self.planned.pop_front_if(|_| self.window.has_room(host.now_ms())) {
            if self.is_awaited(&load) && is_needed(&load.key) {
                self.window.begin();
                self.begun += 1;
                out.push(Load { generation: host.generation(), ..load });
            } else if self.is_awaited(&load) {
                self.awaited.remove(&load.key);
            }
        }
        if self.planned.is_empty() {
            self.window.release_room();
        }
    }

    /// Notes the end of a load, and returns whether its result counts.
    pub fn finish(&mut self, load: &Load, record_bytes: usize, generation: u64) -> bool {
        if load.id.0 != self.term {
            return false;
        }
        self.window.finish(record_bytes);
        let counts = self.is_awaited(load) || is_planted(Bug::LateLoad);
        if counts && load.generation != generation && !is_planted(Bug::LoadAcrossErasure) {
            self.planned.push_front(load.clone());
            return false;
        } else if counts {
            self.awaited.remove(&load.key);
        }
        counts
    }
}
