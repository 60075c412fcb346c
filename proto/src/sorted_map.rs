//! The names that release 0.3.0 has for an ordered map and set. New code uses [`BTreeMap`] and [`BTreeSet`].

use std::borrow::Borrow;
pub use std::collections::btree_map::{Iter, IterMut};
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fmt;
use std::ops::Index;

/// An ordered set.
pub type SortedSet<T> = BTreeSet<T>;

/// A [`BTreeMap`] with two more methods.
#[derive(Clone, PartialEq, Eq)]
pub struct SortedMap<K, V>(BTreeMap<K, V>);

impl<K, V> SortedMap<K, V> {
    /// See [`BTreeMap::new`].
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// See [`BTreeMap::len`].
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// See [`BTreeMap::is_empty`].
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// See [`BTreeMap::clear`].
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// See [`BTreeMap::iter`].
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.0.iter()
    }

    /// See [`BTreeMap::iter_mut`].
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.0.iter_mut()
    }

    /// See [`BTreeMap::keys`].
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.0.keys()
    }

    /// See [`BTreeMap::values`].
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.0.values()
    }

    /// See [`BTreeMap::values_mut`].
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.values_mut()
    }

    /// See [`BTreeMap::into_keys`].
    pub fn into_keys(self) -> impl Iterator<Item = K> {
        self.0.into_keys()
    }

    /// See [`BTreeMap::into_values`].
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.0.into_values()
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// See [`BTreeMap::get`].
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0.get(key)
    }

    /// See [`BTreeMap::get_mut`].
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.0.get_mut(key)
    }

    /// See [`BTreeMap::contains_key`].
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.0.contains_key(key)
    }

    /// See [`BTreeMap::remove`].
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.0.remove(key)
    }

    /// See [`BTreeMap::retain`].
    pub fn retain(&mut self, keep: impl FnMut(&K, &mut V) -> bool) {
        self.0.retain(keep);
    }

    /// See [`BTreeMap::pop_first`].
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        self.0.pop_first()
    }

    /// See [`BTreeMap::insert`].
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, value)
    }

    /// Returns the value of `key`, after inserting `new()` if it has none.
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        self.0.entry(key).or_insert_with(new)
    }

    /// Returns the value of `key`, after inserting the default if it has none.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.0.entry(key).or_default()
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = btree_map::IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<K: Borrow<Q> + Ord, V, Q: Ord + ?Sized> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        &self.0[key]
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        self.0.extend(entries);
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self(BTreeMap::from_iter(entries))
    }
}

/// Collects items by extending an empty collection.
pub fn filled<C: Default + Extend<T>, T>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}
