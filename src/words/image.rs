//! Images: a complete state that is captured quickly and written later. Small parts are encoded
//! immediately, and large parts are kept as references to their current state.

use crate::Word;

type Later = Box<dyn FnOnce(&mut Vec<u8>) + Send>;

enum Piece {
    Now(Vec<u8>),
    Later(Later),
}

/// A captured state: a sequence of segments whose encodings are concatenated.
#[derive(Default)]
pub struct Image {
    pieces: Vec<Piece>,
}

impl Image {
    /// Encodes a value immediately.
    pub fn now(&mut self, word: &impl Word) {
        if !matches!(self.pieces.last(), Some(Piece::Now(_))) {
            self.pieces.push(Piece::Now(Vec::new()));
        }
        if let Some(Piece::Now(bytes)) = self.pieces.last_mut() {
            word.put(bytes);
        }
    }

    /// Adds a value that is encoded during [`Image::write`], on the thread that calls it.
    pub fn later(&mut self, word: impl Word + Send + 'static) {
        self.pieces.push(Piece::Later(Box::new(move |out| word.put(out))));
    }

    /// Passes the encoded bytes to `sink`, one segment at a time.
    ///
    /// # Errors
    /// `sink` failed.
    pub fn write<E>(self, mut take: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut buffer = Vec::new();
        for piece in self.pieces {
            match piece {
                Piece::Now(bytes) => take(&bytes)?,
                Piece::Later(put) => {
                    buffer.clear();
                    put(&mut buffer);
                    take(&buffer)?;
                }
            }
        }
        Ok(())
    }
}
