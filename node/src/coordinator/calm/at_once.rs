//! Reads for which this node's own copy is enough and lies in memory: they are answered where they are asked, with no batch,
//! no task and nothing to wait for.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kvasir_core::version::{Key, Step, Told};

use super::Calm;

impl Calm<'_> {
    /// Tells what each step finds, until one needs another node or the disk, or `tell` wants no more. The steps only look.
    pub fn look_at_once<'s>(
        &self,
        steps: impl Iterator<Item = &'s (Bytes, Step)>,
        mut tell: impl FnMut(Told) -> bool,
    ) {
        let level = self.settings().r;
        let own = steps.map_while(|(key, step)| {
            let place = self.place(key).filter(|place| Self::wanted(place, level) == Some(1))?;
            Some((place.table_key, step))
        });
        let own: Vec<_> = own.collect();
        if own.is_empty() {
            return;
        }
        let Some(_pass) = self.enter() else { return };
        let (replica, now_ms) = (&self.this.replica, self.now_ms());
        replica.store().prefetch(own.iter().map(|(key, _)| key));
        let told = own.iter().map_while(|(key, step)| {
            // What this node cannot read, others may have.
            let set = replica.found(key, replica.store().get_cached(key)?).ok()?;
            tell(Key::of(&set, now_ms).take(step)).then_some(())
        });
        self.this.learned.figures.read_at_once.fetch_add(told.count() as u64, Relaxed);
    }
}
