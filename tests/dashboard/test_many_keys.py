"""The data tools on three nodes, with as many keys and elements as --keys says."""

import contextlib
import json
import time

from playwright.sync_api import expect

from harness import fact, wait_until

HEAP_BYTES_MAX = 40 * 2**20
BATCH = 100


@contextlib.contextmanager
def timed(label):
    started = time.monotonic()
    yield
    print(f"\n{label}: {time.monotonic() - started:.1f} s", end="")


def fill(node, count):
    """Writes `count` keys, of which a fifth are sessions, and collections of that length."""
    node.load(
        f"SET user:{idx}:name Ada" if idx % 5 else f"SET session:{idx} 1 EX 86400"
        for idx in range(count)
    )
    for command, element in ("RPUSH list", "e{0}"), ("HSET hash", "f{0} {0}"):
        node.load(
            " ".join([command, *(element.format(idx) for idx in range(first, first + BATCH))])
            for first in range(0, count, BATCH)
        )


def heap_bytes(page):
    session = page.context.new_cdp_session(page)
    session.send("HeapProfiler.collectGarbage")
    return session.send("Runtime.getHeapUsage")["usedSize"]


def check_search(ui, count):
    keys = ui.panel("Keys")
    held = []
    ui.page.route("**/commands", lambda route: held.append(route))
    ui.search("*")
    ui.button("Stop").click()
    expect(keys).to_contain_text("paused at 0%")
    ui.page.unroute("**/commands")
    with timed("search"):
        ui.button("Continue").click()
        expect(keys.locator(".sweep")).to_have_text(f"{count + 2:,} keys found")
    expect(keys).to_contain_text("1–50 of 10,000")
    assert heap_bytes(ui.page) < HEAP_BYTES_MAX
    ui.search(f"*:{count - 1}:*")
    expect(keys.locator(".sweep")).to_have_text("1 key found")


def check_collections(ui, count):
    rows = ui.details.locator("tbody tr")
    for key, label, text in ("list", "Start at index", "-1"), ("hash", "Field", f"f{count - 1}"):
        ui.select_key(key)
        expect(fact(ui.details, "Length")).to_contain_text(f"{count:,}")
        first = rows.first.inner_text()
        ui.details.get_by_role("button", name="Next").click()
        expect(ui.details).to_contain_text("Page 2")
        assert rows.first.inner_text() != first
        assert rows.count() < 100
        with timed(f"seek in the {key}"):
            ui.details.get_by_label(label).fill(text)
            ui.page.keyboard.press("Enter")
            expect(rows).to_have_count(1)
        expect(rows).to_contain_text(f"{count - 1}")


def check_memory(ui, node, count):
    with timed("ringhold memory"):
        report = json.loads(node.cli("memory", "--json").stdout)
    groups = {it["prefix"]: (it["keys"], it["expiring_keys"]) for it in report["prefixes"]}
    assert groups == {"": (2, 0), "user:": (count // 5 * 4, 0), "session:": (count // 5,) * 2}
    assert report["largest"][0]["bytes"] == node.command("MEMORY", "USAGE", "hash")

    ui.visit("Memory")
    ui.button("Measure").click()
    expect(ui.page.locator(".sweep")).to_contain_text(f"in {count + 2:,} keys")
    expect(ui.panel("Largest keys").locator("code").first).to_have_text("hash")
    ui.button("user:").click()
    expect(ui.page.locator(".sweep")).to_contain_text(f"in {count // 5 * 4:,} keys")
    expect(ui.panel("By prefix")).to_contain_text("lower bounds")
    assert heap_bytes(ui.page) < HEAP_BYTES_MAX


def check_clients(ui, nodes):
    with contextlib.ExitStack() as stack:
        for idx, node in enumerate(nodes):
            connection = stack.enter_context(node.connect())
            connection.sendall(f"CLIENT SETNAME <b>app{idx}\r\nBLPOP none 0\r\n".encode())
        ui.visit("Clients")
        rows = ui.panel("Clients").locator("tbody tr")
        expect(rows.filter(has_text="blocked")).to_have_count(3)
        ui.page.get_by_label("Filter clients").fill("app2")
        expect(rows.locator(".node")).to_have_text(["c"])
        expect(rows.locator("b")).to_have_text(["<b>app2"])
        assert "1 of 3 clients" in nodes[1].cli("clients", "--limit", "1").stdout


def check_deletion(ui, node, count):
    """Both searches find more keys than they list. The node itself can delete only by prefix."""
    node.load(f"SET tmp:{idx}:x 1" for idx in range(10_001))
    ui.visit("Keys")
    for pattern, matches, operations in ("tmp:*:x", 10_001, 0), ("user:*", count // 5 * 4, 1):
        ui.search(pattern)
        expect(ui.panel("Keys").locator(".callout")).to_have_count(0)
        expect(ui.panel("Keys").locator(".sweep")).to_have_text(f"{matches:,} keys found")
        ui.button("Delete all found").click()
        with timed(f"deletion of {pattern}"):
            ui.confirm("Delete")
            report = ui.panel("Keys").locator(".callout")
            expect(report).to_have_text(f"{pattern} in default: {matches:,} keys deleted")
        assert len(node.api("GET", "cluster/operations")["operations"]) == operations
    assert node.command("DBSIZE") == count // 5 + 2


def test_data_tools_cover_all_nodes(ui, start, pytestconfig):
    count = pytestconfig.getoption("keys")
    assert count >= 15_000 and count % BATCH == 0, "--keys must be a multiple of 100 from 15000"
    memory = ["--memory", f"{64 + count // 2000}MiB"]
    first = start("a", *memory)
    nodes = [first, *(start(name, *memory, *first.join_flags()) for name in "bc")]
    wait_until("the cluster has settled", lambda: first.is_settled(3))
    fill(first, count)
    ui.open(first, "keys")
    check_search(ui, count)
    check_collections(ui, count)
    check_memory(ui, nodes[1], count)
    check_clients(ui, nodes)
    check_deletion(ui, first, count)

    # The measurement waits for a failover instead of leaving out the slots of the dead node.
    ui.page.goto("about:blank")
    nodes[2].kill()
    wait_until("memory is reported", lambda: first.request("GET", "/v1/ns/default/memory")[0] == 200)
    assert json.loads(first.cli("memory", "--json").stdout)["total"]["keys"] == count // 5 + 2
