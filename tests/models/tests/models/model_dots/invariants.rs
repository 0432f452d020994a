//! The invariants of every reachable state.

use super::world::{Rejection, Set, World, bit};

impl World {
    /// Returns the first invariant that is violated.
    pub fn violation(&self) -> Option<String> {
        match self.rejected {
            Some(Rejection::Token) => return Some("a token that was issued was refused".into()),
            Some(Rejection::ReplicaTraffic) => return Some("replica traffic was refused".into()),
            None => {}
        }
        self.duplicate_dot().or_else(|| self.wrong_visibility()).or_else(|| self.lost_write())
    }

    /// Finds two writes with the same dot.
    fn duplicate_dot(&self) -> Option<String> {
        let writes = &self.writes[..self.written as usize];
        writes.iter().enumerate().find_map(|(number, write)| {
            let earlier = writes[..number].iter().position(|other| other.dot == write.dot)?;
            Some(format!("one dot minted twice: writes {earlier} and {number}"))
        })
    }

    /// Checks that a node hides a write in its causal context if and only if it has received
    /// another write that supersedes it. A write supersedes those that its client saw or whose
    /// value it repeats.
    fn wrong_visibility(&self) -> Option<String> {
        for (number, node) in self.nodes.iter().enumerate() {
            let set = node.memory.set;
            for write in 0..self.written as usize {
                if self.writes[write].erased || set.context & bit(self.writes[write].dot) == 0 {
                    continue;
                }
                let superseded = (0..self.written as usize).any(|other| {
                    set.known >> other & 1 == 1 && self.writes[other].supersedes(write)
                });
                match (set.siblings >> write & 1 == 1, superseded) {
                    (false, false) => {
                        return Some(format!(
                            "false supersession of write {write} at node {number}"
                        ));
                    }
                    (true, true) => {
                        return Some(format!("superseded write {write} shows again at {number}"));
                    }
                    _ => {}
                }
            }
        }
        None
    }

    /// Checks that the merge of all disks holds every acknowledged write that was not superseded.
    fn lost_write(&self) -> Option<String> {
        let all = self.nodes.iter().fold(Set::default(), |all, n| self.merge(all, n.disk.set));
        let writes = &self.writes[..self.written as usize];
        let lost = writes.iter().enumerate().position(|(number, write)| {
            let is_superseded = || writes.iter().any(|other| other.supersedes(number));
            write.acknowledged
                && !write.erased
                && all.siblings >> number & 1 == 0
                && !is_superseded()
        });
        lost.map(|number| format!("acknowledged write {number} lost"))
    }
}
