"""Real nodes on loopback, and the dashboard as a user addresses it."""

import base64
import itertools
import json

from playwright.sync_api import expect

import nodes
from nodes import SLOT_COUNT, Node

TIMEOUT_SECONDS = 90
MARKUP = "<img src=x onerror=alert(1)>"


def wait_until(what, attempt):
    return nodes.wait_until(what, attempt, seconds=TIMEOUT_SECONDS)


def binary(data):
    """Returns bytes in the form that /v1/commands uses for binary strings."""
    return {"b64": base64.b64encode(data).decode()}


class DashboardNode(Node):
    TIMEOUT_SECONDS = TIMEOUT_SECONDS

    def api(self, method, path, body=None):
        headers = body and {"content-type": "application/json"}
        status, reply = self.request(method, f"/v1/{path}", body and json.dumps(body), headers)
        assert status < 300, reply
        return json.loads(reply)

    def command(self, *args):
        return self.api("POST", "commands", {"command": args})["result"]

    def load(self, commands):
        """Pipelines inline commands, each of which has a reply of one line."""
        with self.connect() as connection, connection.makefile("rb") as replies:
            commands = iter(commands)
            while batch := [f"{it}\r\n" for it in itertools.islice(commands, 1000)]:
                connection.sendall("".join(batch).encode())
                errors = [it for it in (replies.readline() for _ in batch) if it[:1] not in b"+:"]
                assert not errors

    def member(self, name):
        nodes = self.api("GET", "cluster?slots=false")["nodes"]
        return next(node for node in nodes if node["name"] == name)

    def is_settled(self, data_node_count):
        """Returns whether the cluster is balanced and can survive the loss of a node."""
        cluster = self.api("GET", "cluster?slots=false")
        share = SLOT_COUNT / data_node_count
        return (
            sum(node["primaries"] > 0.9 * share for node in cluster["nodes"]) == data_node_count
            and len(cluster["metadata"]["voters"] or []) == 3
            and (cluster["replicated"], cluster["moving"]) == (SLOT_COUNT, 0)
            and not self.api("POST", "cluster/rebalance?dry_run=true")["moves"]
        )


class Dashboard:
    def __init__(self, page):
        self.page = page
        self.dialog = page.get_by_role("dialog")
        self.health = page.get_by_role("status", name="Health")
        self.details = self.panel("Details")
        self.errors = []
        # Chromium logs every failed request. A test lists those that it provokes.
        self.expected_errors = []
        page.on("console", self.on_console)
        page.on("pageerror", lambda error: self.errors.append(error.stack))

    def on_console(self, message):
        if message.type == "error":
            self.errors.append(f"{message.text} {message.location['url']}")

    def unexpected_errors(self):
        return [it for it in self.errors if not any(text in it for text in self.expected_errors)]

    def open(self, node, page_name="overview"):
        self.page.goto(f"http://{node.address()}/#{page_name}")

    def search(self, text):
        self.page.get_by_label("Prefix or pattern", exact=True).fill(text)
        self.button("Search").click()

    def select_key(self, text):
        self.page.get_by_label("Prefix or pattern", exact=True).fill(text)
        self.button("Explain").click()
        expect(self.details.locator(".key-name")).to_have_text(text)

    def fill(self, **fields):
        for label, text in fields.items():
            self.dialog.get_by_label(label.replace("_", " "), exact=True).fill(text)

    def refused(self, verb, message):
        self.dialog.get_by_role("button", name=verb, exact=True).click()
        expect(self.dialog).to_contain_text(message)

    def visit(self, page_name):
        self.page.get_by_role("link", name=page_name, exact=True).click()

    def panel(self, title):
        return self.page.get_by_role("region", name=title, exact=True)

    def button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def node_row(self, name):
        return self.panel("Nodes").locator("tr").filter(has=self.button(name))

    def confirm(self, verb):
        self.dialog.get_by_role("button", name=verb, exact=True).click()
        expect(self.dialog).to_be_hidden()


def fact(scope, term):
    return scope.locator(f"dt:text-is('{term}') + dd")
