"""Fixtures. Every test that opens the dashboard fails on an unexpected console error."""

import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from harness import TIMEOUT_SECONDS, Dashboard, Node


def pytest_addoption(parser):
    parser.addoption("--keys", type=int, default=17_500, help="the size of test_many_keys.py")


@pytest.fixture(scope="session")
def browser():
    expect.set_options(timeout=TIMEOUT_SECONDS * 1000)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--disable-gpu"]
        )


@pytest.fixture
def start(tmp_path):
    nodes = []

    def start_node(name, *flags):
        nodes.append(Node(tmp_path / f"{name}.log", flags))
        return nodes[-1]

    yield start_node
    for node in nodes:
        node.kill()


@pytest.fixture
def ui(browser, start):
    """Depends on `start` so that the page closes before the nodes stop."""
    page = browser.new_page(viewport={"width": 1360, "height": 1000}, reduced_motion="reduce")
    page.set_default_timeout(TIMEOUT_SECONDS * 1000)
    dashboard = Dashboard(page)
    yield dashboard
    page.close()
    assert dashboard.unexpected_errors() == []
