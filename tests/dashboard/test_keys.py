"""Searching for keys, viewing their values and changing them."""

import gzip
import random
import zlib

import pytest
from playwright.sync_api import expect

from harness import MARKUP, binary, fact

ALL_BYTES = bytes(range(256))


@pytest.fixture
def node(start):
    return start("a", "--memcached", "127.0.0.1:0")


def rows(ui):
    return ui.details.locator("tbody tr")


def test_every_type_is_found_and_shown_as_text(ui, node):
    document = '{"id":12345678901234567890,"tags":[],"x":"' + MARKUP + '"}'
    name = binary(b"k:\xff\x00")
    cases = [
        (["HSET", "k:a/b?c#%", MARKUP, "Zoë"], "k:a/b?c#%", "hash", f"{MARKUP}Zoë"),
        (["SADD", "k:set", "red"], "k:set", "set", "red"),
        (["ZADD", "k:zset", 42, "ada"], "k:zset", "zset", "ada42"),
        (["SET", name, name], r"k:\xff\x00", "string", r"k:\xff\x00"),
        (["RPUSH", "k:list", "first"], "k:list", "list", "0first"),
        (["XADD", "k:stream", "7-1", "a", MARKUP], "k:stream", "stream", f"7-1a{MARKUP}"),
        (["SET", "k:json", document], "k:json", "string", '"id": 12345678901234567890, "tags": []'),
        (["SET", "k:hex", binary(b"\x00\x01\xfe")], "k:hex", "string", "00000000 00 01 fe"),
        (["SET", f"k:{MARKUP}", MARKUP, "EX", 864000], f"k:{MARKUP}", "string", "10 d"),
    ]
    for command, *_ in cases:
        node.command(*command)
    node.load(f"SET other:{idx} 1" for idx in range(150))
    ui.open(node, "keys")
    keys = ui.panel("Keys")
    expect(keys).to_contain_text("159 keys found")
    ui.search("k:")
    expect(keys.locator("tbody .badge")).to_have_count(len(cases))
    for _, label, kind, preview in cases:
        ui.button(label).click()
        expect(ui.details.locator(".key-name")).to_have_text(label)
        expect(ui.details).to_contain_text(preview)
        expect(fact(ui.details, "Type")).to_have_text(kind)
        expect(fact(ui.details, "Primary")).to_have_text("a")
    expect(ui.page.locator("main img")).to_have_count(0)

    for pattern, count in ("other:1?", 10), (r"k:\xff", 1), (r"k:a/b\?", 1), ("*set", 2):
        ui.search(pattern)
        expect(keys.locator("tbody tr")).to_have_count(count)
    keys.get_by_label("Type").select_option("zset")
    expect(keys.locator("tbody code")).to_have_text(["k:zset"])

    node.command("DEL", "k:hex")
    for key, reason in ("k:hex", "deleted"), ("never", "not seen"):
        ui.select_key(key)
        expect(ui.details.locator(".callout .badge")).to_have_text(reason)


def test_string_edit_keeps_bytes_and_metadata_and_detects_a_conflict(ui, node):
    value = ALL_BYTES + b"\\x41\r\n\xef\xbb\xbf"
    node.request("PUT", "/v1/keys/typed?ttl=1h", value, {"content-type": "image/png"})
    memcached = node.connect("memcached")
    replies = memcached.makefile("rb")
    memcached.sendall(b"set flagged 77 0 3\r\nold\r\n")
    assert replies.readline() == b"STORED\r\n"
    ui.open(node, "keys")

    ui.select_key("typed")
    ui.button("Edit").click()
    text = ui.dialog.get_by_label("Value", exact=True).input_value()
    ui.fill(Value=text + "\\q")
    ui.refused("Save", "Write a byte as")
    ui.fill(Value=text + "é\\x00")
    ui.confirm("Save")
    assert node.request("GET", "/v1/keys/typed")[1] == value + "é\0".encode()
    batch = node.api("POST", "batch", {"operations": [{"op": "get", "key": "typed"}]})
    assert batch["results"][0]["content_type"] == "image/png"
    assert node.command("TTL", "typed") > 3000

    ui.select_key("flagged")
    expect(ui.details.locator("pre")).to_have_text("old")
    ui.button("Edit").click()
    node.command("APPEND", "flagged", "er")
    ui.expected_errors.append("status of 412")
    ui.fill(Value="mine")
    ui.refused("Save", "Another client has changed")
    assert node.command("GET", "flagged") == "older"
    ui.button("Close").click()
    expect(ui.details.locator("pre")).to_have_text("older")
    ui.button("Edit").click()
    ui.fill(Value="mine")
    ui.confirm("Save")
    memcached.sendall(b"get flagged\r\n")
    assert replies.readline() == b"VALUE flagged 77 4\r\n"


