//! Three well-known consistent hashing algorithms, for clients that have a plain list of servers.
//! They follow the published versions but share one mixing function. A cluster uses
//! [`crate::placement`] instead.
//!
//! Sources: ketama (R. Jones, last.fm 2007; the continuum of libmemcached, with 160 points per
//! node, derived there from MD5); jump hashing (Lamping, Veach, arXiv 1406.2294, 2014, figure 1);
//! rendezvous hashing (Thaler, Ravishankar, "A Name-Based Mapping Scheme for Rendezvous", 1996, and
//! IEEE/ACM Transactions on Networking 6, 1998).

use alloc::vec::Vec;

use ringhold_types::prng::Prng;

/// Number of ring points per node in ketama.
const KETAMA_POINTS: u64 = 160;

/// An algorithm that maps keys to nodes.
pub trait Hash {
    /// Whether a lookup visits every node.
    const IS_LINEAR: bool = false;
    /// Builds the mapping for the named nodes.
    fn new(names: &[impl AsRef<str>]) -> Self;
    /// Returns the index of the node that owns `key`, or 0 if there are no nodes. Use [`of_bytes`]
    /// to convert a key to a number.
    fn node_of(&self, key: u64) -> usize;
    /// Returns the index of the node to remove when a set of `nodes` nodes shrinks by one.
    fn node_to_remove(_nodes: usize) -> usize {
        0
    }
}

/// Ketama hashing: nodes have points on a ring, and a key belongs to the next point clockwise.
#[derive(Clone, Debug)]
pub struct Ketama(Vec<(u64, usize)>);

impl Hash for Ketama {
    fn new(names: &[impl AsRef<str>]) -> Self {
        let mut points = Vec::new();
        for (idx, name) in names.iter().enumerate() {
            let mut prng = Prng::new(of_bytes(name.as_ref().as_bytes()));
            points.extend((0..KETAMA_POINTS).map(|_| (prng.next_u64(), idx)));
        }
        points.sort_unstable();
        Self(points)
    }

    fn node_of(&self, key: u64) -> usize {
        let position = mixed(key);
        let next = self.0.partition_point(|point| point.0 < position);
        self.0.get(next).or_else(|| self.0.first()).map_or(0, |point| point.1)
    }
}

/// Jump hashing: nodes are only numbered, so only the last one can be removed.
#[derive(Clone, Debug)]
pub struct Jump(u64);

impl Hash for Jump {
    fn new(names: &[impl AsRef<str>]) -> Self {
        Self(names.len() as u64)
    }

    fn node_of(&self, key: u64) -> usize {
        let (mut key, mut node, mut next) = (mixed(key), 0, 0);
        while next < self.0 {
            node = next;
            key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
            let scale = (1u64 << 31) as f64 / ((key >> 33) + 1) as f64;
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "as in the published algorithm: the value is positive, and a huge one only \
                     ends the loop"
            )]
            let jumped = ((node + 1) as f64 * scale) as u64;
            next = jumped;
        }
        usize::try_from(node).unwrap_or(0)
    }

    fn node_to_remove(nodes: usize) -> usize {
        nodes.saturating_sub(1)
    }
}

/// Rendezvous hashing: a key belongs to the node with the highest combined hash of node and key.
#[derive(Clone, Debug)]
pub struct Rendezvous(Vec<u64>);

impl Hash for Rendezvous {
    const IS_LINEAR: bool = true;

    fn new(names: &[impl AsRef<str>]) -> Self {
        Self(names.iter().map(|name| of_bytes(name.as_ref().as_bytes())).collect())
    }

    fn node_of(&self, key: u64) -> usize {
        let key = mixed(key);
        let best = self.0.iter().enumerate().max_by_key(|(_, hash)| mixed(key ^ **hash));
        best.map_or(0, |(idx, _)| idx)
    }
}

/// Mixes `seed` by taking the first output of a generator seeded with it.
fn mixed(seed: u64) -> u64 {
    Prng::new(seed).next_u64()
}

/// Hashes a name or key. The result is stable across machines and versions.
#[must_use]
pub fn of_bytes(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |hash, byte| mixed(hash ^ u64::from(*byte)))
}
