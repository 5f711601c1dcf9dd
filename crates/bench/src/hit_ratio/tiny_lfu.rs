//! A `W-TinyLFU` simulator with a byte budget (Einziger, Friedman, Manes, "`TinyLFU`: A Highly
//! Efficient Cache Admission Policy", ACM TOS 2017).
//!
//! The window takes 1 % of the budget. The rest is a segmented LRU with an 80 % protected segment.
//! A candidate from the window is admitted if its estimated frequency exceeds the combined
//! frequency of the entries that it would evict, which is how moka handles unequal sizes.

use ringhold_types::prng::Prng;

use super::policies::{Cache, List};
use super::requests::entry_len;

const ROWS: usize = 4;
/// The sketch's counters are halved after this many increments per entry of cache capacity.
const SAMPLE: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Segment {
    Out,
    Window,
    Probation,
    Protected,
}

pub(super) struct TinyLfu {
    place: Vec<Segment>,
    lists: [List; 3],
    bytes: [u64; 3],
    budget: u64,
    sketch: Sketch,
}

struct Sketch {
    counters: Vec<u8>,
    mask: u64,
    added: u64,
    period: u64,
}

impl Sketch {
    fn new(entries: u64) -> Self {
        let width = entries.next_power_of_two().max(1024);
        let len = usize::try_from(width).unwrap_or(1024) * ROWS;
        Self { counters: vec![0; len], mask: width - 1, added: 0, period: entries * SAMPLE }
    }

    fn places(&self, key: u32) -> [usize; ROWS] {
        let mut prng = Prng::new(u64::from(key));
        core::array::from_fn(|row| {
            usize::try_from(prng.next_u64() & self.mask).unwrap_or(0) * ROWS + row
        })
    }

    fn add(&mut self, key: u32) {
        for place in self.places(key) {
            self.counters[place] = (self.counters[place] + 1).min(15);
        }
        self.added += 1;
        if self.added >= self.period {
            self.counters.iter_mut().for_each(|counter| *counter /= 2);
            self.added /= 2;
        }
    }

    fn count(&self, key: u32) -> u32 {
        self.places(key).iter().map(|&place| u32::from(self.counters[place])).min().unwrap_or(0)
    }
}

impl TinyLfu {
    pub(super) fn new(budget: u64, count: u32) -> Self {
        let entries = budget / 380;
        Self {
            place: vec![Segment::Out; count as usize],
            lists: core::array::from_fn(|_| List::new(count)),
            bytes: [0; 3],
            budget,
            sketch: Sketch::new(entries.max(1)),
        }
    }

    fn leave(&mut self, key: u32) {
        let list = match self.place[key as usize] {
            Segment::Out => return,
            Segment::Window => 0,
            Segment::Probation => 1,
            Segment::Protected => 2,
        };
        self.lists[list].remove(key);
        self.bytes[list] -= entry_len(key);
        self.place[key as usize] = Segment::Out;
    }

    fn enter(&mut self, key: u32, place: Segment) {
        let list = match place {
            Segment::Out => return,
            Segment::Window => 0,
            Segment::Probation => 1,
            Segment::Protected => 2,
        };
        self.lists[list].push(key);
        self.bytes[list] += entry_len(key);
        self.place[key as usize] = place;
    }

    /// Moves a candidate from the window to the main cache if it is more frequent than its victims
    /// combined, and drops it otherwise.
    fn admit_or_drop(&mut self, candidate: u32) {
        self.leave(candidate);
        let main = self.budget - self.budget / 100;
        let need = entry_len(candidate);
        if need > main {
            return;
        }
        let (mut victims, mut freed, mut count) = (Vec::new(), 0, 0);
        let mut at = self.lists[1].first();
        while self.bytes[1] + self.bytes[2] + need > main + freed {
            let Some(victim) = at.or_else(|| self.lists[2].first()) else { break };
            victims.push(victim);
            freed += entry_len(victim);
            count += self.sketch.count(victim);
            at = self.lists[1].next(victim);
            if at.is_none() && victims.len() > 1000 {
                break;
            }
        }
        if victims.is_empty() || self.sketch.count(candidate) > count {
            victims.into_iter().for_each(|victim| self.leave(victim));
            self.enter(candidate, Segment::Probation);
        }
    }
}

impl Cache for TinyLfu {
    fn get(&mut self, key: u32) -> bool {
        self.sketch.add(key);
        let place = self.place[key as usize];
        match place {
            Segment::Out => self.enter(key, Segment::Window),
            Segment::Window => {
                self.leave(key);
                self.enter(key, Segment::Window);
            }
            Segment::Probation | Segment::Protected => {
                self.leave(key);
                self.enter(key, Segment::Protected);
            }
        }
        let protected = (self.budget - self.budget / 100) / 5 * 4;
        while self.bytes[2] > protected
            && let Some(oldest) = self.lists[2].first()
        {
            self.leave(oldest);
            self.enter(oldest, Segment::Probation);
        }
        while self.bytes[0] > self.budget / 100
            && let Some(oldest) = self.lists[0].first()
        {
            self.admit_or_drop(oldest);
        }
        place != Segment::Out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_keys_survive_a_stream_of_new_keys() {
        let bytes: u64 = (0..200).map(entry_len).sum::<u64>() * 3;
        let mut cache = TinyLfu::new(bytes, 100_000);
        for round in 0..50 {
            for key in 0..200 {
                let _is_hit = cache.get(key);
            }
            for key in 0..500 {
                let _is_hit = cache.get(200 + round * 500 + key);
            }
        }
        let hits = (0..200).filter(|&key| cache.get(key)).count();
        assert!(hits > 180, "{hits}");
        assert!(cache.bytes.iter().sum::<u64>() <= bytes, "the cache stays within its budget");
    }
}