def test_large_values_are_loaded_in_parts_and_not_edited(ui, node):
    node.command("SET", "long", "a" * 32768 + "b" * 3_000_000)
    node.command("HSET", "wide", "huge", "h" * 3_000_000, "medium", "m" * 20_000)
    lengths = []
    ui.page.on("response", lambda it: lengths.append(int(it.headers.get("content-length", 0))))
    ui.open(node, "keys")
    ui.select_key("long")
    ui.details.get_by_role("button", name="Next").click()
    expect(ui.details).to_contain_text("Bytes 32,769–65,536 of 3,032,768")
    assert ui.details.locator("pre").inner_text() == "b" * 32768
    expect(ui.button("Edit")).to_have_count(0)

    ui.select_key("wide")
    field = ui.details.get_by_label("Field prefix")
    field.fill("huge")
    field.press("Enter")
    ui.details.get_by_title("Show 2.86 MiB").click()
    expect(ui.dialog).to_contain_text("The first 256 KiB of 2.86 MiB")
    ui.button("Close").click()
    expect(ui.button("Edit huge")).to_have_count(0)
    field.fill("medium")
    field.press("Enter")
    ui.button("Edit medium").click()
    ui.confirm("Save")
    assert node.command("HSTRLEN", "wide", "medium") == 20_000
    assert max(lengths) < 300_000


def test_element_edits_keep_ttls_and_detect_conflicts(ui, node):
    node.command("HSETEX", "h", "EX", 3600, "FIELDS", 1, "f", "old")
    node.load(["RPUSH l a b a", "SADD s only"])
    node.load(["ZADD z 0.1 m", *(f"EXPIRE {key} 7200" for key in "hlsz")])
    ui.open(node, "keys")
    write_field = ["HSETEX", "h", "KEEPTTL", "FIELDS", 1, "f", "theirs"]
    cases = [
        ("h", "f", {"Value": "new"}, write_field, ["HGET", "h", "f"], "new"),
        ("l", "1", {"Element": "new"}, ["LPUSH", "l", "x"], ["LINDEX", "l", 1], "new"),
        ("z", "m", {"Score": "2.5"}, ["ZADD", "z", 0.3, "m"], ["ZSCORE", "z", "m"], "2.5"),
    ]
    for key, name, fields, concurrent, read, expected in cases:
        ui.select_key(key)
        ui.button(f"Edit {name}").click()
        ui.fill(**fields)
        node.command(*concurrent)
        theirs = node.command(*read)
        ui.refused("Save", "Another client has changed")
        assert node.command(*read) == theirs
        ui.button("Close").click()
        expect(rows(ui).filter(has=ui.button(f"Edit {name}"))).to_contain_text(theirs)
        ui.button(f"Edit {name}").click()
        ui.fill(**fields)
        ui.confirm("Save")
        assert node.command(*read) == expected
    assert node.command("HTTL", "h", "FIELDS", 1, "f")[0] > 3000

    node.command("LSET", "l", 1, "a")
    ui.select_key("l")
    ui.button("Delete 3").click()
    ui.confirm("Delete")
    assert node.command("LRANGE", "l", 0, -1) == ["x", "a", "b"]

    ui.select_key("s")
    ui.button("Edit only").click()
    ui.fill(Member="renamed")
    ui.confirm("Save")
    assert node.command("SMEMBERS", "s") == ["renamed"]
    assert all(node.command("TTL", key) > 7000 for key in "hlsz")

    # An addition must not bring back a key that has expired, which would then have no TTL.
    node.command("XADD", "x", "*", "a", 1)
    for key in "hlszx":
        ui.select_key(key)
        ui.button("Add").click()
        node.command("DEL", key)
        ui.refused("Add", "no longer")
        ui.button("Close").click()
        assert node.command("EXISTS", key) == 0


