//! Users, rules and logins on one node.

use std::cell::Cell;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::{World, send_all};
use crate::auth::ChannelDefault;
use crate::auth::file::AclFile;
use crate::auth::{LocalUsers, LoginError, User, Users};
use crate::connection::Disposition;
use crate::telemetry::Telemetry;

pub(super) fn users_of(text: &str) -> Users {
    Users::new(LocalUsers {
        file: Some(AclFile::parse(text, ChannelDefault::None).expect(text)),
        ..LocalUsers::default()
    })
}

/// Makes `u` the only user.
fn set_rules(world: &World, rules: &str) {
    let local = users_of(&format!("user u on >secret {rules}")).local();
    world.node.users.change_local(&world.node.namespaces, |known| *known = local);
}

fn logged_in(rules: &str) -> World {
    let mut world = World::resp();
    world.node.disabled_commands = Default::default();
    set_rules(&world, rules);
    assert_eq!(run(&mut world, "PING; AUTH u secret"), "-NOAUTH Authentication required. +OK ");
    world
}

/// Sends commands as arrays, so that they can take the fast paths.
fn run(world: &mut World, commands: &str) -> String {
    let mut bytes = Vec::new();
    for command in commands.split("; ") {
        let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        ringhold_wire::resp::command::command(&mut bytes, &args);
    }
    send_all(world, &bytes).replace("\r\n", " ")
}

#[test]
fn rules_allow_and_refuse_commands() {
    for (rules, allowed, refused) in [
        ("~* +@read -get", "STRLEN k", "GET k; SET k v"),
        ("+client -client|kill", "CLIENT ID", "CLIENT KILL ID 9"),
        ("+@all ~a*", "GET a; MSET a b ab b; SORT az", "GET b; MGET a b; FLUSHDB; FLUSHALL"),
        ("+@all ~a*", "SORT a STORE ab", "SORT a BY b*; SORT_RO a GET b*; SORT a STORE b"),
        ("+@all %R~r %W~w", "GET r; SET w v; COPY r w; EXISTS w", "SET r v; GET w; RENAME r w"),
        ("+@all %W~w", "SET w v EX 9; DELEX w", "SET w v GET; SET w v IFEQ x; DELEX w IFEQ x"),
        ("+mget ~a (+mget +set ~b)", "MGET a; MGET b; SET b v", "MGET a b; SET a v"),
        ("+@all ~* db=0,2", "MOVE k 2; FLUSHDB", "SELECT 1; MOVE k 1; COPY k j DB 1; FLUSHALL"),
        ("+@all ~* ns=db2", "PING", "GET k; SCAN 0; KEYS *; DBSIZE; RANDOMKEY; EVAL return 0"),
        ("role=admin bind=db3", "SELECT 0; SET k v", "SELECT 1; MOVE k 0; FLUSHALL"),
        (
            "role=read-write",
            "SET k v; FLUSHDB; INFO",
            "FLUSHALL; CONFIG SET a b; ACL LIST; MONITOR",
        ),
        ("~a role=read-only", "GET a; CLIENT ID", "GET b; DEL a; EVAL return 0; CLIENT PAUSE 1"),
        ("%R~* role=read-write -geoadd -config|rewrite", "GET k", "SET k v"),
        ("+@all ~* &a*", "PUBLISH a m", "PUBLISH b m; SPUBLISH b m; SUBSCRIBE b; PSUBSCRIBE *"),
        ("role=admin", "PUBLISH switch-master m", "PUBLISH +switch-master m"),
        ("role=read-write", "FUNCTION LIST", "FUNCTION FLUSH; FUNCTION RESTORE x FLUSH"),
        ("~own:* role=read-write", "FUNCTION LIST", "FUNCTION DELETE x; FUNCTION RESTORE x FLUSH"),
        ("+@all ~*", "GET k", "PUBLISH a m; SSUBSCRIBE a"),
        ("&a role=read-write", "PUBLISH a m; GET k", "PUBLISH b m"),
        ("~* +get +@json -@search +json.get -ft._list +xdelex", "GET k", "SET k v"),
        ("role=read-write bind=db3", "KEYS *", "SLOWLOG GET; HOTKEYS GET; ACL LOG; CLIENT LIST"),
        ("role=metrics", "INFO; SLOWLOG LEN", "GET k; SCAN 0; SLOWLOG GET; CONFIG SET a b"),
    ] {
        let world = &mut logged_in(rules);
        for command in allowed.split("; ") {
            assert!(!run(world, command).starts_with('-'), "{rules}: {command}");
        }
        for command in refused.split("; ") {
            assert!(run(world, command).starts_with("-NOPERM"), "{rules}: {command}");
        }
    }
}

