"""Fixtures. Every test that opens the dashboard fails on an unexpected console error."""

import contextlib
import os
import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from harness import TIMEOUT_SECONDS, Dashboard, DashboardNode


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
    exe = os.environ["RINGHOLD_EXE"]
    with contextlib.ExitStack() as stack:
        yield lambda name, *flags: DashboardNode(stack, name, tmp_path).start(exe, *flags)


@pytest.fixture
def ui(browser, start):
    """Depends on `start` so that the page closes before the nodes stop."""
    page = browser.new_page(viewport={"width": 1360, "height": 1000}, reduced_motion="reduce")
    page.set_default_timeout(TIMEOUT_SECONDS * 1000)
    dashboard = Dashboard(page)
    yield dashboard
    page.close()
    assert dashboard.unexpected_errors() == []
