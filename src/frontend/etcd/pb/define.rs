//! Macros that define a message once for both encodings.
//!
//! A field is `number name: kind`, followed by `as "name"` where etcd spells it differently:
//!
//! | kind | Rust type |
//! | --- | --- |
//! | `bool`, `int64`, `uint64`, `string`, `bytes` | `bool`, `i64`, `u64`, `String`, `Bytes` |
//! | `(enum E)` | `i32` |
//! | `M`, a message | `Option<M>` |
//! | `[kind]` | a `Vec` |
//! | `(oneof O)`, with its numbers in parentheses | `Option<O>` |

/// Defines structs that implement `prost::Message` and `Json`.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt $field:ident: $kind:tt $(as $json:tt)?),* $(,)? })*)
    => {
        $(message! {
            [$(#[$doc])* $name] []
            $({ $kind $tag $field [$($json,)? stringify!($field)] })*
        })*
    };
}

/// Translates one field's kind at a time, since no macro can expand inside an attribute.
macro_rules! message {
    ($head:tt [$($done:tt)*] { = $prost:tt $type:ty, $codec:ty, $($field:tt)* } $($rest:tt)*) => {
        message! { $head [$($done)* { $prost $type, $codec, $($field)* }] $($rest)* }
    };
    ($head:tt $done:tt { bool $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done { = (bool, tag = $tag) bool, Plain, $($field)* } $($rest)* }
    };
    ($head:tt $done:tt { int64 $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done { = (int64, tag = $tag) i64, Plain, $($field)* } $($rest)* }
    };
    ($head:tt $done:tt { uint64 $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done { = (uint64, tag = $tag) u64, Plain, $($field)* } $($rest)* }
    };
    ($head:tt $done:tt { string $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done { = (string, tag = $tag) String, Plain, $($field)* } $($rest)* }
    };
    ($head:tt $done:tt { bytes $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (bytes = "bytes", tag = $tag) bytes::Bytes, Plain, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { [string] $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (string, repeated, tag = $tag) Vec<String>, Repeated<Plain>, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { [bytes] $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (bytes = "bytes", repeated, tag = $tag) Vec<bytes::Bytes>, Repeated<Plain>, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { (enum $enum:ident) $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (enumeration($enum), tag = $tag) i32, Named<$enum>, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { [(enum $enum:ident)] $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (enumeration($enum), repeated, tag = $tag)
            Vec<i32>, Repeated<Named<$enum>>, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { (oneof $oneof:ident) $tags:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (oneof($oneof), tags $tags) Option<$oneof>, Choice, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { $inner:ident $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (message, optional, tag = $tag) Option<$inner>, Optional, $($field)*
        } $($rest)* }
    };
    ($head:tt $done:tt { [$inner:ident] $tag:tt $($field:tt)* } $($rest:tt)*) => {
        message! { $head $done {
            = (message, repeated, tag = $tag) Vec<$inner>, Repeated<Plain>, $($field)*
        } $($rest)* }
    };
    (
        [$(#[$doc:meta])* $name:ident]
        [$({ $prost:tt $type:ty, $codec:ty, $field:ident [$json:expr $(, $unused:expr)?] })*]
    ) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub(crate) struct $name {
            $(#[prost $prost] pub $field: $type,)*
        }

        // A message without fields uses none of this.
        #[allow(unused_imports, unused_mut, unused_variables)]
        const _: () = {
            use $crate::frontend::etcd::pb::json::*;

            impl Json for $name {
                fn from_json(value: &serde_json::Value) -> Result<Self, String> {
                    let object = object(value)?;
                    Ok(Self { $($field: <$codec as Field<$type>>::read(object, $json)?,)* })
                }

                fn write_json(&self, out: &mut String) {
                    out.push('{');
                    $(<$codec as Field<$type>>::write(&self.$field, $json, out);)*
                    out.push('}');
                }
            }
        };
    };
}

/// Defines the alternatives of a `oneof`, each as `number Variant(Type): kind as "name"`.
macro_rules! oneof {
    (
        $(#[$doc:meta])*
        $name:ident {
            $($tag:tt $variant:ident($type:ty): $kind:ident $(= $repr:tt)? as $json:tt,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Oneof)]
        pub(crate) enum $name {
            $(#[prost($kind $(= $repr)?, tag = $tag)] $variant($type),)*
        }

        const _: () = {
            use $crate::frontend::etcd::pb::json::*;

            impl Oneof for $name {
                fn read(object: &Object) -> Result<Option<Self>, String> {
                    let mut chosen = None;
                    $(if let Some(value) = member(object, $json, <$type>::from_json)? {
                        choose(&mut chosen, Self::$variant(value), $json)?;
                    })*
                    Ok(chosen)
                }

                fn write(&self, out: &mut String) {
                    match self {
                        $(Self::$variant(value) => value.write_json(key($json, out)),)*
                    }
                }
            }
        };
    };
}

/// Defines enumerations, each value as `Variant = number as "NAME"`.
macro_rules! enumerations {
    ($($(#[$doc:meta])* $name:ident { $($variant:ident = $number:tt as $json:tt),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
        #[repr(i32)]
        pub(crate) enum $name {
            $($variant = $number,)*
        }

        impl $crate::frontend::etcd::pb::json::Enumeration for $name {
            const NAMES: &[(i32, &str)] = &[$(($number, $json)),*];
        }
    )*};
}

pub(super) use {enumerations, message, messages, oneof};
