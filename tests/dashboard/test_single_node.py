"""The page, the workload panels and the login, on one node."""

import base64

import pytest
from playwright.sync_api import Error, expect

from harness import MARKUP, wait_until


def test_page_is_small_self_contained_and_survives_a_restart(ui, start):
    node = start("a")
    address = node.address()
    responses = []
    ui.page.on("response", lambda response: responses.append(response))
    ui.open(node)
    expect(ui.health).to_have_class("health ok")
    expect(ui.node_row("a")).to_contain_text("16,384")
    assert all(it.url.startswith(f"http://{address}/") for it in responses)
    files = [it for it in responses if "/v1/" not in it.url]
    kib = sum(int(it.headers["content-length"]) for it in files) / 1024
    print(f"\npage size: {kib:.0f} KiB")
    assert kib < 300

    ui.expected_errors.append("TrustedHTML")
    with pytest.raises(Error, match="TrustedHTML"):
        ui.page.evaluate("document.body.innerHTML = '<b>'")

    ui.expected_errors += ["net::ERR_", "status of 503"]
    node.kill()
    expect(ui.health).to_contain_text("The connection to a is lost")
    start("b", "--http", address)
    expect(ui.health).to_have_class("health ok")
    expect(ui.node_row("b")).to_be_visible()


def test_keyboard_themes_and_phone_width(ui, start):
    node = start("a")
    node.command("SET", "long" * 100, 1)
    ui.page.set_viewport_size({"width": 360, "height": 740})
    ui.open(node)
    ui.expected_errors.append("status of 409")
    ui.button("Drain a").press("Enter")
    expect(ui.dialog).to_contain_text("last data node")
    expect(ui.button("Drain")).to_be_disabled()
    ui.page.keyboard.press("Escape")
    expect(ui.button("Drain a")).to_be_focused()

    for theme, color in ("auto", "rgb(244, 245, 249)"), ("light", "rgb(12, 15, 23)"):
        ui.button(f"Theme: {theme}").press("Enter")
        expect(ui.page.locator("body")).to_have_css("background-color", color)

    expect(ui.node_row("a").get_by_text("16,384").first).to_be_visible()
    pages = {
        "Overview": "1/1",
        "Workload": "Quota",
        "Keys": "longlong",
        "Memory": "longlong",
        "Console": "redis-cli",
        "Clients": "No Redis client",
        "Activity": "decision",
    }
    for name, text in pages.items():
        ui.page.get_by_role("link", name=name, exact=True).press("Enter")
        expect(ui.page.locator("main")).to_contain_text(text)
        assert ui.page.evaluate("document.documentElement.scrollWidth") <= 360, name


def test_workload_shows_quotas_hot_keys_and_the_slow_log(ui, start):
    node = start("a")
    node.api("PUT", "ns/sessions", {"quota": "16MiB"})
    node.command("CONFIG", "SET", "slowlog-log-slower-than", 0)
    node.command("SET", MARKUP, "slow")
    node.command("CONFIG", "SET", "slowlog-log-slower-than", 60_000_000)
    ui.open(node, "workload")
    expect(ui.panel("Namespaces").get_by_role("row", name="sessions")).to_contain_text("of 16 MiB")
    expect(ui.panel("Slow log")).to_contain_text(f"SET {MARKUP} slow")
    ui.button("Clear").click()
    ui.confirm("Clear")
    expect(ui.panel("Slow log")).to_contain_text("No requests over 60 s")

    wait_until(
        "the key is listed", lambda: node.command("GET", MARKUP) and ui.button(MARKUP).is_visible()
    )
    ui.button(MARKUP).click()
    expect(ui.panel("Details").locator("pre")).to_have_text("slow")


def test_login_guards_the_data(ui, start, tmp_path):
    (tmp_path / "passwords").write_text("sésame\n", encoding="utf-8")
    (tmp_path / "users").write_text("user ada on >lovelace role=metrics\n")
    files = ["--password-file", tmp_path / "passwords", "--acl-file", tmp_path / "users"]
    node = start("guarded", *files)
    for header, status in ({"Host": "other.example"}, 200), ({"Origin": "http://a.example"}, 403):
        assert node.request("GET", "/", headers=header)[0] == status
    ui.expected_errors += ["status of 401"]
    ui.open(node)

    def sign_in(user, password):
        ui.page.get_by_label("User name").fill(user)
        ui.page.get_by_label("Password").fill(password)
        with ui.page.expect_request("**/v1/permissions") as request:
            ui.page.keyboard.press("Enter")
        return request.value.headers["authorization"]

    assert sign_in("ada", "wrong") == "Basic " + base64.b64encode(b"ada:wrong").decode()
    expect(ui.page.get_by_role("alert")).to_contain_text("wrong")
    assert "guarded" not in ui.page.content()
    assert sign_in("", "sésame").startswith("Bearer ")
    expect(ui.node_row("guarded")).to_contain_text("active")

    ui.button("Sign out").click()
    sign_in("ada", "lovelace")
    expect(ui.node_row("guarded")).to_contain_text("active")
    ui.visit("Workload")
    expect(ui.panel("Hot keys")).to_contain_text("You do not have permission")
    expect(ui.panel("Namespaces")).to_contain_text("default")

    ui.button("Sign out").click()
    expect(ui.button("Sign in")).to_be_visible()
    assert ui.page.evaluate("sessionStorage.length") == 0
