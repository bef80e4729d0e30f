//! Macros that implement both directions between a domain type and its message from one list of
//! fields.

/// Implements the conversions of structs:
///
/// ```text
/// messages! {
///     required Peer = dispatcher::Peer { index, data_path; node = node_id }
///     default Mount = objects::Mount { kind } + image: ImageOptions { subpath = image_subpath }
/// }
/// ```
///
/// - The first word applies if a field with this message is absent: decoding fails for `required`,
///   and gives the default value for `default`. `omitted` is like `default`, and also encodes the
///   default value as an absent field.
/// - Fields before the `;` have the same name on both sides. After it, `node = node_id` maps the
///   domain field `node` to the message field `node_id`.
/// - `+ image: ImageOptions { .. }` is a nested domain struct that is flattened in the message.
///   Its fields can be paths such as `seccomp.mode`. Those of the nested struct that are not listed
///   are not sent, and decode as their default.
/// - `- pruned_at` is a field that only stored messages have. The store migrates it beforehand.
/// - `! warnings(all_texts)` is a field that a function computes from the value. It is never read.
macro_rules! messages {
    ($($if_absent:ident $domain:ident = $wire:ty {
        $($same:ident),* $(,)? $(; $($domain_field:ident = $wire_field:ident),+ $(,)?)?
    } $(+ $part:ident: $part_type:ident { $($($path:ident).+ = $flat:ident),* $(,)? })*
    $(- $migrated:ident)* $(! $computed:ident($compute:path))*)+) => {$(
        impl From<&$domain> for $wire {
            fn from(value: &$domain) -> Self {
                Self {
                    $($same: $crate::convert::Field::encode(&value.$same),)*
                    $($($wire_field: $crate::convert::Field::encode(&value.$domain_field),)+)?
                    $($($flat: $crate::convert::Field::encode(&value.$part.$($path).+),)*)*
                    $($migrated: Default::default(),)*
                    $($computed: $compute(value),)*
                }
            }
        }

        impl TryFrom<$wire> for $domain {
            type Error = $crate::ConvertError;

            fn try_from(message: $wire) -> Result<Self, $crate::ConvertError> {
                Ok(Self {
                    $($same: $crate::convert::decode(stringify!($same), message.$same)?,)*
                    $($($domain_field:
                        $crate::convert::decode(stringify!($wire_field), message.$wire_field)?,)+)?
                    $($part: {
                        #[allow(unused_mut, reason = "the message may have nothing of this part")]
                        let mut part = $part_type::default();
                        $(part.$($path).+ =
                            $crate::convert::decode(stringify!($flat), message.$flat)?;)*
                        part
                    },)*
                })
            }
        }

        impl $crate::convert::Field<$wire> for $domain {
            fn encode(&self) -> $wire {
                self.into()
            }

            fn decode(message: $wire) -> Result<Self, $crate::ConvertError> {
                message.try_into()
            }
        }

        impl $crate::convert::Field<Option<$wire>> for $domain {
            $crate::convert::message::absent!($if_absent $wire);
        }
    )+};
}

/// The conversion of a message that can be absent, see [`messages`].
macro_rules! absent {
    (required $wire:ty) => {
        fn encode(&self) -> Option<$wire> {
            Some(self.into())
        }

        fn decode(message: Option<$wire>) -> Result<Self, $crate::ConvertError> {
            message.ok_or_else(|| $crate::ConvertError::unnamed("is missing"))?.try_into()
        }
    };
    (default $wire:ty) => {
        fn encode(&self) -> Option<$wire> {
            Some(self.into())
        }

        fn decode(message: Option<$wire>) -> Result<Self, $crate::ConvertError> {
            message.map_or_else(|| Ok(Self::default()), TryInto::try_into)
        }
    };
    (omitted $wire:ty) => {
        fn encode(&self) -> Option<$wire> {
            (*self != Self::default()).then(|| self.into())
        }

        fn decode(message: Option<$wire>) -> Result<Self, $crate::ConvertError> {
            message.map_or_else(|| Ok(Self::default()), TryInto::try_into)
        }
    };
}

/// Implements the conversions of structs that have the same fields as their messages, with the same
/// types. Decoding cannot fail.
macro_rules! plain_messages {
    ($($domain:ident = $wire:ty { $($field:ident),+ $(,)? })+) => {$(
        impl From<&$domain> for $wire {
            fn from(value: &$domain) -> Self {
                Self { $($field: $crate::convert::Field::encode(&value.$field),)+ }
            }
        }

        impl From<$wire> for $domain {
            fn from(message: $wire) -> Self {
                Self { $($field: message.$field,)+ }
            }
        }

        impl $crate::convert::Field<$wire> for $domain {
            fn encode(&self) -> $wire {
                self.into()
            }

            fn decode(message: $wire) -> Result<Self, $crate::ConvertError> {
                Ok(message.into())
            }
        }
    )+};
}

/// Implements `From` in both directions between a domain enum and a protobuf enum whose variants
/// have the same names. It is exported for the codec of the store.
#[macro_export]
macro_rules! same_variants {
    ($($domain:ident = $wire:ty { $($variant:ident),+ $(,)? })+) => {$(
        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                match value {
                    $($domain::$variant => Self::$variant,)+
                }
            }
        }

        impl From<$wire> for $domain {
            fn from(value: $wire) -> Self {
                match value {
                    $(<$wire>::$variant => Self::$variant,)+
                }
            }
        }
    )+};
}

/// Like `same_variants`, and also converts to the number that a field of a message holds.
macro_rules! enums {
    ($($domain:ident = $wire:ty { $($variant:ident),+ $(,)? })+) => {$(
        $crate::same_variants!($domain = $wire { $($variant),+ });

        impl $crate::convert::Field<i32> for $domain {
            fn encode(&self) -> i32 {
                <$wire>::from(*self).into()
            }

            fn decode(number: i32) -> Result<Self, $crate::ConvertError> {
                let unknown = |_| $crate::ConvertError::unnamed(format!("unknown value {number}"));
                <$wire>::try_from(number).map(Into::into).map_err(unknown)
            }
        }
    )+};
}

pub(super) use {absent, enums, messages, plain_messages};
