//! Applies a random stream of additions between keys to a copy that loses commands, and repairs it
//! from a source that is ahead.

use ringhold_types::prng::Prng;

use super::Ledger;

const KEYS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

/// A command adds the value of one key, plus one, to another key or to the same.
fn apply(values: &mut [u64; 4], [from, to]: [usize; 2]) {
    values[to] = values[to].wrapping_mul(3).wrapping_add(values[from]).wrapping_add(1);
}

#[test]
fn copy_converges_whichever_commands_are_lost_and_whenever_keys_are_repaired() {
    for seed in 0..300 {
        let mut random = Prng::new(seed);
        let mut pick = |count: u64| usize::try_from(random.next_u64() % count).unwrap();
        let (mut source, mut copy, mut log) = ([0; 4], [0; 4], Vec::new());
        let (mut ledger, mut applied) = (Ledger::default(), 0);
        while log.len() < 60 || applied < log.len() || ledger.stale_count() > 0 {
            match pick(4) {
                0 if log.len() < 60 => {
                    log.push([pick(4), pick(4)]);
                    apply(&mut source, log[log.len() - 1]);
                }
                1 if applied < log.len() => {
                    let (command, keys) = (log[applied], log[applied].map(|idx| KEYS[idx]));
                    applied += 1;
                    if pick(8) == 0 {
                        ledger.bypass(0, &keys, applied as u64);
                    } else if ledger.admits(0, &keys, applied as u64) {
                        apply(&mut copy, command);
                    }
                }
                2 => {
                    for key in ledger.oldest_stale(2).into_iter().flat_map(|it| it.1) {
                        let idx = KEYS.iter().position(|it| *it == key).unwrap();
                        copy[idx] = source[idx];
                        ledger.copied(log.len() as u64);
                    }
                }
                _ => ledger.advance(applied as u64),
            }
        }
        ledger.advance(applied as u64);
        assert_eq!((copy, ledger.memory_len()), (source, 0), "seed {seed}");
    }
}
