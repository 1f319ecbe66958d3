//! Deprecated names from earlier releases.

norn_alias::reexport! { Word = crate::Codec }
norn_alias::reexport! { Damage = crate::DecodeError }

mod methods {
    norn_alias::method! { crate::Image: now = push(self: &mut Self, value: &impl crate::Codec) }
    norn_alias::method! { crate::Image: later = push_deferred(self: &mut Self, value: impl crate::Codec + Send + 'static) }
}

/// Implements `Codec` for a struct from the list of its fields. Fields after `else` are not
/// encoded, and get the given values when decoded.
#[deprecated(note = "use `#[derive(Codec)]`")]
#[macro_export]
macro_rules! fields {
    (
        $type:ident $({ $($field:ident),* $(,)? })? $(($($place:tt $value:ident),*))?
        $(else { $($left:ident = $new:expr),* $(,)? })?
    ) => {
        impl $crate::Codec for $type {
            fn put(&self, out: &mut Vec<u8>) {
                let $type {
                    $($($field,)*)? $($($place: $value,)*)? $($($left: _,)*)?
                } = self;
                $($($crate::Codec::put($field, out);)*)?
                $($($crate::Codec::put($value, out);)*)?
            }

            fn take(from: &mut $crate::Bytes) -> Result<$type, $crate::DecodeError> {
                $($(let $field = $crate::Codec::take(from)?;)*)?
                $($(let $value = $crate::Codec::take(from)?;)*)?
                Ok($type { $($($field,)*)? $($($place: $value,)*)? $($($left: $new,)*)? })
            }
        }
    };
}

/// Implements `Codec` for an enum from the list of its variants and their fields.
#[deprecated(note = "use `#[derive(Codec)]`")]
#[macro_export]
macro_rules! variants {
    (
        $type:ident:
        $($number:literal $name:ident $({ $($field:ident),* })? $(($($place:tt $value:ident),*))?;)*
    ) => {
        impl $crate::Codec for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($type::$name { $($($field),*)? $($($place: $value),*)? } => {
                        out.push($number);
                        $($($crate::Codec::put($field, out);)*)?
                        $($($crate::Codec::put($value, out);)*)?
                    })*
                }
            }

            fn take(from: &mut $crate::Bytes) -> Result<$type, $crate::DecodeError> {
                match <u8 as $crate::Codec>::take(from)? {
                    $($number => {
                        $($(let $field = $crate::Codec::take(from)?;)*)?
                        $($(let $value = $crate::Codec::take(from)?;)*)?
                        Ok($type::$name { $($($field),*)? $($($place: $value),*)? })
                    })*
                    other => {
                        Err($crate::DecodeError(format!("{} number {other} is unknown", stringify!($type))))
                    }
                }
            }
        }
    };
}
