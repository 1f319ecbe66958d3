//! A red-black tree of key intervals, searched as etcd searches a user's permissions.
//!
//! A request may name a range whose end is before its start. etcd's verdict on it depends on which
//! nodes its search prunes, and so on the shape of its tree. All members must reach one verdict on
//! an entry, so this tree has the same shape: that of the textbook's bottom-up insertion.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::KeyRange;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    Key(Bytes),
    AfterAllKeys,
}

impl Bound {
    /// etcd takes an empty key for infinity, also at the start of an interval.
    fn new(key: &Bytes) -> Bound {
        if key.is_empty() { Bound::AfterAllKeys } else { Bound::Key(key.clone()) }
    }
}

/// The keys from `start`, up to but not including `end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interval {
    start: Bound,
    end: Bound,
}

impl Interval {
    pub(super) fn new(range: &KeyRange) -> Interval {
        match range {
            KeyRange::Key(key) => {
                // Appending a zero byte gives the smallest key after `key`.
                let next = [&key[..], &[0]].concat();
                Interval { start: Bound::new(key), end: Bound::Key(next.into()) }
            }
            KeyRange::Between(start, end) => {
                Interval { start: Bound::new(start), end: Bound::new(end) }
            }
            KeyRange::From(start) => {
                Interval { start: Bound::new(start), end: Bound::AfterAllKeys }
            }
        }
    }

    /// The first key after the interval. `None` if it includes all later keys.
    pub(super) fn end(&self) -> Option<&Bytes> {
        match &self.end {
            Bound::Key(key) => Some(key),
            Bound::AfterAllKeys => None,
        }
    }

    fn bounds(&self) -> (&Bound, &Bound) {
        (&self.start, &self.end)
    }
}

/// Whether the first interval is before or after the second. They are equal if they overlap.
fn position((start, end): (&Bound, &Bound), other: (&Bound, &Bound)) -> Ordering {
    let (other_start, other_end) = other;

    if start < other_start && end <= other_start {
        Ordering::Less
    } else if start >= other_end {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}

const LEFT: usize = 0;
const RIGHT: usize = 1;

type Link = Option<Box<Node>>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    interval: Interval,
    /// The largest end in this subtree.
    end_max: Bound,
    is_red: bool,
    children: [Link; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IntervalTree {
    root: Link,
}

impl IntervalTree {
    pub(super) fn insert(&mut self, interval: Interval) {
        let mut root = insert(self.root.take(), interval);
        root.is_red = false;
        self.root = Some(root);
    }

    /// An interval of the tree that overlaps `wanted`.
    pub(super) fn overlapping(&self, wanted: &Interval) -> Option<&Interval> {
        let mut link = &self.root;

        while let Some(node) = link {
            if position(wanted.bounds(), node.interval.bounds()).is_eq() {
                return Some(&node.interval);
            }

            let left = node.children[LEFT].as_ref();
            let may_be_left = left.is_some_and(|left| left.end_max > wanted.start);
            link = &node.children[if may_be_left { LEFT } else { RIGHT }];
        }
        None
    }

    /// Whether the intervals of the tree cover `wanted` without a gap.
    pub(super) fn covers(&self, wanted: &Interval) -> bool {
        let mut covered: Option<(&Bound, &Bound)> = None;

        let search = visit_overlapping(&self.root, wanted, &mut |interval| {
            let (_, end) = covered.get_or_insert(interval.bounds());
            if interval.start > **end {
                return ControlFlow::Break(());
            }

            *end = (*end).max(&interval.end);
            ControlFlow::Continue(())
        });

        search.is_continue()
            && covered.is_some_and(|(start, end)| *start <= wanted.start && wanted.end <= *end)
    }
}

/// Calls `visit` with the intervals that overlap `wanted`, in order.
fn visit_overlapping<'a>(
    link: &'a Link,
    wanted: &Interval,
    visit: &mut impl FnMut(&'a Interval) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let Some(node) = link else { return ControlFlow::Continue(()) };
    let [left, right] = &node.children;

    match position(wanted.bounds(), node.interval.bounds()) {
        Ordering::Less => visit_overlapping(left, wanted, visit),
        Ordering::Equal => {
            visit_overlapping(left, wanted, visit)?;
            visit(&node.interval)?;
            visit_overlapping(right, wanted, visit)
        }
        Ordering::Greater => {
            let reach = (&node.interval.start, &node.end_max);
            if position(reach, wanted.bounds()).is_ne() {
                return ControlFlow::Continue(());
            }

            visit_overlapping(left, wanted, visit)?;
            visit_overlapping(right, wanted, visit)
        }
    }
}

/// Inserts an interval after its equals, and returns the new root of the subtree.
fn insert(link: Link, interval: Interval) -> Box<Node> {
    let Some(mut node) = link else {
        let end_max = interval.end.clone();
        return Box::new(Node { interval, end_max, is_red: true, children: [None, None] });
    };

    let side = if interval < node.interval { LEFT } else { RIGHT };
    node.children[side] = Some(insert(node.children[side].take(), interval));
    node.update_end_max();

    rebalance(node, side)
}

/// Repairs a red child on `side` that has a red child itself.
fn rebalance(mut node: Box<Node>, side: usize) -> Box<Node> {
    let other_side = 1 - side;
    let child = node.children[side].as_ref().expect("an interval was inserted on this side");
    if !child.is_red || !child.children.iter().any(is_red) {
        return node;
    }
    let is_inner_red = is_red(&child.children[other_side]);

    node.is_red = true;
    if is_red(&node.children[other_side]) {
        for child in node.children.iter_mut().flatten() {
            child.is_red = false;
        }
        return node;
    }

    if is_inner_red {
        node.children[side] = node.children[side].take().map(|child| rotate(child, other_side));
    }

    let mut root = rotate(node, side);
    root.is_red = false;
    root
}

/// Makes the child on `side` the root of the subtree.
fn rotate(mut node: Box<Node>, side: usize) -> Box<Node> {
    let mut root = node.children[side].take().expect("a rotation raises a red child");

    node.children[side] = root.children[1 - side].take();
    node.update_end_max();

    root.children[1 - side] = Some(node);
    root.update_end_max();
    root
}

fn is_red(link: &Link) -> bool {
    link.as_ref().is_some_and(|node| node.is_red)
}

impl Node {
    fn update_end_max(&mut self) {
        let ends = self.children.iter().flatten().map(|child| &child.end_max);
        self.end_max = ends.fold(&self.interval.end, Ord::max).clone();
    }
}
