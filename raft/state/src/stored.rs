//! Conversion between values and their stored forms, the messages generated from `raft/state/proto`.
//!
//! Decoding is strict: encoding the decoded value again must reproduce the input bytes. A broker that ignored an
//! unknown field would silently diverge from brokers of a later release, so its state machine stops instead.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_proto::group::{GroupId, InstanceId, MemberId, TransactionalId};
use tidelog_proto::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, RaftIndex, TopicId, TopicName,
};

use crate::replica_id::ReplicaId;

/// A value that is stored as the protobuf type `S`.
pub(crate) trait Stored<S>: Sized {
    /// Returns the stored form.
    fn stored(&self) -> S;

    /// Converts the stored form to a value. `field` names the stored field in errors.
    ///
    /// # Errors
    /// Fails if `stored` does not represent a valid value.
    fn restored(stored: S, field: &'static str) -> Result<Self, StoredError>;
}

/// A map value that is stored together with its key `K`, in one message of type `S`.
pub(crate) trait StoredEntry<K, S>: Sized {
    /// Returns the stored form.
    fn stored_entry(&self, key: &K) -> S;

    /// Converts the stored form to a key and a value.
    ///
    /// # Errors
    /// Fails if `stored` does not represent a valid key and value.
    fn restored_entry(stored: S) -> Result<(K, Self), StoredError>;
}

/// Implements [`Stored`] for structs by converting each field. If a field is named differently in the protobuf message,
/// list it first, as `[struct_field = message_field]`.
macro_rules! stored_structs {
    ($($name:ident = $message:ident { $([$own:ident = $other:ident])* $($field:ident),* })*) => { $(
        impl Stored<messages::$message> for $name {
            fn stored(&self) -> messages::$message {
                messages::$message { $($other: self.$own.stored(),)* $($field: self.$field.stored(),)* }
            }

            fn restored(stored: messages::$message, _: &'static str) -> Result<Self, StoredError> {
                Ok(Self {
                    $($own: Stored::restored(stored.$other, stringify!($other))?,)*
                    $($field: Stored::restored(stored.$field, stringify!($field))?,)*
                })
            }
        }
    )* };
}
pub(crate) use stored_structs;

/// Implements [`StoredEntry`] for structs by converting the key and each field.
macro_rules! stored_entries {
    ($($key:ident: $key_type:ident => $name:ident = $message:ident { $($field:ident),* })*) => { $(
        impl StoredEntry<$key_type, messages::$message> for $name {
            fn stored_entry(&self, key: &$key_type) -> messages::$message {
                messages::$message { $key: key.stored(), $($field: self.$field.stored(),)* }
            }

            fn restored_entry(stored: messages::$message) -> Result<($key_type, Self), StoredError> {
                let value = Self { $($field: Stored::restored(stored.$field, stringify!($field))?,)* };
                Ok((Stored::restored(stored.$key, stringify!($key))?, value))
            }
        }
    )* };
}
pub(crate) use stored_entries;

/// Implements [`Stored`] for an enum by converting each field of its variants, as for structs. Variants that need a
/// custom conversion are listed after the braces, with one match arm for each direction.
macro_rules! stored_variants {
    (
        $name:ident = $oneof:ident { $($variant:ident { $([$own:ident = $other:ident])* $($field:ident),* })* }
        $($value:pat => $form:expr, $stored:pat => $restored:expr;)*
    ) => {
        impl Stored<$oneof> for $name {
            fn stored(&self) -> $oneof {
                match self {
                    $(Self::$variant { $($own,)* $($field),* } => $oneof::$variant(messages::$variant {
                        $($other: $own.stored(),)*
                        $($field: $field.stored(),)*
                    }),)*
                    $($value => $form,)*
                }
            }

            fn restored(stored: $oneof, _: &'static str) -> Result<Self, StoredError> {
                Ok(match stored {
                    $($oneof::$variant(stored) => Self::$variant {
                        $($own: Stored::restored(stored.$other, stringify!($other))?,)*
                        $($field: Stored::restored(stored.$field, stringify!($field))?,)*
                    },)*
                    $($stored => $restored,)*
                })
            }
        }
    };
}
pub(crate) use stored_variants;

/// Implements [`Stored`] for types that are stored as a single field.
macro_rules! stored_field {
    ($($name:ty),+ = $stored:ty: |$value:ident| $to:expr, |$form:ident| $from:expr) => { $(
        impl Stored<$stored> for $name {
            fn stored(&self) -> $stored {
                let $value = self;
                $to
            }

            fn restored($form: $stored, field: &'static str) -> Result<Self, StoredError> {
                let value: Option<Self> = $from;
                value.ok_or(StoredError::Field { field })
            }
        }
    )+ };
}
pub(crate) use stored_field;

/// Implements [`Stored`] for structs in fields that must be present, although protobuf makes every message optional.
macro_rules! stored_required {
    ($($name:ident = $message:ident),*) => {
        $(
            impl Stored<Option<messages::$message>> for $name {
                fn stored(&self) -> Option<messages::$message> {
                    Some(self.stored())
                }

                fn restored(stored: Option<messages::$message>, field: &'static str) -> Result<Self, StoredError> {
                    Self::restored(stored.ok_or(StoredError::Field { field })?, field)
                }
            }
        )*
    };
}
pub(crate) use stored_required;

stored_field!(bool = bool: |value| *value, |stored| Some(stored));
stored_field!(i64 = i64: |value| *value, |stored| Some(stored));
stored_field!(u32 = u32: |value| *value, |stored| Some(stored));
stored_field!(u64 = u64: |value| *value, |stored| Some(stored));
stored_field!(String = String: |value| value.clone(), |stored| Some(stored));
stored_field!(BrokerId, LeaderEpoch, PartitionId = u32: |id| id.get(), |id| Some(Self::new(id)));
stored_field!(Offset, ProducerId, RaftIndex = u64: |number| number.get(), |number| Some(Self::new(number)));
stored_field!(ProducerEpoch = u32: |epoch| epoch.get().into(), |epoch| u16::try_from(epoch).ok().map(Self::new));
stored_field!(ReplicaId = u64: |id| id.get(), |id| Some(Self::from_number(id)));
stored_field!(TopicId = Bytes: |id| Bytes::copy_from_slice(&id.get()),
    |stored| stored.as_ref().try_into().ok().map(Self::new));
stored_field!(GroupId, InstanceId, MemberId, TopicName, TransactionalId = String: |text| text.to_string(),
    |stored| Self::new(stored).ok());

impl<T: Stored<S>, S> Stored<Option<S>> for Option<T> {
    fn stored(&self) -> Option<S> {
        self.as_ref().map(T::stored)
    }

