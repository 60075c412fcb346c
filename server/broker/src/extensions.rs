//! The state of features that the core does not know, found by its type.

use std::any::Any;
use std::sync::OnceLock;

/// Holds at most one value of each type. Values are never removed, so a lookup takes no lock.
#[derive(Debug, Default)]
pub struct Extensions(OnceLock<Box<(Box<dyn Any + Send + Sync>, Extensions)>>);

impl Extensions {
    /// Returns the value of this type, if there is one.
    pub fn get<T: Any>(&self) -> Option<&T> {
        let (value, rest) = &**self.0.get()?;
        value.downcast_ref().or_else(|| rest.get())
    }

    /// Returns the value of this type. If there is none, stores the result of `new` first.
    pub fn get_or_init<T: Any + Send + Sync>(&self, new: impl FnOnce() -> T) -> &T {
        let (mut new, mut slot) = (Some(new), self);
        loop {
            let fill =
                || Box::new((Box::new(new.take().expect("the first fill ends the loop")()) as _, Self::default()));
            let (value, rest) = &**slot.0.get_or_init(fill);
            match value.downcast_ref() {
                Some(value) => return value,
                None => slot = rest,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_keeps_its_first_value() {
        let extensions = Extensions::default();
        assert_eq!((extensions.get_or_init(|| 1_u8), extensions.get_or_init(|| "a")), (&1, &"a"));
        assert_eq!(
            (extensions.get_or_init(|| 2_u8), extensions.get(), extensions.get::<u16>()),
            (&1, Some(&"a"), None)
        );
    }
}
