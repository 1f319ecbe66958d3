//! Images: a complete state that is captured quickly and written later. Small parts are encoded
//! immediately, and large parts are kept as references to their current state.

use serde::Serialize;

use crate::encode;

type DeferredEncoder = Box<dyn FnOnce(&mut Vec<u8>) + Send>;

enum Segment {
    Encoded(Vec<u8>),
    Deferred(DeferredEncoder),
}

/// A captured state: a sequence of segments whose encodings are concatenated.
#[derive(Default)]
pub struct Image {
    segments: Vec<Segment>,
}

impl Image {
    /// Encodes a value immediately.
    pub fn push(&mut self, value: &impl Serialize) {
        if !matches!(self.segments.last(), Some(Segment::Encoded(_))) {
            self.segments.push(Segment::Encoded(Vec::new()));
        }
        if let Some(Segment::Encoded(bytes)) = self.segments.last_mut() {
            encode(value, bytes);
        }
    }

    /// Adds a value that is encoded during [`Image::write`], on the thread that calls it.
    pub fn push_deferred(&mut self, value: impl Serialize + Send + 'static) {
        self.segments.push(Segment::Deferred(Box::new(move |out| encode(&value, out))));
    }

    /// Passes the encoded bytes to `sink`, one segment at a time.
    ///
    /// # Errors
    /// `sink` failed.
    pub fn write<E>(self, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut buffer = Vec::new();
        for segment in self.segments {
            match segment {
                Segment::Encoded(bytes) => sink(&bytes)?,
                Segment::Deferred(put) => {
                    buffer.clear();
                    put(&mut buffer);
                    sink(&buffer)?;
                }
            }
        }
        Ok(())
    }
}
