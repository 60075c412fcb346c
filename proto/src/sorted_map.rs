//! An ordered map and set that remain only for the API of release 0.3.0. New code uses `BTreeMap` and `BTreeSet`.
//!
//! A wrapper of those could not keep all signatures. Entries lie in sorted vectors of bounded length.

mod set;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Index;
use std::{fmt, iter, mem, slice, vec};

pub use self::set::SortedSet;

/// A chunk that exceeds this length is split.
const CHUNK_LEN_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A map that iterates in the order of its keys.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// In ascending order. A chunk is empty only if it is the only one, which saves an allocation.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The index of a chunk, and an index within it.
type Place = (usize, usize);

impl<K, V> SortedMap<K, V> {
    /// Returns an empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Checks whether the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.chunks.truncate(1);
        self.chunks.iter_mut().for_each(Vec::clear);
        self.len = 0;
    }

    /// Returns the entries.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { entries: [].iter(), chunks: self.chunks.iter(), left: self.len }
    }

    /// Returns the entries, with mutable values.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut { entries: [].iter_mut(), chunks: self.chunks.iter_mut() }
    }

    /// Returns the keys.
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the values.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the values, mutably.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Returns the keys, and consumes the map.
    pub fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    /// Returns the values, and consumes the map.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    /// Removes the entries for which `keep` returns `false`.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_entries(&mut keep);
    }

    fn retain_entries(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        self.len = 0;
        self.chunks.retain_mut(|chunk| {
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len += chunk.len();
            !chunk.is_empty()
        });
    }

    /// Returns the place of a key, or the place at which to insert it.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        // The searches of slices would be compiled, and called, as separate functions.
        let (mut chunk, mut end) = (0, self.chunks.len());
        while chunk + 1 < end {
            let middle = chunk.midpoint(end);
            if self.chunks[middle][0].0.borrow() <= key { chunk = middle } else { end = middle }
        }
        let Some(entries) = self.chunks.get(chunk) else { return Err((0, 0)) };
        let (mut at, mut end) = (0, entries.len());
        while at < end {
            let middle = at.midpoint(end);
            match entries[middle].0.borrow().cmp(key) {
                Ordering::Less => at = middle + 1,
                Ordering::Equal => return Ok((chunk, middle)),
                Ordering::Greater => end = middle,
            }
        }
        Err((chunk, at))
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key).ok()?;
        Some(&self.chunks[chunk][at].1)
    }

    /// Returns the value of a key, mutably.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key).ok()?;
        Some(&mut self.chunks[chunk][at].1)
    }

    /// Checks whether the map has a key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let place = self.find(key).ok()?;
        Some(self.remove_at(place).1)
    }

    /// Removes the entry with the smallest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (self.len > 0).then(|| self.remove_at((0, 0)))
    }

    fn remove_at(&mut self, (chunk, at): Place) -> (K, V) {
        let removed = self.chunks[chunk].remove(at);
        self.len -= 1;
        if self.chunks[chunk].is_empty() && self.len > 0 {
            self.chunks.remove(chunk);
        } else if self.chunks[chunk].capacity() > 4 * self.chunks[chunk].len().max(CHUNK_LEN_MAX / 4) {
            // Otherwise, a few scattered entries could hold the memory of many full chunks.
            self.chunks[chunk].shrink_to_fit();
        }
        removed
    }

    fn insert_at(&mut self, (mut chunk, mut at): Place, key: K, value: V) -> &mut V {
        if self.chunks.is_empty() {
            self.chunks = vec![Vec::new()];
        } else if self.chunks[chunk].len() == CHUNK_LEN_MAX {
            let upper = self.chunks[chunk].split_off(CHUNK_LEN_MAX / 2);
            self.chunks.insert(chunk + 1, upper);
            if at > CHUNK_LEN_MAX / 2 {
                (chunk, at) = (chunk + 1, at - CHUNK_LEN_MAX / 2);
            }
        }
        self.len += 1;
        self.chunks[chunk].insert(at, (key, value));
        &mut self.chunks[chunk][at].1
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok((chunk, at)) => return Some(mem::replace(&mut self.chunks[chunk][at].1, value)),
            Err(place) => self.insert_at(place, key, value),
        };
        None
    }

    /// Returns the value of a key. If the key is missing, inserts it with the result of `new` first.
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        match self.find(&key) {
            Ok((chunk, at)) => &mut self.chunks[chunk][at].1,
            Err(place) => self.insert_at(place, key, new()),
        }
    }

    /// Returns the value of a key. If the key is missing, inserts it with the default value first.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }
}

