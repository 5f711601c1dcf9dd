#!/usr/bin/env python3
"""Compares FUNCTION and FCALL with Valkey. In a cluster, each command goes to a random node."""

import argparse
import random
import re
import sys
from typing import Any

from run import Client, Servers

Reply = tuple[str, Any]
Command = list[str]

REGISTER = "redis.register_function"
VALID = f"{REGISTER}('f', function() return 1 end)"
FIRST_LINES = (
    '|x|#!lua|#!lua name=a name=b|#!lua foo=a|#!js name=a|#!LUA NAME=l|#!lua name=|#!lua name=a-b|#!js|'
    '#!lua name="l"|#!lua name="l|#! lua name=l|#!lua name=l\r|#!js name=a-'
)
NAMED = "function_name='f', callback=function() end"
ARGUMENTS = (
    "()|(1, 2, 3)|('f')|(1, function() end)|({}, function() end)|('f', 1)|('', function() end)|"
    "('a-', function() end)|{}|{function_name='f'}|{callback=function() end}|{function_name={}}|"
    "{callback=1}|{description={}}|{flags=1}|{x=1}|{1}|{[true]=1}|{NAMED, flags={'x'}}|"
    "{NAMED, flags={{}}}|{NAMED, FLAGS={'NO-WRITES', x=1}, description=5}"
).replace("NAMED", NAMED)
TOP_LEVEL = (
    "|syntax error|error('x')|x = 1|return math.pi|return KEYS|return redis.call('ping')|redis.x = 1|"
    f"return _G|{VALID} {VALID}|local s = ('x'):rep(redis.LOG_WARNING) {VALID}|while true do end|"
    "server.register_function('f', function() end)"
)
BODIES = [
    "return {keys, args}",
    "return redis.call('incrby', keys[1], args[1])",
    "return redis.pcall('rpush', keys[1], unpack(args))",
    "return redis.call('get', args[1])",
    "redis.setresp(3) return {redis.pcall('hgetall', keys[1])}",
    "for _, key in ipairs(keys) do redis.call('set', key, key .. #args) end return step",
    "return redis.call('set', 'k' .. redis.call('incr', 'n'), cjson.encode(args))",
    "redis.call('set', 'b', 'before') error('failed')",
    "return helper(args[1])",
    "return KEYS",
    "x = 1",
    "return string.rep()",
    "return api.call('ping')",
    "api.register_function('g', function() end)",
    f"{REGISTER}('g', function() end)",
    "return redis.error_reply('MY error')",
]
FLAGS = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"]
MISUSES = (
    "FUNCTION|FUNCTION X|FUNCTION LOAD|FUNCTION LOAD X Y|FUNCTION FLUSH X|FUNCTION FLUSH SYNC X|"
    "FUNCTION LIST X|FUNCTION LIST LIBRARYNAME|FUNCTION LIST WITHCODE WITHCODE|FUNCTION KILL|"
    "FUNCTION RESTORE X|FUNCTION RESTORE X Y|FUNCTION RESTORE X FLUSH Y|FUNCTION DELETE|FCALL none x|"
    "FCALL f x|FCALL f -1|FCALL f 1|FCALL_RO f 0|FCALL F 0"
)
NAMES = ["f", "g", "h", "i", "j", "k"]


def library(prng: random.Random) -> str:
    lines = [f"#!lua name={prng.choice('abcA')}", f"local api, step = redis, {prng.randrange(9)}"]
    lines.append("local function helper(text) return tostring(text):upper() .. step end")
    for name in prng.sample(NAMES, prng.randint(1, 2)):
        callback = f"function(keys, args) {prng.choice(BODIES)} end"
        flags = ", ".join(f"'{it}'" for it in FLAGS if prng.random() < 0.3)
        named = f"{{function_name='{name}', callback={callback}, flags={{{flags}}}, description='d'}}"
        lines.append(REGISTER + prng.choice([f"('{name}', {callback})", named]))
    return "\n".join(lines)


