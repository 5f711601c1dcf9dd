//! Tests that the balancer moves load in a running cluster and explains its decisions.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use ringhold_testkit::server::{Server, ringhold, subcommand};
use ringhold_testkit::{Client, Cluster, Process, eventually};
use serde_json::Value;

/// Starts a `ringhold bench` process that sends Zipf-distributed requests.
fn load(server: &Server) -> Process {
    let flags = "bench --protocol http --connections 4 --keys 300 --zipf 1.5 --rate 3000 --duration 10m --read-share 0.9 --quiet";
    Process::spawn(subcommand(&server.http).args(flags.split(' ')).stdout(Stdio::null()))
}

/// Runs a subcommand that needs a load report from every node, retrying until it succeeds. On a
/// busy machine a node may report late.
fn run_until_success(server: &Server, args: &[&str]) -> String {
    eventually("all nodes report their load", || {
        let (code, text) = ringhold(server, args);
        (code == Some(0)).then_some(text)
    })
}

#[test]
fn balancer_moves_load_and_explains_its_decisions() {
    let servers = Cluster::of_three().joined(&[]);
    let [a, b, _] = &servers;
    let settings =
        "balancer set busy=0.001 hold_s=0 settle_s=1 cooldown_s=2 threshold=1.02 goal=1.01";
    let (code, text) = ringhold(a, &settings.split(' ').collect::<Vec<_>>());
    assert!(code == Some(0) && text.contains("threshold            1.02"), "{text}");
    assert_eq!(ringhold(b, &["balancer", "log"]).1, "no decisions yet\n");
    assert_eq!(ringhold(a, &["balancer", "resume"]).0, Some(0));
    let mut watch = Client::connect(&b.http);
    watch.send("GET /v1/cluster/events HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let loads = [load(a), load(b)];
    let decision = eventually("slots are moved and the load is measured again", || {
        let log: Value =
            serde_json::from_str(&ringhold(b, &["balancer", "log", "--json"]).1).ok()?;
        let mut decisions = log["decisions"].as_array()?.iter();
        decisions.find(|it| it["chosen"]["means"] != "nothing" && it["measured"].is_f64()).cloned()
    });
    let (_, log) = ringhold(a, &["balancer", "log"]);
    assert!(
        log.contains("times its share of the load") && log.contains("Measured afterward"),
        "{log}"
    );
    let (_, hot) = ringhold(b, &["hotkeys", "--limit", "1"]);
    assert!(hot.contains("REQUESTS/s") && hot.ends_with("key:000000000000\n"), "{hot}");
    let (_, load) = ringhold(b, &["status", "--load"]);
    assert!(load.contains("times the mean load for its weight") && load.contains(" on "), "{load}");
    let moved = &decision["moves"][0];
    let (slot, to) = (moved["slots"][0][0].to_string(), moved["to"].as_str().unwrap());
    let why = run_until_success(a, &["balancer", "why", &slot]);
    assert!(why.contains(&format!("Slot {slot} is on ")) && why.contains("decision "), "{why}");
    assert!(run_until_success(a, &["balancer", "why", to]).contains("times its share of the load"));
    let plan = run_until_success(b, &["balancer", "plan"]);
    assert_eq!(plan.matches("times its share\n").count(), 3, "{plan}");
    assert!(ringhold(a, &["balancer", "pause"]).1.contains("enabled              false"));
    assert!(run_until_success(b, &["balancer", "plan"]).contains("The balancer is paused."));
    assert!(ringhold(b, &["balancer", "resume"]).1.contains("enabled              true"));
    for (args, part) in [
        (["balancer", "why", "nobody"], "specify node=NAME"),
        (["balancer", "set", "goal=2"], "goal must be between 1 and threshold"),
        (["balancer", "set", "speed=2"], "unknown setting"),
    ] {
        let (code, text) = ringhold(a, &args);
        assert!(code != Some(0) && text.contains(part), "{text}");
    }
    let decisions = a.try_request("GET /v1/cluster/balancer/log", "").unwrap().1;
    assert!(decisions.contains("\"cause\":\"load\""), "{decisions}");
    let mut events = BufReader::new(watch.stream).lines().map(Result::unwrap);
    assert!(events.any(|line| line == "event: balancer"), "the event stream reports the decision");
    drop(loads);
}
