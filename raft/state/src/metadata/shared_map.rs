//! A sorted map whose clones share most of their memory, even after changes.

use std::sync::Arc;

/// The most entries in a chunk. A change of a clone copies one chunk and one pointer for each other chunk, which for
/// 10,000 entries is about 200 items.
const CHUNK_MAX: usize = 128;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// A sorted map, stored in shared chunks. No chunk is empty, and the keys rise within and across chunks.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        let (chunk, place) = self.find(key);
        place.ok().map(|place| &self.chunks[chunk][place].1)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, place) = self.find(key);
        place.ok().map(|place| &mut Arc::make_mut(&mut self.chunks[chunk])[place].1)
    }

    /// Adds an entry, or replaces the value of its key.
    pub fn insert(&mut self, key: K, value: V) {
        let (chunk, place) = self.find(&key);
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let entries = Arc::make_mut(&mut self.chunks[chunk]);
        match place {
            Ok(place) => entries[place].1 = value,
            Err(place) => {
                entries.insert(place, (key, value));
                self.len += 1;
            }
        }
        if entries.len() > CHUNK_MAX {
            let upper = entries.split_off(CHUNK_MAX / 2);
            self.chunks.insert(chunk + 1, Arc::new(upper));
        }
    }

    /// Removes the entry of a key, if there is one.
    pub fn remove(&mut self, key: &K) {
        let (chunk, Ok(place)) = self.find(key) else { return };
        Arc::make_mut(&mut self.chunks[chunk]).remove(place);
        self.len -= 1;
        // Join a small chunk with a neighbour, so that removals do not leave many tiny chunks.
        let lower = chunk.saturating_sub(1);
        if self.chunks[chunk].is_empty() {
            self.chunks.remove(chunk);
        } else if self
            .chunks
            .get(lower + 1)
            .is_some_and(|upper| self.chunks[lower].len() + upper.len() <= CHUNK_MAX / 2)
        {
            let upper = self.chunks.remove(lower + 1);
            Arc::make_mut(&mut self.chunks[lower]).extend_from_slice(&upper);
        }
    }

    /// Keeps the entries for which `keep` returns `true`. Copies the whole map.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let entries = self.iter().map(|(key, value)| (key.clone(), value.clone()));
        *self = entries.filter_map(|(key, mut value)| keep(&key, &mut value).then_some((key, value))).collect();
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> {
        let mut entries = self.chunks.iter().flat_map(|chunk| chunk.iter());
        (0..self.len).map(move |_| entries.next().map(|(key, value)| (key, value)).expect("`len` counts the entries"))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Lists the values for changing them. Copies the whole map.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks.iter_mut().flat_map(|chunk| Arc::make_mut(chunk).iter_mut().map(|(_, value)| value))
    }

    /// Lists the entries that are not in a chunk shared with `other`: those that `other` lacks or has with another
    /// value, and their neighbours.
    pub fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let mut others = other.chunks.iter().peekable();
        let is_unshared = move |chunk: &&Chunk<K, V>| {
            while others.next_if(|other| !Arc::ptr_eq(other, chunk) && other[0].0 < chunk[0].0).is_some() {}
            others.next_if(|other| Arc::ptr_eq(other, chunk)).is_none()
        };
        self.chunks.iter().filter(is_unshared).flat_map(|chunk| chunk.iter())
    }

    /// Returns the chunk to which `key` belongs, and its place in that chunk as a binary search does.
    fn find(&self, key: &K) -> (usize, Result<usize, usize>) {
        let chunk = self.chunks.partition_point(|chunk| chunk[0].0 <= *key).saturating_sub(1);
        (chunk, self.chunks.get(chunk).map_or(Err(0), |entries| entries.binary_search_by(|(other, _)| other.cmp(key))))
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        entries.into_iter().for_each(|(key, value)| map.insert(key, value));
        map
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidelog_log::environment::simulated::Rng;

    use super::*;

    #[test]
    fn map_agrees_with_a_model_and_a_change_copies_few_entries() {
        let (mut map, mut model, mut rng) = (SharedMap::default(), BTreeMap::new(), Rng::new(1));
        // The map grows to several chunks, and shrinks again.
        for step in 0..8000 {
            let (key, before) = (rng.index(800), map.clone());
            if step < 2500 && rng.index(5) > 0 {
                map.insert(key, step);
                model.insert(key, step);
                assert!(map.unshared(&before).any(|entry| *entry == (key, step)) && before.get(&key) != Some(&step));
            } else {
                map.remove(&key);
                assert_eq!(model.remove(&key).is_some(), before.unshared(&map).any(|(other, _)| *other == key));
            }
            assert!(map.unshared(&before).count() <= CHUNK_MAX + 1, "step {step}");
            assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
            if step % 100 == 0 {
                assert!(map.iter().eq(model.iter()), "step {step}");
            }
        }
        assert!(map.chunks.len() <= 1);
    }
}
