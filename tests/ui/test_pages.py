"""Every page in both themes and at both widths. SWARM_UI_SCREENSHOTS=DIR keeps their pictures."""

import os
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.browser import DESKTOP, PHONE
from tests.ui.sample import deploy_samples

pytestmark = pytest.mark.integration


def pages_of(site):
    """Return the pages by name, each with its path and with something that it shows when loaded."""
    node = site.get("/nodes/w1")["ID"]
    tasks = site.get('/tasks?filters={"service":["shop_db"],"desired-state":["running"]}')
    task, volume = tasks[0]["ID"], f"{tasks[0]['NodeID']}/shop_data"
    return {
        "overview": ("/", "td"),
        "cluster": ("/cluster", "summary"),
        "trash": ("/trash", ".empty"),
        "backup-target": ("/backups/-/target", "input"),
        "stack-history": ("/stacks/shop/history", "figure"),
        "stack": ("/stacks/shop", ".chart-dot"),
        "stack-tasks": ("/stacks/shop/tasks", "td"),
        "stack-logs": ("/stacks/shop/logs", ".log-source"),
        "stack-revisions": ("/stacks/shop/revisions?revision=1", ".changes"),
        "stack-variables": ("/stacks/shop/variables", "td"),
        "stack-volumes": ("/stacks/shop/volumes", "td"),
        "stack-backups": ("/stacks/shop/backups", ".notice"),
        "stack-git": ("/stacks/shop/git", ".empty"),
        "new-git": ("/stacks/-/application", "input"),
        "new-compose": ("/stacks/-/application?from=compose", ".cm-content"),
        "new-image": ("/stacks/-/application?from=image", "input"),
        "stack-edit": ("/stacks/shop/edit", ".problems .badge.good"),
        "stack-new": ("/stacks/-/new", ".cm-content"),
        "services": ("/services", "td"),
        "service": ("/services/shop_web", ".chart-dot"),
        "service-pending": ("/services/ops_train", ".obstacle"),
        "service-logs": ("/services/shop_api/logs?q=products", "mark"),
        "service-terminal": ("/services/shop_api/terminal", ".xterm-rows >> text=#"),
        "service-revisions": ("/services/shop_web/revisions", ".diff"),
        "service-settings": ("/services/shop_api/settings", "dd"),
        "service-inspect": ("/services/shop_api/inspect", "pre"),
        "task": (f"/tasks/{task}", "dd"),
        "routes": ("/routes", ".empty"),
        "containers": ("/containers", "td"),
        "container": (f"/containers/{node}/debug", "dd"),
        "nodes": ("/nodes", "td"),
        "node": (f"/nodes/{node}", ".chart-dot"),
        "networks": ("/networks", "td"),
        "network": ("/networks/shop_default", "text=shop_api"),
        "volumes": ("/volumes", "td"),
        "volume": (f"/volumes/{volume}", "text=shop_db"),
        "secrets": ("/secrets", "td"),
        "secret": ("/secrets/shop_db_password", "text=shop_api"),
        "configs": ("/configs", "td"),
        "config": ("/configs/shop_site", "text=shop_web"),
        "vulnerabilities": ("/vulnerabilities", "text=No advisories yet"),
        "audit": ("/audit", "td"),
        "missing": ("/services/nothing", ".empty"),
    }


def faults_of(tab, name):
    """Check the open page in both themes and at both widths."""
    faults = []
    for width, size in (("desktop", DESKTOP), ("phone", PHONE)):
        tab.page.set_viewport_size(size)
        for theme in ("light", "dark"):
            tab.page.emulate_media(color_scheme=theme)
            expect(tab.page.locator("html")).to_have_attribute("data-theme", theme)
            view = f"{name}-{width}-{theme}"
            if folder := os.environ.get("SWARM_UI_SCREENSHOTS"):
                tab.page.screenshot(path=Path(folder) / f"{view}.png")
            faults += [f"{view}: {violation}" for violation in tab.violations()]
            if tab.page.evaluate("document.documentElement.scrollWidth > innerWidth"):
                faults.append(f"{view}: wider than the screen")
    tab.page.set_viewport_size(DESKTOP)
    return faults


def test_pages_are_accessible_and_fit_the_screen(site, admin, tmp_path):
    """With real workloads, axe finds no serious violation and nothing scrolls sideways."""
    deploy_samples(site, tmp_path)
    _eventually(lambda: site.get("/volumes?node=*")["Volumes"])
    faults = []
    for name, (path, content) in pages_of(site).items():
        admin.open(path)
        expect(admin.main.locator(content).first).to_be_attached()
        faults += faults_of(admin, name)
    assert faults == []


def test_dialogs_and_the_entrance_are_accessible(site, admin, new_tab):
    """The same holds for forms, and for the pages that need no account."""
    faults = []
    for path, button in (("/nodes", "Add node"), ("/containers", "Run container")):
        admin.open(path)
        admin.button(button).click()
        expect(admin.dialog.locator(".command").first).to_be_visible()
        faults += faults_of(admin, f"dialog-{path[1:]}")
    stranger = new_tab()
    for name, path in (("sign-in", "/"), ("setup", site.setup_path)):
        stranger.open(path)
        expect(stranger.page.get_by_label("User name")).to_be_visible()
        faults += faults_of(stranger, name)
    assert faults == []
