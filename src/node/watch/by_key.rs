//! An index of watchers by key.
//!
//! Single-key watchers are in a map. Range watchers are in an interval tree: a treap ordered by
//! range start, in which every node stores the maximum end in its subtree. A lookup takes time
//! proportional to the number of matches and the logarithm of the number of ranges. etcd also uses
//! an interval tree, and keeps single keys in it too.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_mvcc::KeyRange;

/// Watchers `W`, indexed by the keys that they watch.
#[derive(Debug)]
pub(crate) struct WatcherIndex<W> {
    keys: BTreeMap<Bytes, BTreeSet<W>>,
    ranges: Tree<W>,
    /// Number of ranges ever inserted. It seeds the priorities, so that clients cannot choose the
    /// tree's shape.
    range_count: u64,
}

impl<W> Default for WatcherIndex<W> {
    fn default() -> WatcherIndex<W> {
        WatcherIndex { keys: BTreeMap::new(), ranges: None, range_count: 0 }
    }
}

impl<W: Ord> WatcherIndex<W> {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_none()
    }

    pub(crate) fn insert(&mut self, range: KeyRange, watcher: W) {
        match range {
            KeyRange::Key(key) => {
                self.keys.entry(key).or_default().insert(watcher);
            }
            range => {
                self.range_count += 1;
                insert(&mut self.ranges, range, watcher, splitmix64(self.range_count));
            }
        }
    }

    /// Removes a watcher. Does nothing if it is absent.
    pub(crate) fn remove(&mut self, range: &KeyRange, watcher: &W) {
        match range {
            KeyRange::Key(key) => {
                if let Some(watchers) = self.keys.get_mut(key) {
                    watchers.remove(watcher);
                    if watchers.is_empty() {
                        self.keys.remove(key);
                    }
                }
            }
            range => remove(&mut self.ranges, range, watcher),
        }
    }

    /// Visits all watchers of `key`.
    pub(crate) fn for_each_match(&self, key: &[u8], visit: &mut impl FnMut(&W)) {
        for watcher in self.keys.get(key).into_iter().flatten() {
            visit(watcher);
        }
        visit_matches(&self.ranges, key, visit);
    }
}

/// End of a range, in the order of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    Before(Bytes),
    Unbounded,
}

impl RangeEnd {
    fn from_range(range: &KeyRange) -> RangeEnd {
        match range {
            KeyRange::Between(_, end) => RangeEnd::Before(end.clone()),
            KeyRange::From(_) => RangeEnd::Unbounded,
            KeyRange::Key(_) => unreachable!("keys are not in the tree"),
        }
    }

    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            RangeEnd::Before(end) => key < &end[..],
            RangeEnd::Unbounded => true,
        }
    }
}

type Tree<W> = Option<Box<Node<W>>>;

#[derive(Debug)]
struct Node<W> {
    range: KeyRange,
    /// Watchers of this range. Never empty.
    watchers: BTreeSet<W>,
    /// Priority of the node in the treap: no smaller than those of the nodes below.
    priority: u64,
    /// The maximum end of all ranges in this subtree.
    max_end: RangeEnd,
    /// Ranges that come before this one. They are ordered by their start, and then by their end.
    /// `right` has those that come after it.
    left: Tree<W>,
    right: Tree<W>,
}

fn compare_ranges(left: &KeyRange, right: &KeyRange) -> Ordering {
    let by_end = || RangeEnd::from_range(left).cmp(&RangeEnd::from_range(right));
    left.start().cmp(right.start()).then_with(by_end)
}

impl<W> Node<W> {
    /// Recomputes `max_end` after a change in this subtree.
    fn update_max_end(&mut self) {
        let below = [&self.left, &self.right].into_iter().flatten().map(|node| &node.max_end);
        let own = RangeEnd::from_range(&self.range);
        self.max_end = match below.max() {
            Some(max_end) if *max_end > own => max_end.clone(),
            _ => own,
        };
    }
}

