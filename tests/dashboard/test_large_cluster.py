"""A synthetic cluster of 64 nodes with a full hour of history, injected into the browser."""

import json
import math

from playwright.sync_api import expect

from harness import MARKUP
from nodes import SLOT_COUNT

NAMES = [*(f"cache-{idx}" for idx in range(63)), MARKUP]
SAMPLE_COUNT = 720
LEVELS = {
    "requests_per_s": 20_000,
    "hit_ratio": 0.8,
    "p50_us": 20,
    "p99_us": 300,
    "memory_used_bytes": 2**30,
    "evictions_per_s": 50,
    "errors_per_s": 2,
    "connections": 100,
    "cpu": 0.5,
}


def large_map(real):
    template = real["nodes"][0] | {"primaries": 256, "copies": 512}
    nodes = [
        template | {"id": idx, "name": name, "zone": f"zone-{idx % 4}", "alive": idx != 42}
        for idx, name in enumerate(NAMES)
    ]
    slots = [
        {
            "first": run * 8,
            "last": run * 8 + 7,
            "primary": run % 64,
            "replicas": [(run + 1 + run // 64 % 3) % 64],
        }
        for run in range(SLOT_COUNT // 8)
    ]
    return real | {"nodes": nodes, "slots": slots, "degraded": 512}


def history(steps):
    def series(phase):
        return {
            field: [round(level * (1 + math.sin(step / 40 + phase) / 5), 2) for step in steps]
            for field, level in LEVELS.items()
        }

    return {
        "step_ms": 5000,
        "time_ms": [1_700_000_000_000 + step * 5000 for step in steps],
        "total": series(0),
        "nodes": [{"name": name} | series(idx) for idx, name in enumerate(NAMES)],
        "unreported": [],
    }


def inject(page, node):
    def serve(pattern, reply):
        body = json.dumps(reply)
        page.route(pattern, lambda route: route.fulfill(body=body))

    figures = LEVELS | {"memory_limit_bytes": 2**31}
    nodes = [figures | {"name": name, "p99_us": 300 + idx} for idx, name in enumerate(NAMES)]
    serve("**/v1/cluster/overview", {"total": figures, "nodes": nodes})
    serve("**/balancer/log", {"decisions": [{"at_ms": 0, "text": f"{MARKUP} was busy."}]})
    serve("**/v1/cluster", large_map(node.api("GET", "cluster")))
    serve("**/v1/cluster/history", history(range(SAMPLE_COUNT)))
    serve("**/v1/cluster/history?since=*", history([SAMPLE_COUNT]))


def test_64_nodes_stay_usable(ui, start):
    node = start("a")
    inject(ui.page, node)
    ui.open(node)
    rows, lines = ui.panel("Nodes").locator("tbody tr"), ui.page.locator(".line")
    expect(rows).to_have_count(64)
    expect(rows.first).to_contain_text("cache-42")
    expect(ui.panel("Ring")).to_contain_text("63/64")
    expect(lines).to_have_count(9)

    elapsed_ms = ui.button("Per node").evaluate("""async (button) => {
        const start = performance.now();
        button.click();
        await new Promise((done) => requestAnimationFrame(() => setTimeout(done)));
        return performance.now() - start;
    }""")
    expect(lines).to_have_count(9 * 64)
    print(f"\ndrawing an hour of 64 nodes: {elapsed_ms:.0f} ms")
    assert ui.page.locator("*").count() < 5000

    ui.page.get_by_label("Sort nodes").select_option("By p99")
    expect(rows.nth(2)).to_contain_text("cache-62")
    ui.page.get_by_label("Filter nodes").fill("<img")
    expect(rows).to_have_count(1)
    ui.button(MARKUP).click()
    expect(lines).to_have_count(9)
    ui.button("By slot").click()
    expect(ui.panel("Ring")).to_contain_text("8,192")
    expect(ui.page.locator("main img")).to_have_count(0)
    ui.visit("Activity")
    expect(ui.panel("Balancer")).to_contain_text(f"{MARKUP} was busy.")


def test_transactions_across_slots_get_their_own_charts(ui, start, monkeypatch):
    for name in ("cross_slot_transactions", "transaction_rounds", "lock_waits"):
        monkeypatch.setitem(LEVELS, f"{name}_per_s", 70)
    node = start("a")
    assert LEVELS.keys() <= node.api("GET", "cluster/overview")["total"].keys()
    inject(ui.page, node)
    ui.open(node)
    expect(ui.page.locator(".line")).to_have_count(12)
    expect(ui.page.get_by_label("Lock waits per second: 70")).to_be_visible()
