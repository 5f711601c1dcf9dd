#!/usr/bin/env python3
"""Gives a user random rules, and compares with Valkey what it may do and which messages it gets."""

import argparse
import random
import socket
import sys

from messaging import Connection
from run import Client, Servers

COMMAND_RULES = ["+@all"] * 4 + ["+@all -@pubsub", "+@all -@write", "+@read +@pubsub", "+@all -publish"]
KEY_RULES = ["~*"] * 3 + ["", "~a*", "%R~*", "%W~*", "%R~a* %W~b*", "~a ~b"]
CHANNEL_RULES = ["&*", "", "&a*", "&a &b", "&__key*", "&[ab]"]
# Each X becomes a name.
REQUESTS = (
    "GET X; MGET X X; SET X v; SET X v GET; GETEX X; STRLEN X; EXISTS X; TYPE X; COPY X X; LCS X X; "
    "GETRANGE X 0 1; SUNION X X; HGETALL X; SORT_RO X; XREAD STREAMS X 0; KEYS X; DBSIZE; "
    "PUBLISH X m; SPUBLISH X m; PUBSUB NUMSUB X; PUBSUB CHANNELS X"
)
SUBSCRIPTIONS = ["SUBSCRIBE X X", "SSUBSCRIBE X", "PSUBSCRIBE X*", "PSUBSCRIBE *", "PSUBSCRIBE __key*"]
NAMES = ["a", "ab", "b", "c"]


def selector(prng: random.Random) -> str:
    choices = (prng.choice(it) for it in (COMMAND_RULES, KEY_RULES, CHANNEL_RULES))
    return " ".join(filter(None, choices))


def outcome(reply: tuple[str, object]) -> str:
    """Reduces errors to their kind, because the wording differs."""
    text = str(reply)
    if "NOPERM" in text or "ACL failure" in text:
        return "refused"
    return "error" if "('-'," in text else text


def observe(server: Client, seed: int) -> list[str]:
    """Returns the user's rules, the outcome of each request, and the messages."""
    prng = random.Random(seed)

    def fill(template: str) -> list[str]:
        words = template.split()
        return words[:1] + [it.replace("X", prng.choice(NAMES)) for it in words[1:]]

    rules = selector(prng).split() + [f"({selector(prng)})" for _ in range(prng.choice((0, 0, 1, 2)))]
    admin, user = Connection(server), Connection(server)
    setup = ["ACL", "SETUSER", "u", "reset", "on", ">pw", *rules, "+ping", "+multi", "+exec"]
    events = ["CONFIG", "SET", "notify-keyspace-events", "KE$"]
    assert admin.call(["FLUSHALL"], events, setup, ["MSET", "a", "1", "b", "2"]) == [("+", "OK")] * 4
    user.call(["HELLO", "3", "AUTH", "u", "pw"])
    seen = [" ".join(rules)]
    for words in map(fill, REQUESTS.split("; ")):
        script = ["EVAL", "return redis.call(unpack(ARGV))", "0", *words]
        commands = prng.choice(([words], [["MULTI"], words, ["EXEC"]], [script]))
        seen.append(f"{commands}: {[outcome(it) for it in user.call(*commands)]}")
    for words in map(fill, SUBSCRIPTIONS):
        seen.append(f"{words}: {[outcome(it) for it in user.call(words)]}")
    admin.call(*([verb, name, "m"] for verb in ("PUBLISH", "SPUBLISH", "SET") for name in NAMES))
    seen.append(str(sorted(user.take_pushes())))
    for connection in (user, admin):
        connection.call(["RESET"])
        connection.socket.shutdown(socket.SHUT_RDWR)
    return seen


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--seeds", type=int, default=200, help="number of users")
    parser.add_argument("--first-seed", type=int, default=0)
    args = parser.parse_args()
    failed = 0
    with Servers() as servers:
        reference, (node, _) = servers.valkey("valkey-server"), servers.ringhold(args.ringhold, "n0")
        for seed in range(args.first_seed, args.first_seed + args.seeds):
            expected, actual = observe(reference, seed), observe(node, seed)
            if pair := next((it for it in zip(expected, actual, strict=True) if it[0] != it[1]), None):
                failed += 1
                print(f"seed {seed}, {expected[0]}", *pair, sep="\n  ")
    print(f"differential permissions: {args.seeds - failed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
