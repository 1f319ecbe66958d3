//! Deprecated names from earlier releases.

norn_alias::reexport! { Hunt = crate::Detector }
norn_alias::reexport! { Bug = crate::Mutant }

#[deprecated(note = "renamed to `mutant!`")]
#[macro_export]
macro_rules! planted {
    ($mutant:ident) => {
        $crate::mutant!($mutant)
    };
}

mod methods {
    norn_alias::method! { crate::Mutant: hunt = detector(self: Self) -> crate::Detector }
}
