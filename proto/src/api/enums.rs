//! Fields with a fixed set of values. If a message does not specify one, the default applies.

use super::{FieldError, v1};

/// Defines enums, each with conversions to and from its protobuf field.
macro_rules! enums {
    ($(
        $(#[$attribute:meta])+
        $name:ident($field:literal) { $($(#[$meaning:meta])+ $value:ident,)+ }
    )*) => {
        $(
            $(#[$attribute])+
            pub enum $name {
                $($(#[$meaning])+ $value,)+
            }

            impl $name {
                #[doc = concat!("Parses the field `", $field, "`. Unspecified is the default.")]
                ///
                /// # Errors
                /// If the number is not in the enum.
                pub fn from_field(number: i32) -> Result<Self, FieldError> {
                    match v1::$name::try_from(number) {
                        Ok(v1::$name::Unspecified) => Ok(Self::default()),
                        $(Ok(v1::$name::$value) => Ok(Self::$value),)+
                        Err(_) => Err(FieldError::UnknownNumber { field: $field, number }),
                    }
                }
            }

            impl From<$name> for v1::$name {
                fn from(value: $name) -> Self {
                    match value {
                        $($name::$value => Self::$value,)+
                    }
                }
            }
        )*
    };
}

enums! {
    /// The point at which brokers acknowledge a batch.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    Acks("acks") {
        /// Never: there is no acknowledgement.
        None,
        /// When the batch is committed, as with `All`. The only difference is that Tidelog's client turns idempotence
        /// off.
        Leader,
        /// When the batch is committed: a majority of the replicas has synced it.
        #[default]
        All,
    }

    /// The strategy that distributes the partitions of a consumer group among its members.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
    Assignor("assignor") {
        /// Distributes partitions evenly, and moves as few of them as possible in a rebalance.
        #[default]
        Sticky,
        /// Each member gets consecutive partitions of each topic, so that partitions with the same number go to the
        /// same member.
        Range,
        /// Assigns the partitions to the members in turn.
        RoundRobin,
    }

    /// The records that a consumer can see.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    IsolationLevel("isolation_level") {
        /// All records below the high watermark.
        #[default]
        ReadUncommitted,
        /// All records below the last stable offset.
        ReadCommitted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the conversions of an enum. The first element of `values` must be the enum's default.
    fn check<T: Copy + std::fmt::Debug + PartialEq>(
        field: &'static str,
        values: &[T],
        number: fn(T) -> i32,
        parse: fn(i32) -> Result<T, FieldError>,
    ) {
        assert!(values.iter().all(|value| parse(number(*value)) == Ok(*value)), "{field}");
        assert_eq!(parse(0), Ok(values[0]));
        for number in [-1, i32::try_from(values.len()).unwrap() + 1] {
            assert_eq!(parse(number), Err(FieldError::UnknownNumber { field, number }));
        }
    }

    #[test]
    fn values_round_trip_and_unknown_numbers_are_refused() {
        check("acks", &[Acks::All, Acks::Leader, Acks::None], |acks| v1::Acks::from(acks).into(), Acks::from_field);
        let assignors = [Assignor::Sticky, Assignor::Range, Assignor::RoundRobin];
        check("assignor", &assignors, |assignor| v1::Assignor::from(assignor).into(), Assignor::from_field);
        let levels = [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted];
        let number = |level| v1::IsolationLevel::from(level).into();
        check("isolation_level", &levels, number, IsolationLevel::from_field);
    }
}
