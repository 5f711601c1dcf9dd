"""The command console."""

from playwright.sync_api import expect

from harness import MARKUP, binary


def test_console_behaves_like_redis_cli(ui, start):
    node = start("a")
    node.command("SET", "long", "x" * 1_000_000)
    node.command("RPUSH", "list", *range(1500))
    ui.expected_errors += ["status of 400", "status of 409"]
    ui.open(node, "console")
    field, replies = ui.page.get_by_label("Command"), ui.page.locator(".exchange pre")

    def enter(line):
        field.fill(line)
        field.press("Enter")

    cases = [
        (r'SET "a b" "\xff\n\""', "OK"),
        ("GET 'a b'", r'"\xff\n\""'),
        (f"ECHO '{MARKUP}'", f'"{MARKUP}"'),
        ("INCRBY n 9223372036854775807", "(integer) 9223372036854775807"),
        ("ECHO [1234567890123456789]", '"[1234567890123456789]"'),
        ("GET long", 'xx"… (977 KiB)'),
        ("LRANGE list 0 -1", '1000) "999" (cut off: the reply has 1,500 elements)'),
        ("LPOP long", "(error) WRONGTYPE"),
        ('GET "open', "(error) Close each quote"),
        ("SUBSCRIBE news", "/v1/channels"),
        ("SELECT 3", "OK"),
        ("MULTI", "OK"),
        ("SET k v", "QUEUED"),
        ("MGET k none", "QUEUED"),
        ("EXEC", '1) "OK" 2) 1) "v" 2) (nil)'),
    ]
    for idx, (line, output) in enumerate(cases):
        enter(line)
        expect(replies.nth(idx)).to_contain_text(output)
    assert node.command("GET", "a b") == binary(b'\xff\n"')

    enter("BLPOP nothing 0")
    ui.button("Cancel").click()
    expect(replies.last).to_contain_text("Canceled")

    enter("flushdb")
    expect(ui.dialog).to_contain_text("Run FLUSHDB in db3?")
    assert node.api("GET", "ns/db3")["entries"] == 1
    ui.confirm("Run")
    expect(replies.last).to_have_text("OK")
    assert node.api("GET", "ns/db3")["entries"] == 0

    field.press("ArrowUp")
    expect(field).to_have_value("flushdb")
    field.fill("hrandf")
    field.press("Tab")
    expect(field).to_have_value("HRANDFIELD ")
    expect(ui.page.locator(".hint")).to_contain_text("HRANDFIELD key [count [WITHVALUES]]")


def test_command_runs_whole_and_only_where_it_was_entered(ui, start):
    node = start("a")
    node.command("SET", "kept", 1)
    node.api("PUT", "ns/shop", {"eviction": True})
    ui.expected_errors += ["status of 404"]
    ui.open(node, "console")
    field, picker = ui.page.get_by_label("Command"), ui.page.get_by_label("Namespace")

    def enter(line, output):
        field.fill(line)
        field.press("Enter")
        exchange = ui.page.locator(".exchange").last
        expect(exchange.locator("b")).to_contain_text(line[:20])
        expect(exchange.locator("pre")).to_contain_text(output)

    enter(f"SET kept {'x' * 70_000}", "longer than 65,536")
    enter("SELECT 3", "OK")
    enter("MULTI", "OK")
    enter("SET kept 2", "QUEUED")
    picker.select_option("default")
    enter("EXEC", "OK")
    assert node.api("GET", "ns/db3")["entries"] == 1

    enter("SELECT shop", "OK")
    assert node.request("DELETE", "/v1/ns/shop")[0] < 300
    expect(picker).to_have_value("default")
    enter("DEL kept", "This namespace is gone")
    enter("SELECT 0", "OK")
    enter("GET kept", '"1"')
