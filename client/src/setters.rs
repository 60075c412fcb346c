//! Methods of builders that set one field.

/// Defines a builder method for each entry `name(field: Type)`. The method is called `name` and sets `field`.
macro_rules! setters {
    ($($(#[$doc:meta])* $name:ident($($field:ident).+: $type:ty);)*) => {$(
        $(#[$doc])*
        pub const fn $name(mut self, $name: $type) -> Self {
            self.$($field).+ = $name;
            self
        }
    )*};
}

pub(crate) use setters;
