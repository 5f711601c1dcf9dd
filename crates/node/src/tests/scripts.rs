//! Lua scripts on a standalone node: replies, the sandbox, and the limits.

use std::cell::Cell;
use std::sync::Arc;

use ringhold_cluster::map::layout::CrossSlotRule;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_script::{Digest, Hooks, Host, Invocation, Limits, Script, Scripts};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Duration;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::COMMANDS;

use super::World;
use crate::encoding::encode_args;
use crate::layout::{NamespaceRules, Rules};

/// Limits that are reached quickly.
const SMALL: Limits = Limits { work_max: 2_000_000, heap_len_max: 32 << 20 };
const UNTIMED: Limits = Limits { work_max: u64::MAX / 2, heap_len_max: 12 << 20 };

impl World {
    /// Sends `bytes` and returns the reply, with spaces for line breaks and escapes for binary.
    fn exchange(&mut self, bytes: &[u8]) -> String {
        self.run_batch(bytes);
        let show = |&byte: &u8| match byte {
            b' '..=b'~' => char::from(byte).to_string(),
            _ => format!("\\x{byte:02x}"),
        };
        let text: String = self.batch.output().bytes.iter().map(show).collect();
        text.replace("\\x0d\\x0a", " ").trim_end().into()
    }

    fn eval(&mut self, code: &str) -> String {
        self.exchange(&encode_args(&[b"EVAL", code.as_bytes(), b"1", b"k", b"a"]))
    }

    #[track_caller]
    fn check_eval(&mut self, code: &str, part: &str) {
        let reply = self.eval(code);
        assert!(reply.contains(part), "{code}: {reply}");
    }
}

