//! A *patch* turns one exact version of a sibling set into another.
//!
//! Unlike a delta, it is not merged and knows nothing of causality: it lists the entries in which
//! the two versions differ. Making and applying it cost as much as those differences, provided that
//! the versions share their trees.
//!
//! ```text
//! patch = flags(1) incarnation expiries [register] vector cloud siblings runs lanes ttls [patch]
//! flags   1 large, 2 a register follows, 4 its proposal ends the patch, 8 without values
//! map     (1 key value [map] | 2 key)* 0               1 sets an entry, 2 removes it
//! ```
//! A nested map is patched from the most similar one: a list from the newest list, what a TTL has
//! seen from the version vector, and a proposal from the set around it. The proposal of a delete
//! can start from that set without its siblings and runs, which spares it a step for each of them.
//!
//! A patch is not validated. Whoever applies one must compare the result with its digest.

use super::counter::Increments;
use super::dot::Dot;
use super::entries::EntryPart;
use super::list_items::{ItemTree, ListItems};
use super::reader::{CodecError, Reader};
use super::set::{Register, SiblingSet};
use super::sibling::Payload;
use super::sorted::SortedMap;
use super::timeline::{Timeline, VersionVector};

const END: u8 = 0;
const SET: u8 = 1;
const REMOVE: u8 = 2;
const PROPOSAL_WITHOUT_VALUES: u8 = 8;

struct PatchWriter {
    out: Vec<u8>,
    max_bytes: usize,
}

impl SiblingSet {
    /// Returns the patch from this set to `new`, or `None` if it exceeds about `max_bytes`.
    pub(crate) fn patch_to(&self, new: &Self, max_bytes: usize) -> Option<Vec<u8>> {
        let mut writer = PatchWriter { out: Vec::with_capacity(256), max_bytes };
        writer.put_set(self, new).map(|()| writer.out)
    }

    /// Values are copied out of the patch, so the result keeps no other buffer alive.
    pub(crate) fn patched(self, patch: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(patch);
        let set = self.read_patch(&mut reader, true)?;
        reader.end().map(|()| set)
    }

    /// Returns an equal of `new` that shares all it can with this set, and the patch to it.
    pub(crate) fn advanced_to(&self, new: &Self, max_bytes: usize) -> Option<(Self, Vec<u8>)> {
        self.advanced_by(self.patch_to(new, max_bytes)?, new)
    }

    /// Like [`Self::advanced_to`], if the proposal of `new` keeps little. Needs feature level 10.
    pub(crate) fn advanced_to_delete(&self, new: &Self) -> Option<(Self, Vec<u8>)> {
        let mut writer = PatchWriter { out: Vec::new(), max_bytes: usize::MAX };
        writer.put_entries(self, new)?;
        writer.out[0] |= PROPOSAL_WITHOUT_VALUES;
        writer.put_set(&new.without_values(), new.proposal()?)?;
        self.advanced_by(writer.out, new)
    }

    fn advanced_by(&self, patch: Vec<u8>, new: &Self) -> Option<(Self, Vec<u8>)> {
        let mut advanced = self.clone().patched(&patch).ok()?;
        advanced.increments.adopt_index(&new.increments);
        Some((advanced, patch))
    }

    fn read_patch(
        mut self,
        reader: &mut Reader<'_>,
        may_propose: bool,
    ) -> Result<Self, CodecError> {
        let [is_large, has_register, has_proposal, is_without_values] =
            match reader.byte("a patch")? {
                flags @ (0..4 | 6 | 7 | 14 | 15) if flags < 2 || may_propose => {
                    [1, 2, 4, PROPOSAL_WITHOUT_VALUES].map(|bit| flags & bit != 0)
                }
                _ => return Err(CodecError::NotCanonical("a patch has unknown flags")),
            };
        let mut new =
            Self::new().in_incarnation(reader.number("an incarnation")?).marked_large(is_large);
        let mut timeline = Timeline::read_head(reader)?;
        let register = has_register.then(|| Register::read(reader)).transpose()?;
        let (list, old_proposal) = (self.newest_list().clone(), self.proposal().cloned());
        let Timeline { lanes, ttls, .. } = self.take_timeline();
        new.context.vector = read_flat_map(reader, self.context.vector)?;
        new.context.cloud = read_flat_map(reader, self.context.cloud)?;
        new.siblings = read_map(reader, self.siblings, |reader, _, sibling| {
            if let Payload::List { items: ListItems::Positioned(items), .. } = &mut sibling.payload
            {
                *items = read_flat_map(reader, list.clone())?;
            }
            Ok(())
        })?;
        new.increments =
            Increments::from_canonical(read_flat_map(reader, self.increments.into_map())?);
        timeline.lanes = read_flat_map(reader, lanes)?;
        timeline.ttls = read_map(reader, ttls.clone(), |reader, dot, ttl| {
            let base = match reader.byte("a TTL")? {
                0 => ttls.get(dot).map(|old| old.seen.clone()).unwrap_or_default(),
                _ => new.context.vector.clone(),
            };
            read_flat_map(reader, base).map(|seen| ttl.seen = seen)
        })?;
        let new = new.with_timeline(timeline);
        let old_proposal =
            if is_without_values { Some(new.without_values()) } else { old_proposal };
        let read_proposal =
            || old_proposal.unwrap_or_else(|| new.clone()).read_patch(reader, false);
        let open = has_proposal.then(read_proposal).transpose()?.map(Into::into);
        Ok(new.with_register(register.map(|(register, _)| Register { open, ..register })))
    }

