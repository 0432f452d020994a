//! Compares two trees, without entering the subtrees that they share.

use super::node::{Child, Node};

pub(super) fn diff<'a, K: Ord, V: PartialEq, S>(
    left: &'a Node<K, V, S>,
    right: &'a Node<K, V, S>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let entries = |root: &'a Node<K, V, S>, leaves: Vec<&'a Child<K, V, S>>| {
        root.entries().iter().chain(leaves.into_iter().flat_map(|leaf| leaf.node().entries()))
    };
    let [left_leaves, right_leaves] = unshared_leaves([left, right]);
    let pairs = pair_up(entries(left, left_leaves), entries(right, right_leaves), |entry| &entry.0);
    pairs.filter_map(|(left, right)| {
        let (key, _) = left.or(right)?;
        let [left, right] = [left, right].map(|entry| entry.map(|(_, value)| value));
        (left != right).then_some((key, left, right))
    })
}

#[inline(never)]
pub(super) fn are_equal<K: Ord, V: PartialEq, S>(
    left: &Node<K, V, S>,
    right: &Node<K, V, S>,
) -> bool {
    left.len() == right.len() && diff(left, right).next().is_none()
}

/// Descends both trees level by level, and drops the nodes that are in both.
fn unshared_leaves<K: Ord, V, S>(roots: [&Node<K, V, S>; 2]) -> [Vec<&Child<K, V, S>>; 2] {
    let (heights, mut sides) =
        (roots.map(Node::height), [Vec::<&Child<K, V, S>>::new(), Vec::new()]);
    for height in (1..=heights[0].max(heights[1])).rev() {
        let [left, right] = [0, 1].map(|side| {
            let root = (heights[side] == height).then_some(roots[side]);
            let parents = std::mem::take(&mut sides[side]).into_iter().map(Child::node);
            parents.chain(root).flat_map(Node::children)
        });
        for (left, right) in pair_up(left, right, |child| &child.first) {
            if !left.zip(right).is_some_and(|(left, right)| left.is_shared_with(right)) {
                sides[0].extend(left);
                sides[1].extend(right);
            }
        }
    }
    sides
}

/// A full outer join of two sequences that ascend by `key`.
fn pair_up<'a, T: 'a, K: Ord + 'a>(
    left: impl Iterator<Item = &'a T>,
    right: impl Iterator<Item = &'a T>,
    key: impl Fn(&'a T) -> &'a K,
) -> impl Iterator<Item = (Option<&'a T>, Option<&'a T>)> {
    let (mut left, mut right) = (left.peekable(), right.peekable());
    std::iter::from_fn(move || {
        let (takes_left, takes_right) = match (left.peek(), right.peek()) {
            (None, None) => return None,
            (Some(left), Some(right)) => {
                let order = key(left).cmp(key(right));
                (order.is_le(), order.is_ge())
            }
            _ => (true, true),
        };
        Some((left.next_if(|_| takes_left), right.next_if(|_| takes_right)))
    })
}
