"""The page, the key browser, the workload panels and the login, on one node."""

import base64

import pytest
from playwright.sync_api import Error, expect

from harness import MARKUP, fact, wait_until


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

    pages = {"Overview": "1/1", "Workload": "Quota", "Keys": "longlong", "Activity": "decision"}
    for name, text in pages.items():
        ui.page.get_by_role("link", name=name).press("Enter")
        expect(ui.page.locator("main")).to_contain_text(text)
        assert ui.page.evaluate("document.documentElement.scrollWidth") <= 360, name


def test_key_browser_shows_every_type_as_text(ui, start):
    node = start("a")
    binary = {"b64": base64.b64encode(b"k:\xff\x00").decode()}
    cases = [
        (["HSET", "k:a/b?c#%", MARKUP, "Zoë"], "k:a/b?c#%", "hash", f"{MARKUP}Zoë"),
        (["SADD", "k:set", "red"], "k:set", "set", "red"),
        (["ZADD", "k:zset", 42, "ada"], "k:zset", "zset", "ada42"),
        (["SET", binary, binary], r"k:\xff\x00", "string", r"no expiryk:\xff\x00"),
        (["RPUSH", "k:list", *range(70)], "k:list", "list", "Showing 50 of 70"),
        (["XADD", "k:stream", "7-1", "a", MARKUP, "b", 2], "k:stream", "stream", f"7-1a{MARKUP}7-1b2"),
        (["SET", "k:long", "€" * 5000], "k:long", "string", "€€…"),
        (["SET", f"k:{MARKUP}", MARKUP, "EX", 864000], f"k:{MARKUP}", "string", f"10 d{MARKUP}"),
    ]
    for command, *_ in cases:
        node.command(*command)
    node.command("MSET", *(arg for idx in range(150) for arg in (f"other:{idx}", idx)))
    ui.open(node, "keys")
    ui.button("Find more").click()
    expect(ui.panel("Keys")).to_contain_text("158 keys found.")
    ui.page.get_by_label("Prefix or key").fill("k:")
    ui.page.keyboard.press("Enter")
    expect(ui.panel("Keys").locator("li")).to_have_count(len(cases))

    details = ui.panel("Details")
    for _, name, kind, preview in cases:
        ui.button(name).click()
        expect(details).to_contain_text(preview)
        expect(fact(details, "Type")).to_have_text(kind)
        expect(fact(details, "Primary")).to_have_text("a")
        expect(details.locator(".callout")).to_have_count(0)
    expect(ui.page.locator("main img")).to_have_count(0)

    node.command("DEL", "k:long")
    for key, reason in ("k:long", "deleted"), ("never", "not seen"):
        ui.page.get_by_label("Prefix or key").fill(key)
        ui.button("Explain").click()
        expect(details.locator(".callout .badge")).to_have_text(reason)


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

    wait_until(lambda: node.command("GET", MARKUP) and ui.button(MARKUP).is_visible())
    ui.button(MARKUP).click()
    expect(ui.panel("Details").locator("pre")).to_have_text("slow")


def test_login_guards_the_data(ui, start, tmp_path):
    (tmp_path / "passwords").write_text("sésame\n", encoding="utf-8")
    (tmp_path / "users").write_text("user ada on >lovelace role=metrics\n")
    files = ["--password-file", tmp_path / "passwords", "--acl-file", tmp_path / "users"]
    node = start("guarded", *files)
    for header, status in ({"Host": "other.example"}, 200), ({"Origin": "http://a.example"}, 403):
        assert node.send("GET", "/", headers=header)[0] == status
    ui.expected_errors += ["status of 401", "status of 403"]
    ui.open(node)

    def sign_in(user, password):
        ui.page.get_by_label("User name").fill(user)
        ui.page.get_by_label("Password").fill(password)
        with ui.page.expect_request("**/v1/node") as request:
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
