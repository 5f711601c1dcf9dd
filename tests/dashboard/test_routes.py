"""The routes and commands behind the data tools, without a browser."""

import json
import re

from harness import binary


def measure(node, *flags):
    result = node.cli("memory", "--json", *flags)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def test_memory_adds_up_to_memory_usage(start):
    node = start("a")
    keys = {"u:1:a": 10, "u:1:b": 20, "u:2": 30, "plain": 100_000}
    for key, length in keys.items():
        node.command("SET", key, "x" * length)
    node.command("HSET", binary(b"\xff:\x1b"), "f", "v")
    node.command("EXPIRE", "u:2", 100)
    usage = {key: node.command("MEMORY", "USAGE", key) for key in keys}

    report = measure(node)
    assert report["types"]["string"] == {
        "keys": 4,
        "bytes": sum(usage.values()),
        "expiring_keys": 1,
    }
    assert [it["prefix"] for it in report["prefixes"]] == ["", "u:", binary(b"\xff:")]
    largest = {"key": "plain", "type": "string", "bytes": usage["plain"], "ttl_ms": None}
    assert report["largest"][0] == largest
    groups = measure(node, "--prefix", "u:")["prefixes"]
    assert {it["prefix"]: it["keys"] for it in groups} == {"u:1:": 2, "u:": 1}
    assert measure(node, "--delimiter", "ai")["prefixes"][0]["prefix"] == "plai"
    text = node.cli("memory").stdout
    assert "in 5 keys" in text
    assert "base64:/zob" in text


def test_memory_stays_bounded_with_a_prefix_for_each_key_in_one_slot(start):
    node = start("a")
    node.api("PUT", "ns/default", {"layout": "single"})
    node.load(f"SET {idx}:x 1" for idx in range(10_000))
    page = node.api("GET", "ns/default/memory")
    assert 0.3 < page["progress"] < 0.5
    assert (len(page["prefixes"]), len(page["largest"])) == (1000, 50)
    assert page["prefixes_truncated"]
    assert measure(node)["total"]["keys"] == 10_000
    assert 5000 <= measure(node, "--sample", "50")["total"]["keys"] < 10_000
    assert "lower bounds" in node.cli("memory").stdout


def test_bad_parameters_are_named_and_responses_match_their_schemas(start):
    node = start("a")
    for path, word in {
        "ns/default/memory?delimiter=": "delimiter",
        "ns/default/memory?cursor=-1": "cursor",
        f"ns/default/memory?cursor={2**40}": "cursor",
        f"ns/default/memory?prefix={'x' * 1025}": "prefix",
        "clients?limit=0": "limit",
        "clients?sort=name": "sort",
        f"clients?filter={'x' * 257}": "filter",
    }.items():
        status, body = node.request("GET", f"/v1/{path}")
        assert (status, word in json.loads(body)["detail"]) == (400, True), path
    assert node.request("POST", "/v1/commands?truncate=-1", '{"command":["PING"]}')[0] == 400
    assert "namespace not found" in node.cli("memory", "-n", "missing").stderr

    document = node.request("GET", "/openapi.json")[1].decode()
    schemas = json.loads(document)["components"]["schemas"]
    references = set(re.findall(r'"\$ref":"([^"]*)"', document))
    assert references <= {f"#/components/schemas/{name}" for name in schemas}
    truncated = node.api("POST", "commands?truncate=2", {"command": ["ECHO", "a€"]})["result"]
    assert truncated == {"head": binary(b"a\xe2"), "length": 4}
    for name, body in {
        "MemoryPage": node.api("GET", "ns/default/memory"),
        "Clients": node.api("GET", "clients"),
        "Permissions": node.api("GET", "permissions"),
        "TruncatedString": truncated,
    }.items():
        assert set(schemas[name]["required"]) == body.keys(), name
