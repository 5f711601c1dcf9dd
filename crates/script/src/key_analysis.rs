//! Proves from its source that a script or a function touches only its declared keys.
//!
//! Such code is routed and pipelined like any other command. The proof needs a literal name for
//! each command, and keys that reach it unchanged.

mod facts;
mod flow;
mod lexer;
mod parser;

use std::collections::BTreeSet;

/// Maximum length of an analyzed script, in bytes. A node that only forwards an `EVAL` analyzes it
/// each time.
const CODE_LEN_MAX: usize = 8 * 1024;

/// Returns true only if `code` cannot touch an undeclared key.
pub(super) fn keeps_to_keys(code: &[u8]) -> bool {
    code.len() <= CODE_LEN_MAX && parser::analyze(code).is_some_and(|it| it.is_script_confined())
}

/// Returns the functions of a library that may touch undeclared keys, or `None` if any may.
pub(super) fn straying_functions(code: &[u8]) -> Option<BTreeSet<Box<[u8]>>> {
    Some(parser::analyze(code)?.straying_functions()?.into_iter().map(Box::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_scripts_keep_to_their_keys() {
        for code in [
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
            "local key = KEYS[1] -- redis\n server.pcall(\"SET\", key, redis.call('time')[1])",
            "for i = 1, #KEYS do redis.call('set', KEYS[i], unpack(ARGV)) end return 'KEYS\\''",
            "local call = redis.call local function get(k) return call('get', k) end return get(KEYS[1])",
            "local a, b = KEYS[1], KEYS[2] --[==[ ]] ]==] return pcall(function() redis.call('del', a, b) end)",
            "for _, k in ipairs(KEYS) do redis.call('incrbyfloat', k, 1e-3) end redis.call('del', unpack(KEYS))",
            "local k = KEYS[1] do local k = {[1] = .5; x = [[']]} end while #k > 0 do redis.call('get', k) end",
        ] {
            assert!(keeps_to_keys(code.as_bytes()), "{code}");
        }
    }

    #[test]
    fn any_way_to_another_key_fails_the_proof() {
        for code in [
            "redis.call('get', KEYS[1] .. 'x')",
            "redis.call('del', KEYS[1], 'x')",
            "redis.call('get' .. 'del', KEYS[1])",
            "redis.call('keys', KEYS[1])",
            "redis.call('select', 1)",
            "redis.call('georadius', KEYS[1], 1, 1, 9, 'km', 'store', 'x')",
            "redis.call 'dbsize'",
            "KEYS[1] = 'x' redis.call('get', KEYS[1])",
            "table.insert(KEYS, 1, 'x') redis.call('get', KEYS[1])",
            "local KEYS = ARGV redis.call('get', KEYS[1])",
            "local key = KEYS[1] key = 'x' redis.call('get', key)",
            "local key = KEYS[1] and 'x' redis.call('get', key)",
            "local key = KEYS[1]:upper() redis.call('get', key)",
            "pcall(function() KEYS[1] = 'x' end) redis.call('get', KEYS[1])",
            "pcall(redis.call, 'get', 'x')",
            "local function get(k) redis.call('get', k) end get(KEYS[1]) get('x')",
            "local function get(k) redis.call('get', k) end pcall(get, 'x')",
            "local function run(f) f('x') end run(function(k) redis.call('get', k) end)",
            "local function set(t) t[1] = 'x' end set(KEYS) redis.call('get', KEYS[1])",
            "local function f(t) end f = table.insert f(KEYS, 'x') redis.call('get', KEYS[2])",
            "local t = KEYS t.a = 'x' redis.call('get', KEYS['a'])",
            "local _, t = ipairs(KEYS) t[1] = 'x' redis.call('get', KEYS[1])",
            "local k = KEYS[1] repeat local k = 'x' until redis.call('get', k)",
            "local k = KEYS[1] for i = 1, 2 do redis.call('get', k) k = 'x' end",
            "local name = 'get' name = 'keys' redis.call(name, KEYS[1])",
            "local arg = KEYS local function f(...) redis.call('get', arg[1]) end f('x')",
            "local self, t = KEYS, {'x'} function t:f() redis.call('get', self[1]) end t:f()",
            "for k in pairs(KEYS) do redis.call('get', k) end",
            &"(".repeat(CODE_LEN_MAX),
            "redis['call']('get', 'x')",
            "--[[ ]] redis.call('get', 'x')",
            "_G['redis'].call('get', 'x')",
        ] {
            assert!(!keeps_to_keys(code.as_bytes()), "{code}");
        }
    }

    #[test]
    fn each_function_of_a_library_is_judged_on_its_own() {
        let code = "local function get(key) return redis.call('get', key) end
            redis.register_function('a', function(keys) return get(keys[1]) end)
            redis.register_function{function_name = 'b', callback = function(k) get(k[2]) end}
            redis.register_function('c', function(_, args) redis.call('del', args[1]) end)";
        assert_eq!(straying_functions(code.as_bytes()), Some([b"c"[..].into()].into()));
        for more in [
            "redis.register_function('d' .. 1, function() redis.call('get', 'x') end)",
            "local f redis.register_function('d', function(k) f = f or function() get(k[1]) end f() end)",
        ] {
            assert_eq!(straying_functions(format!("{code} {more}").as_bytes()), None, "{more}");
        }
    }
}