    fn without_values(&self) -> Self {
        let mut bare = Self::new().with_timeline(self.timeline().clone());
        bare.context = self.context.clone();
        bare
    }

    fn newest_list(&self) -> &ItemTree {
        let lists = self.siblings.unnamed().filter_map(|(dot, sibling)| {
            Some((sibling.rank(*dot), sibling.payload.positioned_items()?))
        });
        lists.max_by_key(|(rank, _)| *rank).map_or(const { &ItemTree::new() }, |(_, items)| items)
    }
}

impl PatchWriter {
    fn put_set(&mut self, old: &SiblingSet, new: &SiblingSet) -> Option<()> {
        self.put_entries(old, new)?;
        new.proposal()
            .map_or(Some(()), |proposal| self.put_set(old.proposal().unwrap_or(new), proposal))
    }

    fn put_entries(&mut self, old: &SiblingSet, new: &SiblingSet) -> Option<()> {
        new.put_scalars(&mut self.out);
        self.put_flat_map(&old.context.vector, &new.context.vector)?;
        self.put_flat_map(&old.context.cloud, &new.context.cloud)?;
        self.put_map(&old.siblings, &new.siblings, |writer, _, sibling| {
            let items = sibling.payload.positioned_items();
            items.map_or(Some(()), |items| writer.put_flat_map(old.newest_list(), items))
        })?;
        self.put_flat_map(old.increments.map(), new.increments.map())?;
        self.put_flat_map(&old.timeline().lanes, &new.timeline().lanes)?;
        self.put_map(&old.timeline().ttls, &new.timeline().ttls, |writer, dot: &Dot, ttl| {
            let earlier = old.timeline().ttls.get(dot).map(|old| &old.seen);
            let vector = Some(&new.context.vector)
                .filter(|vector| earlier.is_none() && 2 * ttl.seen.len() > vector.len());
            writer.out.push(vector.is_some().into());
            writer.put_flat_map(vector.or(earlier).unwrap_or(&VersionVector::new()), &ttl.seen)
        })
    }

    fn put_flat_map<K: EntryPart + Ord, V: EntryPart, S>(
        &mut self,
        old: &SortedMap<K, V, S>,
        new: &SortedMap<K, V, S>,
    ) -> Option<()> {
        self.put_map(old, new, |_, _, _| Some(()))
    }

    fn put_map<K: EntryPart + Ord, V: EntryPart, S>(
        &mut self,
        old: &SortedMap<K, V, S>,
        new: &SortedMap<K, V, S>,
        put_nested: impl Fn(&mut Self, &K, &V) -> Option<()>,
    ) -> Option<()> {
        for (key, _, value) in old.diff(new) {
            self.out.push(value.map_or(REMOVE, |_| SET));
            key.put(&mut self.out);
            if let Some(value) = value {
                value.put(&mut self.out);
                put_nested(self, key, value)?;
            }
            if self.out.len() > self.max_bytes {
                return None;
            }
        }
        self.out.push(END);
        Some(())
    }
}

fn read_flat_map<K: EntryPart + Ord, V: EntryPart, S: Clone>(
    reader: &mut Reader<'_>,
    map: SortedMap<K, V, S>,
) -> Result<SortedMap<K, V, S>, CodecError> {
    read_map(reader, map, |_, _, _| Ok(()))
}

fn read_map<K: EntryPart + Ord, V: EntryPart, S: Clone>(
    reader: &mut Reader<'_>,
    mut map: SortedMap<K, V, S>,
    read_nested: impl Fn(&mut Reader<'_>, &K, &mut V) -> Result<(), CodecError>,
) -> Result<SortedMap<K, V, S>, CodecError> {
    loop {
        match reader.byte("a patch")? {
            END => return Ok(map),
            SET => {
                let (key, mut value) = (K::read(reader)?, V::read(reader)?);
                read_nested(reader, &key, &mut value)?;
                map.insert(key, value);
            }
            REMOVE => _ = map.remove(&K::read(reader)?),
            _ => return Err(CodecError::NotCanonical("a patch has an unknown step")),
        }
    }
}