/// Adds a watcher to the node of its range. `priority` is used only if that node is new.
fn insert<W: Ord>(tree: &mut Tree<W>, range: KeyRange, watcher: W, priority: u64) {
    let Some(node) = tree else {
        let max_end = RangeEnd::from_range(&range);
        let watchers = BTreeSet::from([watcher]);
        *tree =
            Some(Box::new(Node { range, watchers, priority, max_end, left: None, right: None }));
        return;
    };

    match compare_ranges(&range, &node.range) {
        Ordering::Equal => {
            node.watchers.insert(watcher);
            return;
        }
        Ordering::Less => insert(&mut node.left, range, watcher, priority),
        Ordering::Greater => insert(&mut node.right, range, watcher, priority),
    }

    // Restore the heap order of the priorities.
    let outranks =
        |child: &Tree<W>| child.as_ref().is_some_and(|child| child.priority > node.priority);
    if outranks(&node.left) {
        rotate(tree, |node| &mut node.left, |node| &mut node.right);
    } else if outranks(&node.right) {
        rotate(tree, |node| &mut node.right, |node| &mut node.left);
    } else {
        node.update_max_end();
    }
}

/// Rotates the tree: the child on `side` becomes the root, and the old root its child on the
/// `other` side.
fn rotate<W>(
    tree: &mut Tree<W>,
    side: fn(&mut Node<W>) -> &mut Tree<W>,
    other: fn(&mut Node<W>) -> &mut Tree<W>,
) {
    let Some(mut old) = tree.take() else { return };
    let Some(mut new) = side(&mut old).take() else {
        *tree = Some(old);
        return;
    };
    debug_assert!(new.priority > old.priority, "{} goes above {}", new.priority, old.priority);

    *side(&mut old) = other(&mut new).take();
    old.update_max_end();
    *other(&mut new) = Some(old);
    new.update_max_end();
    *tree = Some(new);
}

fn remove<W: Ord>(tree: &mut Tree<W>, range: &KeyRange, watcher: &W) {
    let Some(node) = tree else { return };
    match compare_ranges(range, &node.range) {
        Ordering::Less => remove(&mut node.left, range, watcher),
        Ordering::Greater => remove(&mut node.right, range, watcher),
        Ordering::Equal => {
            node.watchers.remove(watcher);
            if node.watchers.is_empty() {
                *tree = join(node.left.take(), node.right.take());
            }
            return;
        }
    }

    node.update_max_end();
}

/// Joins two trees. All ranges of `left` come before all of `right`.
fn join<W>(left: Tree<W>, right: Tree<W>) -> Tree<W> {
    let (mut left, mut right) = match (left, right) {
        (Some(left), Some(right)) => (left, right),
        (left, right) => return left.or(right),
    };

    let before = &left.range;
    let after = &right.range;
    debug_assert!(
        compare_ranges(before, after) == Ordering::Less,
        "{before:?} comes before {after:?}"
    );

    let mut root = if left.priority > right.priority {
        left.right = join(left.right.take(), Some(right));
        left
    } else {
        right.left = join(Some(left), right.left.take());
        right
    };
    root.update_max_end();
    Some(root)
}

/// Visits the watchers of the ranges that contain `key`. Skips subtrees whose ranges all end by the
/// key, or all start after it.
fn visit_matches<W>(tree: &Tree<W>, key: &[u8], visit: &mut impl FnMut(&W)) {
    let Some(node) = tree.as_ref().filter(|node| node.max_end.is_after(key)) else { return };

    visit_matches(&node.left, key, visit);
    if &node.range.start()[..] <= key {
        if node.range.contains(key) {
            for watcher in &node.watchers {
                visit(watcher);
            }
        }
        visit_matches(&node.right, key, visit);
    }
}

