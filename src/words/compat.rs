//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `Codec`")]
pub use crate::Codec as Word;
#[deprecated(note = "renamed to `DecodeError`")]
pub use crate::DecodeError as Damage;

#[doc(hidden)]
impl crate::Image {
    #[deprecated(note = "renamed to `push`")]
    pub fn now(&mut self, value: &impl crate::Codec) {
        self.push(value);
    }
    #[deprecated(note = "renamed to `push_deferred`")]
    pub fn later(&mut self, value: impl crate::Codec + Send + 'static) {
        self.push_deferred(value);
    }
}
