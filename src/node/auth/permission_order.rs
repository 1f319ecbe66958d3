//! The order of a role's permissions.
//!
//! They are sorted by key. The order among equal keys matters too: a grant changes only the first
//! permission with its key, and adds one otherwise. etcd leaves that order to Go's unstable sort,
//! a pattern-defeating quicksort. So this makes the same exchanges, for the lengths at which that
//! sort differs from a stable one.

use std::ops::Range;

use norn_proto::authpb::Permission;

/// Go sorts up to this many elements by insertion, which is stable.
const INSERTION_SORT_MAX: usize = 12;
/// From this length on, Go moves the one misplaced element to its place, which is stable too.
const SHIFTING_MIN: usize = 50;

/// Adds a permission to a sorted list.
pub fn insert(permissions: &mut Vec<Permission>, permission: Permission) {
    permissions.push(permission);

    let count = permissions.len();
    if count >= SHIFTING_MIN {
        stable_sort(permissions);
    } else {
        quicksort(permissions, 0..count, bit_length(count));
    }
}

fn stable_sort(list: &mut [Permission]) {
    list.sort_by(|left, right| left.key.cmp(&right.key));
}

fn bit_length(number: usize) -> u32 {
    usize::BITS - number.leading_zeros()
}

/// Sorts `all[rest]`. After `imbalances_left` unbalanced partitions, it turns to heapsort.
fn quicksort(all: &mut [Permission], mut rest: Range<usize>, mut imbalances_left: u32) {
    let mut was_balanced = true;
    let mut was_in_order = true;

    while rest.len() > INSERTION_SORT_MAX {
        let (before, list) = all[..rest.end].split_at_mut(rest.start);
        if imbalances_left == 0 {
            return heapsort(list);
        }
        if !was_balanced {
            shuffle_middle(list);
            imbalances_left -= 1;
        }

        let (pivot, are_samples_sorted) = median_of_quartiles(list);
        let may_be_sorted = was_balanced && was_in_order && are_samples_sorted;
        if may_be_sorted && list.is_sorted_by_key(|permission| &permission.key) {
            return;
        }

        list.swap(0, pivot);
        let key = list[0].key.clone();

        // A pivot that equals the element before the list is the list's minimum.
        if before.last().is_some_and(|last| last.key >= key) {
            let (equal_count, _) = partition(&mut list[1..], |other| other.key <= key);
            rest.start += 1 + equal_count;
            continue;
        }

        let (smaller_count, has_exchanged) = partition(&mut list[1..], |other| other.key < key);
        list.swap(0, smaller_count);

        let middle = rest.start + smaller_count;
        let smaller = rest.start..middle;
        let larger = middle + 1..rest.end;
        let (first, second, first_count) = if smaller.len() <= larger.len() {
            (smaller, larger, smaller_count)
        } else {
            // Go counts the pivot with the larger keys.
            (larger, smaller, rest.end - middle)
        };

        was_in_order = !has_exchanged;
        was_balanced = first_count >= rest.len() / 8;
        quicksort(all, first, imbalances_left);
        rest = second;
    }

    stable_sort(&mut all[rest]);
}

/// The position of the median of the three quartiles, and whether those were in order.
fn median_of_quartiles(list: &[Permission]) -> (usize, bool) {
    let quarter = list.len() / 4;
    let mut samples = [quarter, 2 * quarter, 3 * quarter];
    let were_sorted = samples.is_sorted_by_key(|index| &list[*index].key);

    samples.sort_by_key(|index| &list[*index].key);
    (samples[1], were_sorted)
}

/// Moves the elements that `goes_first` selects to the front, by exchanging the outermost misplaced
/// pairs. Returns their number, and whether any pair was exchanged.
fn partition(list: &mut [Permission], goes_first: impl Fn(&Permission) -> bool) -> (usize, bool) {
    let count = list.iter().filter(|permission| goes_first(permission)).count();
    let (front, back) = list.split_at_mut(count);

    let misplaced_in_front = front.iter_mut().filter(|permission| !goes_first(permission));
    let misplaced_in_back = back.iter_mut().rev().filter(|permission| goes_first(permission));

    let mut has_exchanged = false;
    for (one, other) in misplaced_in_front.zip(misplaced_in_back) {
        std::mem::swap(one, other);
        has_exchanged = true;
    }
    (count, has_exchanged)
}

/// Exchanges the three middle elements with others, which a xorshift generator chooses.
fn shuffle_middle(list: &mut [Permission]) {
    let count = list.len();
    let middle = count / 4 * 2;
    let mut random = count as u64;

    for index in middle - 1..=middle + 1 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;

        let low_bits = random % (1 << bit_length(count));
        list.swap(index, low_bits as usize % count);
    }
}

fn heapsort(list: &mut [Permission]) {
    for root in (0..list.len().div_ceil(2)).rev() {
        sift_down(list, root);
    }

    for last in (0..list.len()).rev() {
        list.swap(0, last);
        sift_down(&mut list[..last], 0);
    }
}

fn sift_down(heap: &mut [Permission], mut parent: usize) {
    loop {
        // Of two equal children, `max_by_key` returns the later one, which must be the left child.
        let children = [2 * parent + 2, 2 * parent + 1].into_iter();
        let largest = children.filter(|child| *child < heap.len()).max_by_key(|at| &heap[*at].key);
        let Some(child) = largest.filter(|child| heap[parent].key < heap[*child].key) else {
            return;
        };

        heap.swap(parent, child);
        parent = child;
    }
}