#[test]
fn each_key_of_a_pipeline_is_checked() {
    let (world, no) = (&mut logged_in("+@all ~a"), "-NOPERM No permissions to access a key");
    for _ in 0..2 {
        let replies = run(world, "SET a v; SET b v; SET a v; GET a; GET b; GET a");
        assert_eq!(replies, format!("+OK {no} +OK $1 v {no} $1 v "));
    }
    let log = run(world, "ACL LOG");
    assert!(log.starts_with("*1 *20 $5 count :4 $6 reason $3 key"), "{log}");
    let used = world.node.budget.used();
    send_all(world, b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$4000000\r\nx");
    assert_eq!(world.node.budget.used(), used, "a refused value gets no pages");
}

#[test]
fn changes_apply_to_open_connections() {
    let world = &mut logged_in("role=admin");
    assert_eq!(run(world, "GET k; MULTI; SET k v"), "$-1 +OK +QUEUED ");
    set_rules(world, "role=read-only");
    assert!(run(world, "EXEC").starts_with("-EXECABORT Transaction discarded because of: NOPERM"));
    assert_eq!(run(world, "GET k"), "$-1 ");
    assert!(run(world, "MULTI; AUTH other secret; DISCARD").contains("cannot change"));
    set_rules(world, "off");
    set_rules(world, "role=admin");
    assert_eq!(
        (run(world, "GET k"), world.one.0.state.disposition),
        (String::new(), Disposition::Close)
    );

    let world = &mut logged_in("role=admin");
    run(world, "MONITOR");
    set_rules(world, "role=read-write");
    world.run_batch(b"");
    assert_eq!(world.one.0.state.disposition, Disposition::Close);
}

#[test]
fn repeated_http_reads_are_checked_again() {
    let mut world = World::http();
    let get = |world: &mut World, key| {
        let fields = "Host: localhost\r\nAuthorization: Basic dTpzZWNyZXQ=";
        let request = format!("GET /v1/keys/{key} HTTP/1.1\r\n{fields}\r\n\r\n");
        send_all(world, request.as_bytes())[9..12].to_owned()
    };
    for (rules, statuses) in [
        ("role=admin", ["404", "404", "404"]),
        ("+get ~a", ["404", "404", "403"]),
        ("role=admin resetpass >new", ["401", "401", "401"]),
    ] {
        set_rules(&world, rules);
        assert_eq!(["a", "a", "b"].map(|key| get(&mut world, key)), statuses, "{rules}");
    }
}

#[test]
fn guesses_are_limited_per_address_and_user() {
    thread_local!(static SECONDS: Cell<u64> = const { Cell::new(0) });
    let mut world = logged_in("");
    world.node.telemetry = Telemetry::new(1, || Instant(SECONDS.get() * 1_000_000_000));
    let log_in =
        |password: &str, address| world.node.log_in(b"u", password.as_bytes(), address).err();
    let (host, same_network, other) = ("[2001:db8::1]:1", "[2001:db8::2]:2", "192.0.2.1:1");
    assert!((0..100).all(|_| log_in("stale", host) == Some(LoginError::Wrong)));
    assert!((0..9).all(|guess| log_in(&guess.to_string(), host) == Some(LoginError::Wrong)));
    assert_eq!(log_in("secret", same_network), Some(LoginError::Throttled));
    assert_eq!(log_in("secret", other), None);
    SECONDS.set(2);
    assert_eq!(log_in("secret", host), None);
    assert_eq!(
        [log_in("x", host), log_in("y", host)],
        [LoginError::Wrong, LoginError::Throttled].map(Some)
    );
}

#[test]
fn stored_rules_recreate_the_user() {
    let words = "on off nopass >a <a reset ~* ~a ~a) ~( ~ %R~* %W~* %R~a %W~a %W~b resetkeys &* &c é \
                 +@all -@read +get -get +client|id -debug + ( ) (+set ~b) db=1 ns=x resetdbs bind=x \
                 role=read-only role=metrics clearselectors";
    let (words, mut prng, mut valid_count) = (Vec::from_iter(words.split(' ')), Prng::new(1), 0);
    for _ in 0..5000 {
        let pick = |_| words[usize::try_from(prng.below(words.len() as u64)).expect("it is small")];
        let rules: Vec<_> = (0..6).map(pick).collect();
        if let Ok(user) =
            User::new("u").with(rules.iter().map(|rule| rule.as_bytes()), ChannelDefault::None)
        {
            let stored = User::from_stored("u", &user.rules());
            assert_eq!(format!("{stored:?}"), format!("{user:?}"), "{rules:?}");
            valid_count += 1;
        }
    }
    assert!(valid_count > 1000);
}

#[test]
fn file_errors_name_the_line_but_no_password() {
    assert!(
        AclFile::parse(
            "\u{feff}# users\r\n\r\nuser\ta  on >hush role=admin \r\n",
            ChannelDefault::None
        )
        .is_ok()
    );
    for (text, start) in [
        ("# nobody", "it defines no user"),
        ("\nhush", "line 2: expected"),
        ("user a on hush", "line 1: error in modifier 2: Syntax"),
        ("user >hush on", "line 1: error in user name"),
        ("user a #hush", "line 1: error in modifier 1: The password hash"),
        ("user a -flushal", "line 1: error in modifier '-flushal': Unknown command"),
        ("user a role=admin ~a", "line 1: error in modifier 2: The user already has all keys"),
        ("user a -@jsno", "line 1: error in modifier '-@jsno': Unknown command"),
        ("user a +json.get)", "line 1: error in modifier 1: Unknown command"),
        ("user a (+get", "line 1: error in selector"),
        ("user a\nuser a", "line 2: user a is defined twice"),
    ] {
        let error = AclFile::parse(text, ChannelDefault::None).expect_err(text);
        assert!(error.starts_with(start) && !error.contains("hush"), "{error}");
    }
}

#[test]
fn requests_wait_until_the_stored_users_are_known() {
    let mut map = Map::unknown();
    Arc::make_mut(&mut map.users).rules.insert("default".into(), "off".into());
    let get = "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n";
    for (mut world, request, refusal) in
        [(World::resp(), "GET k\r\n", "-NOAUTH"), (World::http(), get, "HTTP/1.1 401")]
    {
        let view = View {
            map: Arc::new(Map::unknown()),
            me: Default::default(),
            leases: Default::default(),
        };
        world.node.latest_view.set(Arc::new(view));
        world.node.users.await_map();
        world.check(request, "");
        world.node.users.follow(&map, &world.node.namespaces);
        world.run_batch(b"");
        assert!(world.batch.output().bytes.starts_with(refusal.as_bytes()));
    }
}

#[test]
fn pipeline_ends_at_a_change_of_its_connection_that_times_out_before_the_first_map() {
    for first in ["MULTI", "WATCH k", "SELECT 1", "AUTH user password", "HELLO 3", "GET k"] {
        let mut world = World::resp();
        world.node.latest_view.set(View::of_non_member());
        world.node.users.await_map();
        world.check(&format!("{first}\r\nPING\r\n"), "");
        world.now.instant = world.now.instant.after(Duration::from_secs(10));
        let (rest, disposition) = match first {
            "GET k" => ("+PONG\r\n", Disposition::Open),
            _ => ("", Disposition::Close),
        };
        world.check("", &format!("-CLUSTERDOWN The cluster is down\r\n{rest}"));
        assert_eq!(world.one.0.state.disposition, disposition, "{first}");
    }
}

#[test]
fn info_counts_only_the_databases_of_the_user() {
    let mut world = logged_in("role=admin");
    run(&mut world, "SELECT 1; SET a 1; SELECT 2; SET b 2");
    set_rules(&world, "role=read-only db=2");
    let info = run(&mut world, "INFO keyspace");
    assert!(info.contains("db2:keys=1") && !info.contains("db1"), "{info}");
}