/// The order of `pairs` depends on the keys only through their hashes.
#[test]
fn every_byte_of_a_long_string_affects_its_hash() {
    let code = "local function order(at, first)
            local keys, found = {}, {}
            for n = 1, 16 do keys[('w'):rep(at) .. string.char(first + n) .. ('w'):rep(99 - at)] = n end
            for _, n in pairs(keys) do found[#found + 1] = n end
            return table.concat(found, ' ')
        end
        local ignored = 0
        for at = 0, 99 do if order(at, 0) == order(at, 37) then ignored = ignored + 1 end end
        return ignored";
    assert_eq!(World::resp().eval(code), ":0");
}

#[test]
fn lowest_integer_index_is_outside_the_array_part() {
    let code =
        "local t = {1, 2, 3} local old = t[-2^31] t[-2^31] = 7 return {old == nil, t[-2^31], #t}";
    assert_eq!(World::resp().eval(code), "*3 :1 :7 :3");
}

struct NoCommands;

impl Host for NoCommands {
    fn is_permitted(&self, _: ringhold_wire::resp::table::CommandId, _: Args<'_>) -> bool {
        false
    }

    fn call(&mut self, _: Args<'_>, _: Protocol, _: &mut Output) -> Result<u64, Failure> {
        panic!("the script called a command")
    }
}

/// Runs `code` on an engine, and returns its reply or error and its work.
fn run(scripts: &Scripts, code: &str, limits: Limits) -> (String, u64) {
    let (args, mut out, mut work) = (Args { input: &[], ranges: &[] }, Vec::new(), 0);
    let invocation = Invocation {
        function_position: None,
        tenant: ringhold_script::Tenant::default(),
        args,
        key_count: 0,
        protocol: Protocol::Two,
        reply_len_max: 64 << 20,
        seed: 1,
        limits,
    };
    let result = scripts.with_engine(|engine| {
        let idx = engine.compile(&Arc::new(Script::new(code.as_bytes())?), limits)?;
        let result = engine.run(idx, &invocation, &mut NoCommands, &mut out);
        work = engine.work();
        result
    });
    (result.map_or_else(|it| it.text.into(), |()| String::from_utf8_lossy(&out).into()), work)
}

#[track_caller]
fn check_stopped(scripts: &Scripts, limits: Limits, cause: &str, codes: &[&str]) {
    for code in codes {
        let (reply, _) = run(scripts, code, limits);
        assert!(reply.contains(cause), "{code:.200}: {reply:.200}");
        assert_eq!(run(scripts, "return 1", limits).0, ":1\r\n", "after {code:.200}");
    }
}

#[test]
fn replies_match_valkey() {
    let (mut world, mut last, mut wrong) = (World::resp(), ("", String::new()), Vec::new());
    for line in include_str!("scripts/replies.txt").lines() {
        if let Some(expected) = line.strip_prefix("  ") {
            wrong.extend((last.1 != expected).then(|| format!("{}\n  {}\n{line}", last.0, last.1)));
        } else if let Some(command) = line.strip_prefix("> ") {
            last = (line, world.exchange(format!("{command}\r\n").as_bytes()));
        } else if !line.is_empty() && !line.starts_with('#') {
            last = (line, world.eval(line));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn time_limit_stops_every_kind_of_loop() {
    let tree = "local t = {} for i = 1, 15 do t = {t, t, t, t, t} end return";
    let codes = [
        "while true do end",
        "local function f() return f() end f()",
        "while true do pcall(function() while true do end end) end",
        "pcall(function() while true do end end) redis.call('ping')",
        "return pcall(string.rep, 'x', 1e7)",
        "local function f() while true do end end xpcall(f, f)",
        "table.sort({1, 2}, function() while true do end end)",
        "string.gsub('a', 'a', function() while true do end end)",
        "loadstring('while true do end')()",
        "while true do collectgarbage() end",
        "('a'):rep(200):find(('a*'):rep(20) .. 'b')",
        "('a'):rep(200):match('.-.-.-.-.-b')",
        "('('):rep(1e5):gsub('%b()', '')",
        "('a'):rep(60):gmatch(('a?'):rep(60) .. 'b')()",
        "table.insert({}, -1e9, 1)",
        "table.insert({}, -1e4, 1)",
        "local s = ('0'):rep(5e5) math.max(s, s, s, s, s)",
        "cjson.encode_sparse_array(false, 0) cjson.encode{[2^40] = 1}",
        &format!("{tree} t"),
        &format!("{tree} cjson.encode(t)"),
        &format!("{tree} cmsgpack.pack(t)"),
        &format!("local a {}", "a = a ".repeat(20_000)),
    ];
    check_stopped(&Scripts::default(), SMALL, "exceeded its time limit", &codes);
}

#[test]
fn cpu_time_stops_instructions_that_cost_more_than_their_charge() {
    thread_local!(static READINGS: Cell<u64> = const { Cell::new(0) });
    let cpu_time = || Duration::from_millis(READINGS.replace(READINGS.get() + 1));
    let code = "local s = ('x'):rep(5e6) for i = 1, 200 do local _ = s < s end";
    let limits = Limits { work_max: 20_000_000, ..SMALL };
    check_stopped(&with_clock(cpu_time), limits, "time limit", &[code]);
}

#[test]
fn estimated_work_does_not_stop_a_script_that_has_time_left() {
    let mut world = World::resp();
    world.node.scripts = with_clock(|| Duration::ZERO);
    world.node.scripts.set_timeout(Duration::from_millis(1));
    let code =
        "for n = 1, 50000 do redis.call('zadd', 'k', n, n) end return redis.call('zcard', 'k')";
    assert_eq!(world.eval(code), ":50000");
}

#[test]
fn script_kill_rolls_back_a_long_script_and_spares_a_short_one() {
    thread_local! {
        static READINGS: Cell<u64> = const { Cell::new(0) };
        static OTHER_CLIENT: std::cell::RefCell<World> = World::resp().into();
    }
    let mut world = World::resp();
    world.node.scripts = with_clock(|| {
        OTHER_CLIENT.with_borrow_mut(|other| other.exchange(b"SCRIPT KILL\r\n"));
        Duration::from_millis(READINGS.replace(READINGS.get() + 1))
    });
    let switch = Arc::clone(&world.node.scripts.kill_switch);
    OTHER_CLIENT.with_borrow_mut(|other| other.node.scripts.kill_switch = switch);
    world.check_eval("redis.call('incr', 'k') while true do end", "killed by user");
    assert!(world.exchange(b"SCRIPT KILL\r\n").starts_with("-NOTBUSY"));
    assert_eq!(world.eval("for n = 1, 1000 do end return redis.call('incr', 'k')"), ":1");
}

fn with_clock(cpu_time: fn() -> Duration) -> Scripts {
    Scripts::new(Hooks { cpu_time: Some(cpu_time), ..Hooks::default() }, Duration::from_secs(10))
}

#[test]
fn heap_limit_stops_growth_but_not_garbage() {
    let codes = [
        "local s = 'x' while true do s = s .. s end",
        "local t while true do t = {t, 1, 2, 3, 4, 5, 6, 7} end",
        "pcall(string.rep, 'x', 2^60) return 1",
        "('x'):rep(1e3):gsub('.', ('y'):rep(1e6))",
        "local s = ('x'):rep(1e6) \
         redis.call(s, s, s, s, s, s, s, s, s, s, s, s, s)",
        "cjson.decode('[' .. ('[],'):rep(1e6) .. '1]')",
    ];
    let scripts = Scripts::default();
    check_stopped(&scripts, UNTIMED, "exceeded its memory limit", &codes);
    let garbage = "local s = ('x'):rep(1e6) for i = 1, 50 do local _ = s .. i end return 1";
    assert_eq!(run(&scripts, garbage, UNTIMED).0, ":1\r\n");
}

#[test]
fn second_stack_overflow_in_a_full_heap_is_an_error() {
    // The first overflow leaves the call stack oversized, so Lua reports the second one as an error
    // in error handling.
    let code = "local function endless() endless() end \
        local function at(n, f) if n == 0 then f() else at(n - 1, f) end end \
        local function wide(n) local a, b, c, d, e, f if n > 0 then wide(n - 1) end end \
        local function none() end \
        at(15000, function() pcall(endless) at(4992, function() pcall(none) end) end) \
        wide(30000) for i = 1, 12 do collectgarbage() end \
        local filler = string.rep('x', 32 * 2^20 - collectgarbage('count') * 1024) \
        endless()";
    let mut world = World::resp();
    world.node.budget.set_limit(128 << 20).expect("the limit is valid");
    world.check_eval(code, "-ERR");
    world.check_eval("return 1", ":1");
}

#[test]
fn recursion_ends_in_an_error() {
    let mut world = World::resp();
    for (code, part) in [
        ("local function f() ('a'):gsub('a', f) end f()", "nested more than 16"),
        (
            "local t = {} t.t = t local function f(n) \
             if n == 0 then cjson.encode(t) elseif n > 16 then assert(pcall(f, n - 1)) end \
             ('a'):gsub('a', function() f(n - 1) end) end f(190)",
            "nesting (501)",
        ),
        ("return ('a'):rep(300):find(('a?'):rep(300))", "pattern too complex"),
        ("return select(2, loadstring(('('):rep(1000)))", "syntax levels"),
        ("local t = {} t[1] = t return t", "nested more than 30"),
        ("cmsgpack.unpack(('\\145'):rep(1e4))", "nested more than 500"),
        ("cmsgpack.unpack(('\\1'):rep(1e4))", "stack overflow"),
        ("cmsgpack.unpack('\\129\\192\\1')", "table index is nil"),
        ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "nesting (501)"),
        ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e4))", "structures (501)"),
    ] {
        world.check_eval(code, part);
    }
}

#[test]
fn sandbox_has_no_way_out() {
    let mut world = World::resp();
    let names = "coroutine debug dofile getfenv io load loadfile module newproxy package print \
                 require setfenv";
    for name in names.split(' ') {
        world.check_eval(&format!("return loadstring('return {name}')()"), "nonexistent global");
    }
    assert_eq!(world.eval("return type(string.dump or ('').dump or os.getenv)"), "$3 nil");
    world.check_eval("\x1bLuaQ", "precompiled code");
    world.check_eval("return select(2, loadstring('\\27LuaQ'))", "precompiled code");
    world.check_eval("redis.call('flushall')", "Unknown command");
    world.check_eval("redis.call('cluster', 'key-export', 'k')", "not allowed");
    // The chunk name must survive a compilation that allocates enough to finish a collection.
    let code = "local name = ('n'):rep(200) \
                return select(2, loadstring(('do local function f() end end '):rep(5e3) .. '+', name))";
    world.check_eval(code, "[string \"nnnnnnnnnnnnnnnn");
}

#[test]
fn script_leaves_no_state_behind() {
    let mut world = World::resp();
    let tables = "_G bit cjson cjson.new() cmsgpack math os redis string struct table \
                  getmetatable('') getmetatable('').__index";
    for table in tables.split(' ') {
        for write in ["t.x = 1", "rawset(t, 'x', 1)", "table.insert(t, 1)", "setmetatable(t, nil)"]
        {
            world.check_eval(&format!("local t = {table} {write}"), "readonly table");
        }
        assert_eq!(world.eval(&format!("return getmetatable({table})")), "$-1");
    }
    world.eval("KEYS.x = 1 redis.setresp(3) cjson.encode_number_precision(1) redis.call('select', 2) error()");
    let code = "return {type(KEYS.x), type(redis.call('get', 'k')), cjson.encode(12)}";
    assert_eq!(world.eval(code), "*3 $3 nil $7 boolean $2 12");
    world.check("GET k\r\n", "$-1\r\n");
}

#[test]
fn library_functions_survive_any_arguments() {
    let code = "
        local values = {0, -1, 3, 0/0, 2^31, -2^63, '', 'a%', '(i0c0', '\\220\\0', {1}, type}
        for library, names in pairs{
            [_G] = 'unpack loadstring rawset tostring', [math] = 'random randomseed',
            [string] = 'find match gsub sub byte', [table] = 'insert remove concat',
            [cjson] = 'encode_sparse_array', [cmsgpack] = 'pack unpack_limit',
            [struct] = 'pack unpack size', [bit] = 'tohex rol', [redis] = 'log',
        } do
            for name in names:gmatch('%S+') do
                pcall(library[name])
                for a = 1, 13 do for b = 1, 13 do for c = 1, 13 do
                    values[11] = {1}
                    pcall(library[name], values[a], values[b], values[c])
                end end end
            end
        end
        return #(''):rep(2^40)";
    assert_eq!(run(&Scripts::default(), code, UNTIMED).0, ":0\r\n");
}

#[test]
fn same_history_gives_same_reply_and_work() {
    let code = "local t = {} for i = 1, 5000 do t[i % 7 + 1] = i .. math.random() end \
                return {t, tostring(t), tostring(type), tostring(os.clock())}";
    let [one, other] = [Scripts::default(), Scripts::default()];
    let first = run(&one, code, UNTIMED);
    assert_eq!(first, run(&other, code, UNTIMED));
    assert_ne!(first.0[..40], run(&one, code, UNTIMED).0[..40], "each run has a new seed");
}

#[test]
#[should_panic = "the script called a command"]
fn panic_in_a_command_is_not_caught_by_the_script() {
    run(&Scripts::default(), "pcall(redis.call, 'ping')", SMALL);
}

#[test]
fn lone_node_allows_undeclared_keys_and_notes_them() {
    let mut world = World::resp();
    let rules = NamespaceRules { cross_slot: CrossSlotRule::Split, ..NamespaceRules::default() };
    let namespaces = [(NamespaceId::DEFAULT, rules)].into();
    world.node.namespaces.set_rules(Rules { namespaces, ..Rules::default() });
    world.check_eval("return redis.call('set', '{k}2', 1)", "+OK");
    assert!(!world.node.layouts().needs_isolation(NamespaceId::DEFAULT));
    let code = "for i = 1, 50 do redis.call('incr', i) end return #redis.call('keys', '*')";
    assert_eq!(world.eval(code), ":51");
    assert!(world.node.layouts().needs_isolation(NamespaceId::DEFAULT));
    let transaction = format!("MULTI\r\nEVAL \"{code}\" 0\r\nGET 7\r\nEXEC\r\n");
    assert_eq!(world.exchange(transaction.as_bytes()), "+OK +QUEUED +QUEUED *2 :51 $1 2");
}

#[test]
fn script_locks_only_the_shard_that_it_needs() {
    let mut world = World::resp().with_single_db1();
    // A conflicting lock on this shard would panic.
    Box::leak(Box::new(world.shards.read(6)));
    world.check_eval("return redis.call('mset', 'a', 1, 'b', 2)", "+OK");
    world.check_eval("return redis.call('set', KEYS[1], 1)", "+OK");
    let transaction = b"MULTI\r\nINCR a\r\nEVAL \"return redis.call('incr', 'b')\" 0\r\nEXEC\r\n";
    assert_eq!(world.exchange(transaction), "+OK +QUEUED +QUEUED *2 :2 :3");
    world.check("SELECT 1\r\n", "+OK\r\n");
    let code = "redis.call('mset', 'a', 1, 'b', 2) redis.call('info') \
                return {#redis.call('keys', '*'), #redis.call('scan', 0)[2]}";
    world.check(&format!("EVAL \"{code}\" 0\r\n"), "*2\r\n:2\r\n:2\r\n");
    world.check_eval("redis.call('select', 0) redis.call('dbsize')", "-CROSSSLOT");
}

#[test]
fn no_command_reaches_a_shard_that_is_not_locked() {
    let mut world = World::resp().with_single_db1();
    let tails = [
        "",
        ", KEYS[1]",
        ", KEYS[1], 'x'",
        ", KEYS[1], 2",
        ", 2, KEYS[1], 'x'",
        ", KEYS[1], 'by', 'x*', 'get', 'y*'",
        ", KEYS[1], 'store', 'x'",
    ];
    for database in 0..2 {
        world.check(&format!("SELECT {database}\r\n"), "+OK\r\n");
        for (command, tail) in COMMANDS.iter().flat_map(|it| tails.map(|tail| (it.name, tail))) {
            world.exchange(b"DEL k\r\nSADD k 1 2 3\r\n");
            let reply = world.eval(&format!("redis.call('{command}'{tail})"));
            assert!(database == 1 || !reply.contains("CROSSSLOT"), "{command}{tail}: {reply}");
        }
    }
}

#[test]
fn commands_of_a_transaction_share_the_time_limit() {
    let mut world = World::resp();
    world.node.scripts.set_timeout(Duration::from_millis(10));
    for command in ["EVAL \"for n = 1, 1e5 do end\" 1 k\r\n", "KEYS x\r\n"] {
        let mut run = |count| {
            world.exchange(
                format!("MULTI\r\nINCR k\r\n{}EXEC\r\n", command.repeat(count)).as_bytes(),
            )
        };
        assert!(!run(5).contains("EXECABORT"));
        assert!(run(50).contains("because of: the request exceeded its time limit"));
    }
    world.check("GET k\r\n", "$1\r\n2\r\n");
}

#[test]
fn large_values_pass_through_a_script() {
    let code = "local s = ('xy'):rep(1e5) redis.call('set', 'k', s) \
                return redis.call('mget', 'k', 'k')[2] == s";
    assert_eq!(World::resp().eval(code), ":1");
}

#[test]
fn full_memory_refuses_a_script_whole() {
    let mut world = World::resp();
    world.check("CONFIG SET maxmemory-policy noeviction\r\n", "+OK\r\n");
    let code = "local n = redis.call('incr', 'k') redis.call('set', n, ('x'):rep(5e5)) return n";
    let count = (0..200).take_while(|_| world.eval(code).starts_with(':')).count();
    world.check_eval(code, "-OOM");
    assert_eq!(world.eval("return redis.call('get', 'k') + 0"), format!(":{count}"));
    world.check_eval("#!lua flags=allow-oom\nreturn redis.call('set', 'k', 1)", "+OK");
}

#[test]
fn error_of_a_script_never_repeats_it() {
    let mut world = World::resp();
    for (text, code) in [(ringhold_script::NO_SCRIPT, "ERR "), (&Failure::UNFINISHED.text, "")] {
        assert_eq!(world.eval(&format!("return {{err = '{text}'}}")), format!("-{code}{text}"));
    }
}

#[test]
fn generated_scripts_do_not_displace_loaded_ones() {
    let cache = Scripts::default().cache;
    let script = |code: &str| Arc::new(Script::new(code.as_bytes()).unwrap());
    cache.add_evaluated(&script("return"));
    cache.add_loaded(&script("return"));
    (0..10_000).for_each(|number| cache.add_evaluated(&script(&format!("return {number}"))));
    let has = |code: &str| cache.has(Digest::of(code.as_bytes()));
    assert_eq!(["return", "return 0", "return 9999"].map(has), [true, false, true]);
}

#[test]
fn distinct_scripts_do_not_accumulate() {
    let world = &mut World::resp();
    let run = || {
        (0..3000).for_each(|it| assert_eq!(world.eval(&format!("return {it}")), format!(":{it}")));
    };
    let peak = allocation_counter::measure(run).bytes_max;
    assert!(peak < 3 << 19, "{peak}");
    assert_eq!(world.node.scripts.cache.usage().0, 500);
}
