"""Actions and failures in a cluster of real nodes."""

import time

import pytest
from playwright.sync_api import expect

from harness import MARKUP, fact, wait_until


@pytest.fixture
def nodes(start):
    first = start("a", "--zone", "east")
    zones = {"b": "west", "c": MARKUP}
    nodes = [first, *(start(it, "--zone", zones[it], *first.join_flags()) for it in zones)]
    wait_until("the cluster has settled", lambda: first.is_settled(3))
    return nodes


def planned_replicas(ui):
    return int(fact(ui.dialog, "Replicas to copy").inner_text().replace(",", ""))


def test_actions_move_what_their_confirmations_say(ui, nodes):
    a, b, c = nodes
    ui.open(a, "activity")
    # Pausing first also keeps the balancer from changing the counts below.
    ui.button("Pause").click()
    ui.confirm("Pause")
    assert not a.api("GET", "cluster/balancer")["enabled"]

    ui.visit("Overview")
    ui.button("Rebalance").click()
    expect(ui.dialog).to_contain_text("Nothing will move")
    assert a.api("GET", "cluster/operations")["operations"] == []
    ui.confirm("Rebalance")

    ui.button("Drain c").click()
    assert planned_replicas(ui) == a.member("c")["copies"]
    assert a.member("c")["state"] == "active"
    ui.confirm("Drain")
    expect(ui.node_row("c")).to_contain_text("standby")

    ui.button("Add node").click()
    ui.dialog.get_by_role("button", name="Add c").click()
    planned = planned_replicas(ui)
    by_peer = a.api("POST", "cluster/nodes?dry_run=true", {"peer": c.address("peer")})
    assert by_peer["slots"] == planned
    assert a.member("c")["state"] == "standby"
    ui.confirm("Add")
    wait_until("the cluster has settled", lambda: a.is_settled(3))
    assert a.member("c")["copies"] == planned

    ui.page.get_by_role("img", name="Memory").press("ArrowRight")
    expect(ui.page.locator(".tooltip")).to_contain_text("B")

    ui.button("Remove b").click()
    assert planned_replicas(ui) == a.member("b")["copies"]
    ui.confirm("Remove")
    expect(ui.node_row("b")).to_have_count(0)
    wait_until("the node has exited", lambda: b.process.poll() is not None)
    ui.visit("Activity")
    titles = ["Remove b", "Add c", "Drain c", "Rebalance"]
    expect(ui.panel("Operations").locator("b")).to_have_text(titles)
    ui.button("Resume").click()
    ui.confirm("Resume")
    assert a.api("GET", "cluster/balancer")["enabled"]


def test_slow_move_is_drawn_and_can_be_stopped(ui, start):
    a = start("a")
    a.command("MSET", *(arg for idx in range(2000) for arg in (idx, "x" * 4000)))
    a.api("PATCH", "cluster", {"transfer_rate": "16KiB"})
    start("b", "--standby", *a.join_flags())
    ui.open(a)
    ui.button("Add b").click()
    expect(fact(ui.dialog, "Estimated data")).to_contain_text("MiB")
    ui.confirm("Add")
    expect(ui.panel("Ring").locator(".arrow.sync")).to_have_text("Sync from a to b")
    expect(ui.page.get_by_role("progressbar", name="Add b")).to_be_visible()
    ui.button("Stop").click()
    ui.confirm("Stop")
    expect(ui.node_row("b")).to_contain_text("standby")


def test_killed_node_is_shown_and_can_be_removed(ui, nodes):
    a, _, c = nodes
    opened_ms = time.time() * 1000
    ui.open(a)
    expect(ui.health).to_have_class("health ok")
    expect(ui.panel("Ring").locator(".zone")).to_have_text([MARKUP, "east", "west"])
    expect(ui.panel("Ring").locator(".band.primary")).to_have_count(3)

    # The browser notes the times, because the assertions below poll at growing intervals.
    ui.page.evaluate("""() => {
        window.shownAt = {};
        new MutationObserver(() => {
            for (const it of [".health:not(.ok)", ".sector.critical", ".arrow.failover"]) {
                if (document.querySelector(it)) shownAt[it] ??= Date.now();
            }
        }).observe(document.body, { subtree: true, childList: true, attributes: true });
    }""")
    killed_ms = time.time() * 1000
    c.kill()
    wait_until("three changes are shown", lambda: len(ui.page.evaluate("shownAt")) == 3)
    delays = {it: round(ms - killed_ms) for it, ms in ui.page.evaluate("shownAt").items()}
    print(f"\nmilliseconds from kill to display: {delays}")
    expect(ui.panel("Ring")).to_contain_text("2/3")
    chart = ui.page.get_by_role("img", name="Connections")
    expect(chart.locator(".marker").first).to_be_visible()
    expect(ui.panel("Performance").locator(".legend")).to_have_text("failover")

    ui.button("Remove c").click()
    expect(ui.dialog).to_contain_text("stops waiting")
    ui.confirm("Remove")
    expect(ui.node_row("c")).to_have_count(0)

    oldest_ms = ui.page.evaluate(
        "import('/dashboard/events.js').then((it) => it.timeline.entries.at(-1).timeMs)"
    )
    assert opened_ms - 600_000 < oldest_ms < opened_ms
    ui.expected_errors.append("balancer/plan")
    ui.visit("Activity")
    expect(ui.panel("Events")).to_contain_text("failed over from c")
    expect(ui.panel("Events")).to_contain_text("Node b joined")
