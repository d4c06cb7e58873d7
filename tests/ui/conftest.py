"""The fixtures of the browser tests. Each module has one lab and one browser."""

import itertools

import pytest

from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster
from tests.support.labnames import own_name, remove_leftovers
from tests.ui.browser import Tab, chromium
from tests.ui.site import PASSWORD, Site

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def site(request):
    """One manager and one worker, or as many as the module's `HOSTS` says."""
    remove_leftovers()
    managers, workers = getattr(request.module, "HOSTS", (1, 1))
    cluster = Cluster(own_name("ui"), managers, workers, is_formed=True)
    try:
        yield Site(cluster)
    finally:
        Lab(cluster.lab.name).down()


@pytest.fixture(scope="module")
def browser(site):
    """Chromium. It ends with the module, since its event loop excludes those of other tests."""
    with chromium(site.cluster.lab) as found:
        yield found


@pytest.fixture
def new_tab(site, browser):
    """Open tabs. A script error, a violation of the CSP or a foreign request fails the test."""
    tabs = []

    def open_tab(manager="m1", **options):
        tabs.append(Tab(browser, site.origin(manager), **options))
        return tabs[-1]

    yield open_tab
    for tab in tabs:
        # pytest shows this if the test has failed.
        print(tab.page.url, tab.page.locator("body").inner_text()[:3000], sep="\n")
        tab.context.close()
    assert [error for tab in tabs for error in tab.errors] == []


@pytest.fixture
def admin(site, new_tab):
    """A tab in which an administrator has signed in."""
    name = f"admin{next(_numbers)}"
    site.add_user(name, is_admin=True)
    tab = new_tab()
    tab.sign_in(name, PASSWORD)
    return tab
