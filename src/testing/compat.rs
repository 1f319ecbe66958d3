//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

#[doc(hidden)]
impl crate::Cluster {
    #[deprecated(note = "renamed to `partition`")]
    pub fn cut(&mut self, one: usize, other: usize) {
        self.partition(one, other);
    }
}