/// The SplitMix64 finalizer: maps consecutive numbers to pseudo-random ones.
fn splitmix64(bits: u64) -> u64 {
    let bits = bits.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Short keys of a few different bytes, so that ranges meet, nest and touch.
    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0..4u8, 1..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            1 => key().prop_map(KeyRange::Key),
            1 => key().prop_map(KeyRange::From),
            4 => (key(), key()).prop_map(|(start, end)| KeyRange::Between(start, end)),
        ]
    }

    #[derive(Clone, Debug)]
    enum Op {
        Insert(KeyRange, u8),
        /// Removes a watcher that is there. `RemoveOther` removes one that need not be.
        Remove(prop::sample::Index),
        RemoveOther(KeyRange, u8),
        Each(Bytes),
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            3 => (range(), 0..6u8).prop_map(|(range, watcher)| Op::Insert(range, watcher)),
            2 => any::<prop::sample::Index>().prop_map(Op::Remove),
            1 => (range(), 0..6u8).prop_map(|(range, watcher)| Op::RemoveOther(range, watcher)),
            3 => key().prop_map(Op::Each),
        ]
    }

    fn matching_watchers(watched: &WatcherIndex<u8>, key: &[u8]) -> Vec<u8> {
        let mut matched = Vec::new();
        watched.for_each_match(key, &mut |watcher| matched.push(*watcher));
        matched.sort_unstable();
        matched
    }

    /// Checks the tree's invariants and returns its depth.
    fn check_invariants(tree: &Tree<u32>) -> usize {
        let Some(node) = tree else { return 0 };
        let below = [&node.left, &node.right];
        for child in below.into_iter().flatten() {
            assert!(child.priority <= node.priority);
        }

        let reaches = below.into_iter().flatten().map(|child| child.max_end.clone());
        assert_eq!(
            Some(node.max_end.clone()),
            reaches.chain([RangeEnd::from_range(&node.range)]).max()
        );
        1 + check_invariants(&node.left).max(check_invariants(&node.right))
    }

    proptest! {
        #[test]
        fn watcher_index_matches_a_linear_scan(ops in proptest::collection::vec(op(), 0..120)) {
            let mut watched = WatcherIndex::default();
            let mut model: BTreeSet<(KeyRange, u8)> = BTreeSet::new();
            for op in ops {
                match op {
                    Op::Insert(range, watcher) => {
                        watched.insert(range.clone(), watcher);
                        model.insert((range, watcher));
                    }
                    Op::Remove(index) if !model.is_empty() => {
                        let gone = index.get(&model.iter().collect::<Vec<_>>()).to_owned().clone();
                        watched.remove(&gone.0, &gone.1);
                        model.remove(&gone);
                    }
                    Op::Remove(_) => {}
                    Op::RemoveOther(range, watcher) => {
                        watched.remove(&range, &watcher);
                        model.remove(&(range, watcher));
                    }
                    Op::Each(key) => {
                        let matching = model.iter().filter(|(range, _)| range.contains(&key));
                        let mut expected: Vec<u8> = matching.map(|(_, watcher)| *watcher).collect();
                        expected.sort_unstable();
                        prop_assert_eq!(matching_watchers(&watched, &key), expected);
                    }
                }
                prop_assert_eq!(watched.is_empty(), model.is_empty());
            }
        }
    }

    /// Ranges in ascending order are what clients watch, and the worst case for a tree that does
    /// not balance.
    #[test]
    fn ascending_ranges_keep_the_tree_balanced() {
        let mut watched = WatcherIndex::default();
        let range = |i: u32| {
            let start = Bytes::from(format!("/registry/{i:05}/"));
            KeyRange::Between(start, Bytes::from(format!("/registry/{i:05}0")))
        };

        for i in 0..10_000 {
            watched.insert(range(i), i);
        }
        let depth = check_invariants(&watched.ranges);
        assert!(depth < 50, "{depth}");

        for i in (0..10_000).filter(|i| i % 7 != 0) {
            watched.remove(&range(i), &i);
        }
        let depth = check_invariants(&watched.ranges);
        assert!(depth < 40, "{depth}");

        let mut matched = Vec::new();
        watched.for_each_match(b"/registry/00700/a", &mut |watcher| matched.push(*watcher));
        assert_eq!(matched, [700]);
    }
}
