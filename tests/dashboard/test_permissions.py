"""The dashboard and its routes offer a user only what the user may do."""

import json

import pytest
from playwright.sync_api import expect

USERS = """
user default on nopass role=admin
user shop on >pw role=read-write bind=shop
user reader on >pw role=read-only
user narrow on >pw %R~* ~own:* role=read-write -info
"""


@pytest.fixture
def node(start, tmp_path):
    (tmp_path / "users").write_text(USERS)
    node = start("a", "--acl-file", tmp_path / "users")
    for namespace in "shop", "payroll":
        node.api("PUT", f"ns/{namespace}", {"quota": "8MiB"})
        node.request("PUT", f"/v1/ns/{namespace}/keys/{namespace}-key", "v")
    node.load(["HSET own:1 f v", "HSET other:1 f v"])
    return node


def open_as(ui, node, user, page_name):
    """The default user needs no password here, so the page would not ask for one."""
    ui.page.add_init_script(f"sessionStorage['ringhold-authorization'] = 'Bearer {user}:pw'")
    ui.open(node, page_name)


def get(node, user, path):
    status, body = node.request("GET", f"/v1/{path}", headers={"authorization": f"Bearer {user}:pw"})
    return status, body.decode()


def test_bound_user_sees_only_its_namespace(ui, node):
    node.api("DELETE", "ns/payroll/keys?prefix=x")
    node.api("PUT", "ns/payroll-queue", {"layout": "single"})
    for path in "ns", "cluster", "cluster/overview", "cluster/sizing", "cluster/operations":
        assert "payroll" in get(node, "reader", path)[1], path
        assert "payroll" not in get(node, "shop", path)[1], path
    for path, status in {
        "ns/shop/memory": 200,
        "ns/payroll/memory": 403,
        "ns/missing/memory": 403,
        "permissions?ns=payroll": 404,
        "clients": 403,
    }.items():
        assert get(node, "shop", path)[0] == status, path

    open_as(ui, node, "shop", "keys")
    expect(ui.button("shop-key")).to_be_visible()
    expect(ui.page.get_by_label("Namespace").locator("option")).to_have_text(["shop"])
    pages = ["Overview", "Workload", "Keys", "Memory", "Console", "Activity"]
    expect(ui.page.locator("nav a")).to_have_text(pages)
    ui.visit("Workload")
    expect(ui.panel("Namespaces").locator("tbody b")).to_have_text(["shop"])
    ui.visit("Overview")
    expect(ui.panel("Nodes").get_by_role("button")).to_have_text(["a"])
    ui.visit("Activity")
    expect(ui.panel("Balancer")).to_contain_text("running")
    expect(ui.panel("Balancer").get_by_role("button")).to_have_count(0)


def test_reader_gets_no_button_that_writes(ui, node):
    open_as(ui, node, "reader", "keys")
    ui.button("own:1").click()
    expect(ui.details.locator("tbody tr")).to_have_text(["fv"])
    expect(ui.details.get_by_role("button")).to_have_text(["Refresh"])
    buttons = ["Search", "Explain", "other:1", "own:1"]
    expect(ui.panel("Keys").get_by_role("button")).to_have_text(buttons)


def test_actions_follow_key_patterns(ui, node):
    commands = json.loads(get(node, "narrow", "permissions?key=other:1")[1])["commands"]
    assert "hget" in commands
    assert not {"hset", "del", "flushdb"} & set(commands)
    open_as(ui, node, "narrow", "overview")
    expect(ui.page.locator("nav a")).to_have_text(["Keys", "Memory", "Console"])
    ui.button("own:1").click()
    expect(ui.button("Edit f")).to_be_visible()
    ui.button("other:1").click()
    expect(ui.details.locator("tbody tr")).to_have_text(["fv"])
    expect(ui.details.get_by_role("button")).to_have_text(["Refresh"])
    ui.button("Delete all found").click()
    ui.confirm("Delete")
    expect(ui.panel("Keys")).to_contain_text("1 key deleted, 1 kept for lack of permission")


def test_changes_are_offered_only_on_the_admin_listener(ui, start):
    node = start("a", "--admin", "127.0.0.1:0")
    ui.open(node)
    expect(ui.panel("Nodes")).to_contain_text("--admin address")
    expect(ui.button("Add node")).to_have_count(0)
    ui.page.goto(f"http://{node.address('admin')}/")
    expect(ui.button("Add node")).to_be_visible()
