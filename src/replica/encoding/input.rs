//! What a decoder reads: a slice, or a state that arrives in pieces.

use bumpalo::Bump;
use bytes::Bytes;

use super::DecodeError;
use super::tokens::{TOKEN_BYTES_MAX, Token, Tokens, ends_early};

pub(super) trait Input<'de> {
    fn remaining(&self) -> usize;

    /// At least the next `len` bytes, unless the input ends before them.
    fn peek(&mut self, len: usize) -> &[u8];

    fn token(&mut self) -> Result<Token, DecodeError>;

    /// The next bytes, which are valid only until the next call.
    fn take(&mut self, len: usize) -> Result<&[u8], DecodeError>;

    /// The next bytes, which the type may borrow.
    fn lend(&mut self, len: usize) -> Result<&'de [u8], DecodeError>;
}

impl<'de> Input<'de> for Tokens<'de> {
    #[inline]
    fn remaining(&self) -> usize {
        self.0.len()
    }

    #[inline]
    fn peek(&mut self, _: usize) -> &[u8] {
        self.0
    }

    #[inline]
    fn token(&mut self) -> Result<Token, DecodeError> {
        self.read()
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&[u8], DecodeError> {
        Tokens::take(self, len)
    }

    #[inline]
    fn lend(&mut self, len: usize) -> Result<&'de [u8], DecodeError> {
        Tokens::take(self, len)
    }
}

/// Where [`Pieces`] come from.
pub(crate) trait Source {
    /// The bytes after those that are `consumed` of the last piece. There are at least `len` of
    /// them, unless the source ends or fails.
    fn advance(&mut self, consumed: &[u8], len: usize) -> Bytes;
}

/// Bytes of which only one piece is in memory at a time.
pub struct Pieces<'a> {
    piece: Bytes,
    consumed: usize,
    remaining: usize,
    source: Option<&'a mut dyn Source>,
}

impl<'a> Pieces<'a> {
    /// Bytes that are all in memory.
    pub fn whole(bytes: Bytes) -> Pieces<'static> {
        Pieces { remaining: bytes.len(), piece: bytes, consumed: 0, source: None }
    }

    pub(crate) fn new(source: &'a mut dyn Source, len: usize) -> Pieces<'a> {
        Pieces { piece: Bytes::new(), consumed: 0, remaining: len, source: Some(source) }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.remaining
    }

    /// At least the next `len` bytes, unless the input ends before them.
    #[inline]
    pub(crate) fn peek(&mut self, len: usize) -> &[u8] {
        if self.piece.len() - self.consumed < len.min(self.remaining) {
            self.advance(len.min(self.remaining));
        }

        let rest = &self.piece[self.consumed..];
        &rest[..rest.len().min(self.remaining)]
    }

    /// Consumes bytes that have been peeked.
    #[inline]
    pub(crate) fn consume(&mut self, len: usize) -> &[u8] {
        self.consumed += len;
        self.remaining -= len;

        &self.piece[self.consumed - len..self.consumed]
    }

    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<&[u8], DecodeError> {
        if len > self.remaining || self.peek(len).len() < len {
            return Err(ends_early());
        }

        Ok(self.consume(len))
    }

    pub(crate) fn take_rest(&mut self) -> Result<&[u8], DecodeError> {
        self.take(self.remaining)
    }

    /// Consumes the rest, so that the source has seen every byte.
    pub(crate) fn finish(mut self) {
        while let len @ 1.. = self.peek(1).len() {
            self.consume(len);
        }

        self.advance(0);
    }

    fn advance(&mut self, len: usize) {
        if let Some(source) = &mut self.source {
            self.piece = source.advance(&self.piece[..self.consumed], len);
            self.consumed = 0;
        }
    }
}

/// Pieces, with copies of the strings that a type may borrow beyond its piece. Even a type that
/// owns its data may parse a `&str`.
pub(super) struct Lender<'de, 'a> {
    pub(super) pieces: &'de mut Pieces<'a>,
    pub(super) lent: &'de Bump,
}

impl<'de> Input<'de> for Lender<'de, '_> {
    #[inline]
    fn remaining(&self) -> usize {
        self.pieces.remaining
    }

    #[inline]
    fn peek(&mut self, len: usize) -> &[u8] {
        self.pieces.peek(len)
    }

    fn token(&mut self) -> Result<Token, DecodeError> {
        let ahead = self.pieces.peek(TOKEN_BYTES_MAX);
        let mut tokens = Tokens(ahead);
        let token = tokens.read()?;

        let len = ahead.len() - tokens.0.len();
        self.pieces.consume(len);
        Ok(token)
    }

    fn take(&mut self, len: usize) -> Result<&[u8], DecodeError> {
        self.pieces.take(len)
    }

    fn lend(&mut self, len: usize) -> Result<&'de [u8], DecodeError> {
        Ok(self.lent.alloc_slice_copy(self.pieces.take(len)?))
    }
}
