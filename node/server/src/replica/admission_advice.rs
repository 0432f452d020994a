//! Advice for the administrator of a node that belongs to no cluster.

use kvasir_admin_api::Replacement;

use super::ClusterView;

impl ClusterView {
    /// Returns how to add this node to the cluster that gossip has found. `None` if there is no
    /// such cluster, or this node already belongs to it.
    pub fn admission_advice(&self) -> Option<String> {
        let own_address = &self.members.get(&self.me)?.peer_address;
        let found = self.found_members.as_ref().filter(|_| self.formed.is_none())?;
        let mut members =
            self.members.iter().filter(|(node, _)| **node != self.me && found.contains(node));
        Some(match members.find(|(_, member)| member.peer_address == *own_address) {
            Some((&lost, _)) => format!(
                "This node is empty and has the address of a member. If that member's volume is \
                 lost, run `{}` against another member.",
                Replacement { lost, by: self.me }.command()
            ),
            None => format!(
                "This node is not a member of the cluster that it has found. To add it, run \
                 `kvasir ring apply join {:.8}` against a member.",
                self.me.to_string()
            ),
        })
    }
}
