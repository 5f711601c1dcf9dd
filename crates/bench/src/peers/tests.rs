//! Tests the harness of `bench peers`.

use super::{CASES, Peer, compare, free_port, start_peer};

#[test]
fn case_names_are_unique_and_goals_cover_requirements() {
    for (idx, case) in CASES.iter().enumerate() {
        assert!(case.5 >= case.4, "{}", case.0);
        assert!(CASES[..idx].iter().all(|other| other.0 != case.0));
    }
}

#[test]
fn a_free_port_is_not_zero() {
    assert_ne!(free_port().unwrap(), 0);
}

#[test]
#[ignore = "needs valkey-server and the dist build of ringhold, and takes seconds"]
fn comparing_valkey_with_itself_gives_a_ratio_near_one() {
    let tool = crate::root().join("target/dist/ringhold");
    let [a, b] = [Peer::Valkey; 2].map(|peer| start_peer(&tool, peer).unwrap());
    let row = compare(&tool, &CASES[2], &a, &b, 3, 1).unwrap();
    let median = row["median"].as_f64().unwrap();
    assert!((0.7..1.4).contains(&median), "{row}");
}
