//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `Detector`")]
pub use crate::Detector as Hunt;
#[deprecated(note = "renamed to `Mutant`")]
pub use crate::Mutant as Bug;

impl crate::Mutant {
    #[deprecated(note = "renamed to `detector`")]
    pub fn hunt(self) -> crate::Detector {
        self.detector()
    }
}

#[deprecated(note = "renamed to `mutant!`")]
#[macro_export]
macro_rules! planted {
    ($mutant:ident) => {
        $crate::mutant!($mutant)
    };
}
