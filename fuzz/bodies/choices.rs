//! Structured decisions decoded from a fuzzer's bytes.

/// Decodes numbers and slices from fuzzer input. Every input is valid: missing bytes read as zero.
pub(crate) struct FuzzInput<'a> {
    rest: &'a [u8],
}

impl<'a> FuzzInput<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> FuzzInput<'a> {
        FuzzInput { rest: bytes }
    }

    /// True if no bytes are left. Loops over operations end here.
    pub(crate) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.rest.split_first() else { return 0 };
        self.rest = rest;
        *first
    }

    pub(crate) fn bool(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// True for one byte value in `n`.
    pub(crate) fn one_in(&mut self, n: u8) -> bool {
        self.byte() % n == n - 1
    }

    pub(crate) fn u16(&mut self) -> u16 {
        let low = self.byte();
        let high = self.byte();
        u16::from_le_bytes([low, high])
    }

    /// Takes four `u16`, the most significant one first.
    pub(crate) fn u64(&mut self) -> u64 {
        (0..4).fold(0, |value, _| value << 16 | u64::from(self.u16()))
    }

    /// A number in `0..n`. `n` is 1 to 65,536. Takes one byte for `n` up to 256, and two for more.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        debug_assert!(n > 0 && n <= 1 << 16, "{n}");
        if n <= 256 { usize::from(self.byte()) % n } else { usize::from(self.u16()) % n }
    }

    /// A length-prefixed slice of at most `len_max` bytes, or fewer if the input ends.
    pub(crate) fn bytes(&mut self, len_max: usize) -> &'a [u8] {
        let len = self.below(len_max + 1);
        self.take(len)
    }

    /// The next `len` bytes, or fewer if the input ends.
    pub(crate) fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(len.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// All remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }
}
