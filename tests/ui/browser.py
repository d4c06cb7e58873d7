"""Chromium in the network of a lab, and what the tests do with a page of the UI."""

import contextlib
import re
import shlex
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from tests.support import needs

ROOT = Path(__file__).parents[2]
AXE = ROOT / "ui/node_modules/axe-core/axe.min.js"
DEADLINE_MS = 90_000
FIRST_PAGE = "Application overview"
DESKTOP, PHONE = {"width": 1280, "height": 850}, {"width": 390, "height": 800}
_PASTE = """(element, text) => {
  const clipboardData = new DataTransfer();
  clipboardData.setData("text/plain", text);
  element.dispatchEvent(new ClipboardEvent("paste", { clipboardData, bubbles: true }));
}"""
_FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


@contextlib.contextmanager
def chromium(lab, host=None):
    """Provide a browser that reaches only a lab. It runs next to the hosts, or in one's network.

    Names under .test lead to the first manager.
    """
    flags = [*_FLAGS, f"--host-resolver-rules=MAP *.test {lab.host('m1').address}"]
    launcher = lab.data / "chromium"
    pid = lab.switch().pid if host is None else host.init_pid
    command = shlex.join(["nsenter", "-t", str(pid), "-n", needs.program("chromium")])
    launcher.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    launcher.chmod(0o700)
    expect.set_options(timeout=DEADLINE_MS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=launcher, args=flags)
        with contextlib.closing(browser):
            yield browser


class Tab:
    """A page in a browser profile of its own. `errors` has what must never happen on any page."""

    def __init__(self, browser, origin, **options):
        options = {"viewport": DESKTOP, "reduced_motion": "reduce", **options}
        self.origin, self.errors, self.warnings = origin, [], ""
        self.context = browser.new_context(ignore_https_errors=True, **options)
        self.context.set_default_timeout(DEADLINE_MS)
        self.page = self.context.new_page()
        self.page.on("pageerror", lambda error: self.errors.append(error.stack or error.message))
        self.page.on("console", self._logged)
        self.page.on("request", self._requested)
        self.main = self.page.get_by_role("main")
        self.dialog = self.page.get_by_role("dialog")

    def _logged(self, message):
        # The browser logs each failed request, which the UI expects and handles.
        is_request = message.text.startswith(("Failed to load resource", "WebSocket connection"))
        if message.type == "error" and not is_request:
            self.errors.append(message.text)

    def _requested(self, request):
        if not request.url.removeprefix("blob:").startswith(f"{self.origin}/"):
            self.errors.append(f"request to another host: {request.url}")

    def open(self, path):
        """Load a page, given its path below /ui."""
        self.page.goto(f"{self.origin}/ui{path}")

    def sign_in(self, name, password):
        """Sign in, and wait for the overview."""
        self.open("/")
        self.page.get_by_label("User name").fill(name)
        self.page.get_by_label("Password").fill(password)
        self.button("Sign in").click()
        self.wait_for(FIRST_PAGE)

    def wait_for(self, title):
        """Wait for the page with a title."""
        expect(self.page.get_by_role("heading", level=1)).to_have_text(title)

    def go(self, entry):
        """Follow a link of the sidebar, after that of its section if that is closed."""
        menu = self.page.get_by_role("navigation", name="Main")
        link = menu.locator("a", has_text=re.compile(rf"^{entry}\d*$"))
        link.wait_for(state="attached")
        if not link.is_visible():
            link.locator("xpath=../preceding-sibling::a[1]").click()
        link.click()

    def section(self, name):
        """Choose one of the page's tabs."""
        tabs = self.page.get_by_role("navigation", name="Sections")
        tabs.get_by_role("link", name=name, exact=True).click()

    def button(self, name):
        """Return a button of the page."""
        return self.main.get_by_role("button", name=name, exact=True)

    def link(self, name):
        """Return the first link of the page with this name."""
        return self.main.get_by_role("link", name=name, exact=True).first

    def row(self, text):
        """Return the table rows that contain a text."""
        return self.main.locator("tbody tr").filter(has_text=text)

    def fill(self, values):
        """Fill in the open dialog, given values by the labels of its fields."""
        for label, value in values.items():
            field = self.dialog.get_by_label(label, exact=True)
            if isinstance(value, bool):
                field.set_checked(value)
            elif field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)

    def await_plan(self):
        """Wait for the open dialog's dry run, and tell whether the dialog shows a harm."""
        expect(self.dialog.locator("form")).to_have_attribute("aria-busy", "false")
        return "anyway" in self.dialog.locator("button[type=submit]").inner_text()

    def submit(self):
        """Confirm the open dialog and wait until it has closed. Return its CLI command.

        A result with warnings is dismissed, and `warnings` has their text and the plan's.
        """
        if self.await_plan():
            return self.accept()
        planned = self.dialog.locator(".notice.warn").all_inner_texts()
        command = self.dialog.locator(".command code").last.inner_text()
        self.dialog.locator("button[type=submit]").click()
        self.page.locator("dialog:not(:has([role=alert], .outcome))").wait_for(state="detached")
        reported = self.dialog.locator(".outcome .notice.warn").all_inner_texts()
        self.warnings = "".join([*planned, *reported])
        if reported:
            self.dialog.get_by_role("button", name="Done").click()
            self.dialog.wait_for(state="detached")
        assert self.dialog.get_by_role("alert").all_inner_texts() == []
        return command

    def refusal(self):
        """Return the harm that the open dialog shows, or else why it stays open when confirmed."""
        if not self.await_plan():
            self.dialog.locator("button[type=submit]").click()
        return self.dialog.get_by_role("alert").inner_text()

    def accept(self):
        """Confirm a dialog that shows a harm. Return its CLI command."""
        expect(self.dialog.locator("button[type=submit]")).to_contain_text("anyway")
        command = self.dialog.locator(".command code").last.inner_text()
        self.warnings = "".join(self.dialog.locator(".notice.warn").all_inner_texts())
        self.dialog.locator("button[type=submit]").click()
        self.page.locator("dialog form").wait_for(state="detached")
        if self.dialog.count():
            self.warnings += "".join(self.dialog.locator(".notice.warn").all_inner_texts())
            self.dialog.get_by_role("button", name="Done").click()
        return command

    def act(self, button, values=None):
        """Press a button, and fill in and confirm its dialog. Return its CLI command."""
        self.button(button).click()
        self.fill(values or {})
        return self.submit()

    def write_compose(self, text):
        """Paste a text over that of the compose editor."""
        editor = self.page.get_by_role("textbox", name="Compose file")
        editor.press("Control+a")
        editor.evaluate(_PASTE, text)

    def violations(self):
        """Return the serious and critical violations that axe finds on the page."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(AXE.read_text())
        found = self.page.evaluate("axe.run({resultTypes: ['violations'], preload: false})")
        return [
            f"{rule['id']}: {node['html']}: {node['failureSummary']}"
            for rule in found["violations"]
            if rule["impact"] in {"serious", "critical"}
            for node in rule["nodes"]
        ]
