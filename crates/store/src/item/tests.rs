//! Tests of the item codec.

mod shapes;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use ringhold_types::prng::Prng;

use super::check::check;
use super::{CREDIT_SHIFT, KIND_SHIFT, LARGE, LONGKEY, META, SHAPE, SOFT, TTL, TYPE, WIDE};

#[test]
fn random_items_of_every_layout_round_trip() {
    let mut prng = Prng::new(1);
    let (mut shapes, mut kinds, mut credits) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for _ in 0..20_000 {
        let input: Vec<u8> = (0..8).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
        let flags = check(&input);
        shapes.insert(flags & SHAPE);
        kinds.insert(flags >> KIND_SHIFT & 15);
        credits.insert(flags >> CREDIT_SHIFT & 7);
    }
    // A large item is always WIDE and never LONGKEY, because its key is stored outside the log.
    let is_possible = |shape: &u16| shape & LARGE == 0 || shape & (WIDE | LONGKEY) == WIDE;
    assert_eq!(shapes.len(), (0..=SHAPE).filter(is_possible).count(), "{shapes:?}");
    assert_eq!(
        SHAPE,
        WIDE | TTL | SOFT | META | TYPE | LARGE | LONGKEY,
        "all layout flags are covered"
    );
    assert_eq!((kinds.len(), credits.len()), (16, 8));
}
