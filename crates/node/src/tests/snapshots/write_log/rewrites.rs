//! Entries that the log must write whole, although no request has carried them.

use super::*;

/// The backlog at which the writer appends.
const FLUSH_LEN: u64 = 64 << 10;

/// Returns a node with collections of about `count` kB.
fn with_collections(count: usize) -> Logged {
    let log = Logged::new(World::with_every_type(count, 1000), Scope::Protected, u64::MAX);
    assert_eq!(log.world.node.write_log.state.backlog_len(), 0);
    log
}

/// Runs one step of a writer that appends early and holds no write, as on a backup. Returns the
/// bytes of its backlog.
fn small_step(log: &mut Logged) -> Option<u64> {
    let state = Arc::clone(&log.world.node.write_log.state);
    state.set_limits(4 * FLUSH_LEN, Brake::Off);
    let has_more = log.step();
    state.set_limits(4 * FLUSH_LEN, Brake::Off);
    has_more.then(|| state.backlog_len())
}

#[test]
fn entries_are_not_copied_at_once() {
    let strings = |command: &str| {
        Vec::from_iter((0..100).map(|idx| command.replace('#', &idx.to_string()))).join("; ")
    };
    let set = strings(&format!("SET k# {} EX 100", "v".repeat(20_000)));
    for (before, commands) in [
        ("PING", "RENAME {t}l other; RENAME {t}z {t}set"),
        ("PING", "COPY {t}l other; SUNIONSTORE {t}z {t}set"),
        ("EXPIRE {t}h 100; EXPIRE {t}x 100", "PERSIST {t}h; PERSIST {t}x"),
        (&set, &strings("PERSIST k#")),
    ] {
        let mut log = with_collections(1000);
        log.write(before);
        log.write("PERSIST {t}s");
        log.world.node.write_log.state.set_limits(4 * FLUSH_LEN, Brake::Off);
        log.world.replies(commands);
        log.pass_period();
        let held_len = std::iter::from_fn(|| small_step(&mut log)).max().unwrap();
        assert!(held_len < 6 * FLUSH_LEN, "{held_len} bytes for {commands:.40}");

        let reads = format!("{READS}; LRANGE other 0 -1; {}", strings("GET k#"));
        assert_eq!(log.first_difference(&reads), None);
    }
}

#[test]
fn crash_during_a_rewrite_returns_to_the_state_before_it() {
    let mut log = with_collections(500);
    let reads = "LLEN {t}l; LLEN other; EXISTS later";
    log.world.replies("RENAME {t}l other; SET later 1");
    log.pass_period();
    let mut states = Vec::new();
    let mut file_lens = Vec::new();
    while small_step(&mut log).is_some() {
        if file_lens.last() != Some(&log.files[&1].len()) {
            file_lens.push(log.files[&1].len());
            states.push(log.recovered().replies(reads));
        }
    }
    assert!(file_lens.len() > 4, "{file_lens:?}");
    states.dedup();
    assert_eq!(states, [":500\r\n:0\r\n:0\r\n", ":0\r\n:500\r\n:1\r\n"]);
}

#[test]
fn writes_wait_for_a_long_rewrite() {
    let mut log = with_collections(500);
    log.world.replies("RENAME {t}l other");
    log.pass_period();
    while small_step(&mut log).unwrap() == 0 {}
    while small_step(&mut log).unwrap() > 0 {}
    log.pass_period();
    let World { node, now, .. } = &log.world;
    node.write_log.review(&view_of(&map()), node.budget.limit(), now.instant);
    assert_eq!(node.write_log.state.brake(), Brake::Wait);
    log.sync();
    assert_eq!(log.world.node.write_log.state.brake(), Brake::Off);
}

#[test]
fn disk_that_never_catches_up_does_not_defer_a_rewrite() {
    let mut log = with_collections(500);
    log.world.replies("RENAME {t}l other");
    let point = log.world.node.write_log.request_sync();
    let write = format!("SET k {}", "v".repeat(30_000));
    for _ in 0..100 {
        for _ in 0..10 {
            log.world.replies(&write);
        }
        small_step(&mut log);
        if log.writer.synced() >= point {
            return assert_eq!(log.recovered().replies("LLEN other"), ":500\r\n");
        }
    }
    panic!("the rewrite has not ended");
}

#[test]
fn rewrites_beside_edits_and_compactions_are_recovered_exactly() {
    const REWRITES: [&str; 4] = [
        "RENAME {t}# {t}away; RENAME {t}away {t}#",
        "EXPIRE {t}# 100; PERSIST {t}#",
        "COPY {t}# {t}away; RENAME {t}away {t}#",
        "COPY {t}# {t}away; COPY {t}away {t}# REPLACE; DEL {t}away",
    ];
    let reads = reads_of_changes();
    for seed in 0..12 {
        let mut prng = Prng::new(seed);
        let mut log = Logged::new(World::with_every_type(150, 1000), Scope::All, 0);
        for round in 1..=60 {
            change_randomly(&mut log.world, &mut prng, seed);
            let mut draw = |count: usize| usize::try_from(prng.below(count as u64)).unwrap();
            if draw(3) == 0 {
                let key = ["l", "l", "h", "set", "z", "x"][draw(6)];
                outputs(&mut log.world, &REWRITES[draw(REWRITES.len())].replace('#', key));
            }
            if draw(6) == 0 {
                log.world.node.write_log.state.needs_base.store(true, Relaxed);
            }
            // As the message of a peer does, which has the shard write a step itself.
            if draw(2) == 0 {
                log.world.node.write_log.state.end_point();
            }
            log.pass_period();
            (0..draw(14)).for_each(|_| _ = small_step(&mut log));
            if round % 6 == 0 {
                let point = log.world.node.write_log.request_sync();
                while log.writer.synced() < point {
                    small_step(&mut log).unwrap();
                }
                assert_eq!(log.first_difference(&reads), None, "seed {seed}, round {round}");
            }
        }
    }
}