def test_key_is_created_extended_expired_renamed_and_deleted(ui, node):
    node.command("SET", "taken", 1)
    ui.open(node, "keys")
    ui.button("New key").click()
    ui.dialog.get_by_label("Type").select_option("hash")
    ui.fill(Key="taken", Field="f", Value="v", TTL="soon")
    ui.refused("Create", "Write the TTL as in")
    ui.fill(TTL="1h30m")
    ui.refused("Create", "exists already")
    ui.fill(Key="made")
    ui.confirm("Create")
    expect(ui.panel("Keys")).to_contain_text("2 keys found")
    assert 5000 < node.command("TTL", "made") <= 5400

    ui.button("Add").click()
    ui.fill(Field="f", Value="w")
    ui.refused("Add", "exists already")
    ui.fill(Field="g")
    ui.confirm("Add")
    ui.button("Delete f").click()
    ui.confirm("Delete")
    assert node.command("HGETALL", "made") == ["g", "w"]

    for text, shown in ("", "no expiry"), ("7d", "7 d"):
        ui.button("Set TTL").click()
        ui.fill(TTL=text)
        ui.confirm("Save")
        expect(fact(ui.details, "TTL")).to_have_text(shown)

    ui.button("Rename").click()
    ui.fill(New_name="taken")
    ui.refused("Rename", "exists already")
    ui.fill(New_name="..")
    ui.confirm("Rename")
    expect(ui.details.locator(".key-name")).to_have_text("..")
    ui.details.get_by_role("button", name="Delete", exact=True).click()
    ui.confirm("Delete")
    expect(ui.details).to_contain_text("does not exist")
    assert node.command("KEYS", "*") == ["taken"]


def test_bulk_deletion_removes_only_the_previewed_keys(ui, node):
    for key in "", binary(b"\xff"), "text":
        node.command("SET", key, 1)
    node.command("SADD", "kept", 1)
    ui.open(node, "keys")
    ui.panel("Keys").get_by_label("Type").select_option("string")
    expect(ui.panel("Keys")).to_contain_text("3 keys found")
    ui.button("Delete all found").click()
    expect(ui.dialog).to_contain_text("Delete 3 keys?")
    expect(ui.dialog.locator("pre")).to_have_text(r'"" text \xff')
    node.command("SET", "later", 1)
    ui.confirm("Delete")
    expect(ui.panel("Keys")).to_contain_text("3 keys deleted")
    assert sorted(node.command("KEYS", "*")) == ["kept", "later"]


def test_stream_shows_its_groups_consumers_and_pending_entries(ui, node):
    for idx in range(1, 61):
        node.command("XADD", "jobs", f"{idx}-0", "n", idx)
    node.command("XGROUP", "CREATE", "jobs", MARKUP, 0)
    node.command("XREADGROUP", "GROUP", MARKUP, "w1", "COUNT", 25, "STREAMS", "jobs", ">")
    ui.open(node, "keys")
    ui.select_key("jobs")
    expect(fact(ui.details, "Length")).to_have_text("60 entries")
    expect(rows(ui).first).to_contain_text("60-0")
    ui.button("Next").click()
    expect(rows(ui)).to_have_count(10)
    expect(rows(ui).first).to_contain_text("10-0")

    ui.button("Groups").click()
    expect(rows(ui).first.locator("td")).to_have_text([MARKUP, "1", "25", "35", "25-0", "Delete"])
    expect(ui.panel("Consumers")).to_contain_text("w125")
    ui.button("Next").click()
    expect(ui.panel("Pending entries").locator("tbody tr")).to_have_count(5)
    ui.button("Acknowledge 21-0").click()
    ui.confirm("Acknowledge")
    expect(ui.panel("Consumers")).to_contain_text("w124")
    ui.button("Delete w1").click()
    ui.confirm("Delete")
    expect(ui.details).to_contain_text("No entry is pending")
    ui.button(f"Delete {MARKUP}").click()
    ui.confirm("Delete")
    expect(ui.details).to_contain_text("no consumer groups")


def test_encoded_values_are_decoded_within_a_limit(ui, node):
    markup = bytes([0xD9, len(MARKUP)]) + MARKUP.encode()
    packed = b"\x82\xa1n\x94\xcf" + b"\xff" * 8 + b"\xfe\xc0\xd4\x05x\x07" + markup
    long = b"start " + random.Random(1).randbytes(300_000).hex().encode()
    cases = [
        (gzip.compress(b'{"a":1}'), '{ "a": 1 }'),
        (zlib.compress(packed), f"7: \"{MARKUP[:4]}"),
        (packed, '"n": [ 18446744073709551615, -2, null, { "extension": 5, "data": "x" } ]'),
        (zlib.compress(b"bomb\n" * 20_000_000), "zlib: the first 256"),
        (gzip.compress(long), "start "),
        (b"x^ is only text", "x^ is only text"),
        (b"\xdd\xff\xff\xff\xff\x01", "dd ff ff ff ff 01"),
        (b"\x91" * 100_000, "91 91 91"),
    ]
    for idx, (value, _) in enumerate(cases):
        node.command("SET", f"k:{idx}", binary(value))
    ui.open(node, "keys")
    for idx, (_, shown) in enumerate(cases):
        ui.button(f"k:{idx}").click()
        expect(ui.details).to_contain_text(shown)
        expect(ui.page.locator("main img")).to_have_count(0)
