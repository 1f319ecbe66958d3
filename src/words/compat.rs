//! Deprecated names from earlier releases.

norn_alias::reexport! { Word = crate::Codec }
norn_alias::reexport! { Damage = crate::DecodeError }

mod methods {
    norn_alias::method! { crate::Image: now = push(self: &mut Self, value: &impl crate::Codec) }
    norn_alias::method! { crate::Image: later = push_deferred(self: &mut Self, value: impl crate::Codec + Send + 'static) }
}