/// An iterator over the entries of a [`SortedMap`].
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    entries: slice::Iter<'a, (K, V)>,
    chunks: slice::Iter<'a, Vec<(K, V)>>,
    left: usize,
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { entries: self.entries.clone(), chunks: self.chunks.clone(), left: self.left }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.entries.len() == 0 {
            self.entries = self.chunks.next()?.iter();
        }
        let (key, value) = self.entries.next()?;
        self.left -= 1;
        Some((key, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

/// An iterator over the entries of a [`SortedMap`], with mutable values.
#[derive(Debug)]
pub struct IterMut<'a, K, V> {
    entries: slice::IterMut<'a, (K, V)>,
    chunks: slice::IterMut<'a, Vec<(K, V)>>,
}

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.entries.len() == 0 {
            self.entries = self.chunks.next()?.iter_mut();
        }
        let (key, value) = self.entries.next()?;
        Some((key, value))
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = vec::IntoIter<(K, V)>;

    fn into_iter(mut self) -> Self::IntoIter {
        let Some((first, later)) = self.chunks.split_first_mut() else { return vec::IntoIter::default() };
        for chunk in later {
            first.append(chunk);
        }
        mem::take(first).into_iter()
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

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && iter::zip(self, other).all(|(own, other)| own == other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_map().entries(self).finish()
    }
}

impl<K: Borrow<Q>, V, Q: Ord + ?Sized> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        filled(entries)
    }
}

/// Collects items by inserting them one by one. To `collect` a B-tree also compiles a sort for its types.
pub fn filled<C: Default + Extend<T>, T>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn map_and_set_behave_like_b_trees(first: Vec<(u8, u8)>, steps: Vec<(u8, u8, u8)>) {
            let first = Vec::from_iter(first.into_iter().map(|(key, value)| (key % 32, value)));
            let (mut map, mut tree) = (SortedMap::from_iter(first.clone()), BTreeMap::from_iter(first));
            let (mut set, mut tree_set) = (SortedSet::new(), BTreeSet::new());
            for (step, key, value) in steps {
                let key = key % 32;
                match step {
                    0..80 => prop_assert_eq!(
                        (map.insert(key, value), set.insert(key)),
                        (tree.insert(key, value), tree_set.insert(key))
                    ),
                    80..150 => {
                        prop_assert_eq!((map.remove(&key), set.remove(&key)), (tree.remove(&key), tree_set.remove(&key)));
                    }
                    150..190 => prop_assert_eq!(map.get_or_insert_with(key, || value), tree.entry(key).or_insert(value)),
                    190..230 => prop_assert_eq!((map.pop_first(), set.pop_first()), (tree.pop_first(), tree_set.pop_first())),
                    230..240 => map.values_mut().chain(tree.values_mut()).for_each(|known| *known ^= value),
                    240..250 => {
                        map.retain(|known, _| known / 8 != key / 8);
                        tree.retain(|known, _| known / 8 != key / 8);
                    }
                    _ => drop((map.clear(), tree.clear())),
                }
                let key = value % 32;
                prop_assert_eq!((map.get(&key), set.contains(&key)), (tree.get(&key), tree_set.contains(&key)));
                prop_assert_eq!((map.len(), set.first()), (tree.len(), tree_set.first()));
                prop_assert_eq!(map.iter().skip(1).len(), tree.iter().skip(1).len());
                prop_assert_eq!(&map, &SortedMap::from_iter(tree.clone()));
            }
            prop_assert_eq!(format!("{map:?} {set:?}"), format!("{tree:?} {tree_set:?}"));
            prop_assert!(map.into_iter().eq(tree) && set.into_iter().eq(tree_set));
        }
    }
}