    fn restored(stored: Option<S>, field: &'static str) -> Result<Self, StoredError> {
        stored.map(|stored| T::restored(stored, field)).transpose()
    }
}

impl<T: Stored<S>, S> Stored<Vec<S>> for Vec<T> {
    fn stored(&self) -> Vec<S> {
        self.iter().map(T::stored).collect()
    }

    fn restored(stored: Vec<S>, field: &'static str) -> Result<Self, StoredError> {
        stored.into_iter().map(|stored| T::restored(stored, field)).collect()
    }
}

impl<T: Stored<S> + Ord, S> Stored<Vec<S>> for BTreeSet<T> {
    fn stored(&self) -> Vec<S> {
        self.iter().map(T::stored).collect()
    }

    fn restored(stored: Vec<S>, field: &'static str) -> Result<Self, StoredError> {
        Vec::<T>::restored(stored, field).map(Self::from_iter)
    }
}

impl<K: Ord, V: StoredEntry<K, S>, S> Stored<Vec<S>> for BTreeMap<K, V> {
    fn stored(&self) -> Vec<S> {
        self.iter().map(|(key, value)| value.stored_entry(key)).collect()
    }

    fn restored(stored: Vec<S>, _: &'static str) -> Result<Self, StoredError> {
        stored.into_iter().map(V::restored_entry).collect()
    }
}

/// Error from encoding or decoding a command or snapshot. Permanent: do not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoredError {
    /// The size exceeds the maximum.
    #[error("metadata has {bytes} bytes, maximum is {bytes_max}")]
    TooLarge {
        /// Actual size.
        bytes: usize,
        /// Maximum size.
        bytes_max: usize,
    },
    /// The bytes are not a valid message.
    #[error("metadata cannot be decoded")]
    Encoding,
    /// A field is invalid.
    #[error("metadata field {field} is invalid")]
    Field {
        /// Name of the field.
        field: &'static str,
    },
    /// Re-encoding the decoded value gives different bytes. The input is invalid, or a later release wrote it.
    #[error("metadata has an unknown encoding, possibly from a later release")]
    NotOurs,
}
