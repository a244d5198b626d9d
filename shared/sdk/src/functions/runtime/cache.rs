//! Keeps suspended functions in memory, so that resuming one does not replay its journal.

use std::collections::{BTreeMap, HashMap};

pub(crate) struct Cache<T> {
    items: HashMap<String, Item<T>>,
    /// The keys by sequence number, oldest first.
    order: BTreeMap<u64, String>,
    bytes: usize,
    items_max: usize,
    bytes_max: usize,
}

struct Item<T> {
    value: T,
    sequence: u64,
    bytes: usize,
}

impl<T> Cache<T> {
    pub fn new(items_max: usize, bytes_max: usize) -> Self {
        Self { items: HashMap::new(), order: BTreeMap::new(), bytes: 0, items_max, bytes_max }
    }

    pub fn take(&mut self, key: &str) -> Option<T> {
        let item = self.items.remove(key)?;
        self.order.remove(&item.sequence);
        self.bytes -= item.bytes;
        Some(item.value)
    }

    /// Returns the evicted values, so that their destructors can run outside the cache's lock.
    pub fn put(&mut self, key: &str, value: T, bytes: usize) -> Vec<T> {
        let mut evicted = Vec::from_iter(self.take(key));
        if bytes > self.bytes_max {
            evicted.push(value);
            return evicted;
        }
        let sequence = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.order.insert(sequence, key.to_owned());
        self.items.insert(key.to_owned(), Item { value, sequence, bytes });
        self.bytes += bytes;
        while (self.items.len() > self.items_max || self.bytes > self.bytes_max)
            && let Some((_, oldest)) = self.order.pop_first()
        {
            evicted.extend(self.take(&oldest));
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_oldest_by_count_and_by_size() {
        let mut cache = Cache::new(2, 10);
        let puts = [("a", 1), ("b", 1), ("c", 1), ("huge", 11), ("d", 10), ("d", 1)];
        let evicted = puts.map(|(key, bytes)| cache.put(key, key, bytes).concat());
        assert_eq!(evicted, ["", "", "a", "huge", "bc", "d"]);
        assert_eq!((cache.take("d"), cache.bytes), (Some("d"), 0));
    }
}