def request(prng: random.Random) -> list[Command]:
    keys = prng.choices(["a", "b", "{t}a", "{t}b"], k=prng.randint(1, 3))
    verb = prng.choice(["FCALL"] * 4 + ["FCALL_RO"])
    call = [verb, prng.choice(NAMES), str(len(keys)), *keys, *prng.choices(["1", "a"], k=2)]
    choices = [
        (12, [call]),
        (3, [["MULTI"], call, ["GET", "b"], call, ["EXEC"]]),
        (3, [["FUNCTION", "LOAD", library(prng)]]),
        (4, [["FUNCTION", "LOAD", "REPLACE", library(prng)]]),
        (1, [call, ["FUNCTION", "DELETE", prng.choice("abc")], call]),
        (2, [["FUNCTION", "LIST", "WITHCODE"], ["FUNCTION", "LIST", "LIBRARYNAME", "[aB]"]]),
        (1, [["FUNCTION", "STATS"], ["EVAL", "return KEYS", "1", "a"], call]),
    ]
    return prng.choices([it for _, it in choices], [weight for weight, _ in choices])[0]


def fixed_requests() -> list[list[Command]]:
    sources = [f"{line}\n{VALID}" for line in FIRST_LINES.split("|")] + ["", "#!lua name=l"]
    bodies = TOP_LEVEL.split("|") + [REGISTER + it for it in ARGUMENTS.split("|")] + [VALID]
    sources += [f"#!lua name=l\n{body}" for body in bodies]
    loads = [[["FUNCTION", "LOAD", "REPLACE", it], ["FUNCTION", "LIST"]] for it in sources]
    return loads + [[it.split()] for it in MISUSES.split("|")]


def normalized(words: Command, reply: Reply) -> Reply:
    """Sorts libraries and functions, which Valkey lists in the order of a hash table."""
    kind, content = reply
    if kind == "-":
        # Valkey names whichever of several clashing functions it meets first.
        return kind, re.sub(r"Function \w already", "Function already", content)
    if words[:2] != ["FUNCTION", "LIST"] or not isinstance(content, list):
        return reply
    items = [normalized(words, it) for it in content]
    return kind, sorted(items, key=str) if all(it[0] in "*%" for it in items) else items


def difference(seed: int, reference: Client, nodes: list[Client]) -> str | None:
    prng = random.Random(seed)
    for client in (reference, *nodes):
        client.pipeline([["FLUSHALL"], ["FUNCTION", "FLUSH"], ["HELLO", str(2 + seed % 2)]])
    for commands in fixed_requests() if seed == 0 else [request(prng) for _ in range(40)]:
        expected, actual = reference.pipeline(commands), prng.choice(nodes).pipeline(commands)
        for words, one, other in zip(commands, expected, actual, strict=True):
            if normalized(words, one) != normalized(words, other):
                return f"{words}\n  valkey   {one}\n  ringhold {other}"
    # Each server restores the other's payload, on top of a library that is not in it.
    payloads = [it.pipeline([["FUNCTION", "DUMP"]])[0][1] for it in (nodes[-1], reference)]
    change = [["FUNCTION", prng.choice(["FLUSH", "STATS"])], ["FUNCTION", "LOAD", library(prng)]]
    policy, listing = prng.choice(["APPEND", "FLUSH", "REPLACE"]), ["FUNCTION", "LIST", "WITHCODE"]
    results = []
    for client, payload in zip((reference, nodes[0]), payloads, strict=True):
        *_, restored, listed = client.pipeline([*change, ["FUNCTION", "RESTORE", payload, policy], listing])
        results.append((restored[0], normalized(listing, listed)))
    return None if results[0] == results[1] else f"RESTORE {policy}\n  {results[0]}\n  {results[1]}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--seeds", type=int, default=6, help="sequences per cluster")
    parser.add_argument("--first-seed", type=int, default=0)
    args = parser.parse_args()
    results = []
    for count in (1, 3):
        with Servers() as servers:
            reference, (first, peer) = servers.valkey("valkey-server"), servers.ringhold(args.ringhold, "n0")
            others = [servers.ringhold(args.ringhold, f"n{it}", "--join", peer) for it in range(1, count)]
            for seed in range(args.first_seed, args.first_seed + args.seeds):
                results.append(difference(seed, reference, [first, *(it[0] for it in others)]))
                if results[-1]:
                    print(f"{count} node(s), seed {seed}: {results[-1]}", flush=True)
    passed = results.count(None)
    print(f"differential functions: {passed} passed, {len(results) - passed} failed")
    return int(passed < len(results))


if __name__ == "__main__":
    sys.exit(main())
