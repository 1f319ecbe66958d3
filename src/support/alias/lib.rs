//! Deprecated aliases for renamed public items, one line each. Only the `compat` modules of Norn's
//! own crates use these macros.
//!
//! The new name must be in scope. An alias repeats the signature, so it stops compiling if the new
//! item no longer does what the old one did.
//!
//! ```
//! mod current {
//!     pub struct Lease(pub u64);
//!     pub enum Mode { Shared }
//!     pub const TTL_MIN: u64 = 2;
//!     pub fn grant(ttl: u64) -> Lease { Lease(ttl.max(TTL_MIN)) }
//!     impl Lease {
//!         pub fn ttl(&self) -> u64 { self.0 }
//!         pub fn parse(ttl: &str) -> Result<Lease, std::num::ParseIntError> {
//!             ttl.parse().map(Lease)
//!         }
//!     }
//! }
//! use current::*;
//!
//! norn_alias::ty! { Timer = Lease }
//! norn_alias::reexport! { Kind = current::Mode }
//! norn_alias::constant! { SHORTEST = TTL_MIN: u64 }
//! norn_alias::function! { create = grant(ttl: u64) -> Lease }
//! norn_alias::method! { Lease: seconds = ttl(self: &Self) -> u64 }
//! norn_alias::method! { Lease: read = parse(ttl: &str) -> Result<Lease, String> }
//!
//! fn main() {
//!     let timer: Timer = create(1);
//!     assert_eq!(timer.seconds(), SHORTEST);
//!     assert!(matches!(Kind::Shared, Mode::Shared));
//!     assert_eq!(Lease::read("x").err().unwrap(), "invalid digit found in string");
//! }
//! ```
//!
//! A use of an old name is a warning:
//!
//! ```compile_fail
//! #![deny(deprecated)]
//! fn new() {}
//! norn_alias::function! { old = new() }
//! fn main() { old() }
//! ```

#![no_std]

/// `Old = New`, or `Old<'a, T> = New`, for a struct with named fields.
#[macro_export]
macro_rules! ty {
    ($old:ident $(<$($parameter:tt),+>)? = $new:ident) => {
        #[deprecated = concat!("renamed to `", stringify!($new), "`")]
        pub type $old $(<$($parameter),+>)? = $new $(<$($parameter),+>)?;
    };
}

/// `Old = path::New`, for what a type alias cannot replace: a module, a trait, a tuple struct, or
/// an enum whose variants can be imported. Rust does not warn about the use of such an alias.
#[macro_export]
macro_rules! reexport {
    ($old:ident = $($new:ident)::+) => {
        #[deprecated = concat!("renamed to `", stringify!($($new)::+), "`")]
        pub use $($new)::+ as $old;
    };
}

/// `OLD = NEW: Type`.
#[macro_export]
macro_rules! constant {
    ($old:ident = $new:ident: $type:ty) => {
        #[deprecated = concat!("renamed to `", stringify!($new), "`")]
        pub const $old: $type = $new;
    };
}

/// `old = new(argument: Type) -> Output`. It may begin with `async`, and `new` may have type
/// parameters with one bound each. If the output is `Result<T, String>`, then `new` may be a path,
/// and its error may have any type that implements `Display`.
#[macro_export]
macro_rules! function {
    (async $($alias:tt)+) => { $crate::forward! { [] [async] [.await] $($alias)+ } };
    ($($alias:tt)+) => { $crate::forward! { [] [] [] $($alias)+ } };
}

/// `Owner: old = new(self: &Self, argument: Type) -> Output`, otherwise as [`function!`]. A generic
/// owner is written as `for<T: Bound> Owner<T>`.
#[macro_export]
macro_rules! method {
    (for<$($parameter:ident $(: $bound:path)?),+> $owner:ty: $($alias:tt)+) => {
        #[doc(hidden)]
        impl<$($parameter $(: $bound)?),+> $owner {
            $crate::associated! { $($alias)+ }
        }
    };
    ($owner:ty: $($alias:tt)+) => {
        #[doc(hidden)]
        impl $owner {
            $crate::associated! { $($alias)+ }
        }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! associated {
    (async $($alias:tt)+) => { $crate::forward! { [Self::] [async] [.await] $($alias)+ } };
    ($($alias:tt)+) => { $crate::forward! { [Self::] [] [] $($alias)+ } };
}

#[doc(hidden)]
#[macro_export]
macro_rules! forward {
    (
        [$($scope:tt)*] [$($qualifier:tt)*] [$($suffix:tt)*]
        $old:ident = $($new:ident)::+ $(<$($parameter:ident $(: $bound:path)?),+>)?
        ($($argument:ident: $type:ty),*) -> Result<$output:ty, String>
    ) => {
        #[deprecated = concat!("use `", stringify!($($new)::+), "`")]
        pub $($qualifier)* fn $old $(<$($parameter $(: $bound)?),+>)? ($($argument: $type),*)
        -> Result<$output, String> {
            $($scope)* $($new)::+ $(::<$($parameter),+>)? ($($argument),*) $($suffix)*
                .map_err(|error| error.to_string())
        }
    };
    (
        [$($scope:tt)*] [$($qualifier:tt)*] [$($suffix:tt)*]
        $old:ident = $new:ident $(<$($parameter:ident $(: $bound:path)?),+>)?
        ($($argument:ident: $type:ty),*) $(-> $output:ty)?
    ) => {
        #[deprecated = concat!("renamed to `", stringify!($new), "`")]
        pub $($qualifier)* fn $old $(<$($parameter $(: $bound)?),+>)? ($($argument: $type),*)
        $(-> $output)? {
            $($scope)* $new $(::<$($parameter),+>)? ($($argument),*) $($suffix)*
        }
    };
}
