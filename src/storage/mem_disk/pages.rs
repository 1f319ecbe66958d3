//! The bytes of a file, in pages. A page of zeros takes no memory. Copies of a file share the pages
//! that neither has changed.

use std::sync::Arc;

use bytes::Bytes;

const PAGE: usize = 4096;

type Page = [u8; PAGE];

#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    /// As many pages as `len` needs. `None` is a page of zeros. All bytes past `len` are zero.
    pages: Vec<Option<Arc<Page>>>,
    len: usize,
}

impl Pages {
    pub(super) fn len(&self) -> u64 {
        self.len as u64
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn resize(&mut self, len: u64) {
        let len = usize::try_from(len).expect("a disk in memory has addresses for its bytes");
        if len < self.len {
            self.zero(len, self.len);
        }

        debug_assert!(
            self.is_zero_at(len.min(self.len)),
            "old bytes stay when the length goes from {} to {len}",
            self.len
        );

        self.pages.resize(len.div_ceil(PAGE), None);
        self.len = len;
    }

    /// Writes `data` at `offset`. The file must reach to the end of it.
    pub(super) fn write(&mut self, offset: u64, mut data: &[u8]) {
        let mut at = offset as usize;
        assert!(at + data.len() <= self.len, "a write beyond the end of the file");

        while !data.is_empty() {
            let number = at / PAGE;
            let from = at % PAGE;
            let (in_page, rest) = data.split_at(data.len().min(PAGE - from));
            self.page(number)[from..from + in_page.len()].copy_from_slice(in_page);
            at += in_page.len();
            data = rest;
        }
    }

    /// Fills a range within the file with zeros.
    pub(super) fn fill_zero(&mut self, from: u64, to: u64) {
        self.zero(from as usize, to as usize);
    }

    /// Fills `from..to` with zeros, and frees the pages that the range covers entirely.
    fn zero(&mut self, mut from: usize, to: usize) {
        assert!(to <= self.len, "zeroes beyond the end of the file");
        while from < to {
            let number = from / PAGE;
            let start = from % PAGE;
            let end = PAGE.min(start + (to - from));
            if end - start == PAGE {
                self.pages[number] = None;
            } else if self.pages[number].is_some() {
                self.page(number)[start..end].fill(0);
            }
            from += end - start;
        }
    }

    fn is_zero_at(&self, at: usize) -> bool {
        self.pages.get(at / PAGE).and_then(Option::as_ref).is_none_or(|page| page[at % PAGE] == 0)
    }

    /// The page for writing. It is allocated if it is all zeros, and copied if it is shared.
    fn page(&mut self, number: usize) -> &mut Page {
        Arc::make_mut(self.pages[number].get_or_insert_with(|| Arc::new([0; PAGE])))
    }

    /// Up to `len` bytes from `offset` on. Fewer only at the end of the file.
    pub(super) fn read(&self, offset: u64, len: usize) -> Bytes {
        let from = usize::try_from(offset).map_or(self.len, |offset| offset.min(self.len));
        let to = from.saturating_add(len).min(self.len);
        // This is the fast path, for a read that lies within one allocated page.
        if from / PAGE == to / PAGE
            && let Some(Some(page)) = self.pages.get(from / PAGE)
        {
            return Bytes::copy_from_slice(&page[from % PAGE..to % PAGE]);
        }

        let mut bytes = Vec::with_capacity(to - from);
        while from + bytes.len() < to {
            let at = from + bytes.len();
            let start = at % PAGE;
            let end = PAGE.min(start + (to - at));
            match &self.pages[at / PAGE] {
                Some(page) => bytes.extend_from_slice(&page[start..end]),
                None => bytes.resize(bytes.len() + (end - start), 0),
            }
        }
        assert_eq!(bytes.len(), to - from, "length of a read at {from}");
        bytes.into()
    }

    /// Flips a bit. Returns false if the file is not that long.
    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) -> bool {
        if offset >= self.len() {
            return false;
        }

        let at = offset as usize;
        self.page(at / PAGE)[at % PAGE] ^= 1 << (bit & 7);
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Action {
        Resize(usize),
        Write(usize, Vec<u8>),
        Zero(usize, usize),
        Flip(usize, u8),
        Copy,
    }

    fn actions() -> impl Strategy<Value = Vec<Action>> {
        let offset = 0usize..3 * PAGE;
        let action = prop_oneof![
            offset.clone().prop_map(Action::Resize),
            (offset.clone(), prop::collection::vec(any::<u8>(), 0..2 * PAGE))
                .prop_map(|(at, data)| Action::Write(at, data)),
            (offset.clone(), offset.clone()).prop_map(|(a, b)| Action::Zero(a.min(b), a.max(b))),
            (offset, any::<u8>()).prop_map(|(at, bit)| Action::Flip(at, bit)),
            Just(Action::Copy),
        ];
        prop::collection::vec(action, 1..20)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn pages_match_vec_model_and_clones_are_isolated(
            actions_to_run in actions(),
            reads in prop::collection::vec((0u64..4 * PAGE as u64, 0usize..3 * PAGE), 1..10),
        ) {
            let mut pages = Pages::default();
            let mut model = Vec::<u8>::new();
            let mut copies = Vec::new();
            for action in actions_to_run {
                match action {
                    Action::Resize(len) => {
                        pages.resize(len as u64);
                        model.resize(len, 0);
                    }
                    Action::Write(at, data) => {
                        let end = (at + data.len()).max(model.len());
                        pages.resize(end as u64);
                        model.resize(end, 0);
                        pages.write(at as u64, &data);
                        model[at..at + data.len()].copy_from_slice(&data);
                    }
                    Action::Zero(from, to) => {
                        let from = from.min(model.len());
                        let to = to.min(model.len());
                        pages.fill_zero(from as u64, to as u64);
                        model[from..to].fill(0);
                    }
                    Action::Flip(at, bit) => {
                        prop_assert_eq!(pages.flip_bit(at as u64, bit), at < model.len());
                        if let Some(byte) = model.get_mut(at) {
                            *byte ^= 1 << (bit & 7);
                        }
                    }
                    Action::Copy => copies.push((pages.clone(), model.clone())),
                }
            }

            copies.push((pages, model));
            for (pages, model) in copies {
                prop_assert_eq!(pages.len(), model.len() as u64);
                prop_assert_eq!(&pages.read(0, model.len() + 1)[..], &model[..]);
                for (at, len) in &reads {
                    let from = (*at as usize).min(model.len());
                    let to = (from + len).min(model.len());
                    prop_assert_eq!(&pages.read(*at, *len)[..], &model[from..to]);
                }
            }
        }
    }
}
