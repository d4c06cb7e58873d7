"""Every dialog shows the API's refusals and warnings, and a command with the effect of its request.

`dialogs/table.py` has a row for each. No change reaches the cluster, so the rows are independent.
"""

from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from lab.switch import CLIENT_ADDRESS
from tests.support.alertreceiver import run_receiver
from tests.support.gitserver import run_git_server
from tests.ui.browser import Tab
from tests.ui.dialogs.comparison import list_names, normalize
from tests.ui.dialogs.objects import ADMIN, GIT_PORT, MEMBER, create_objects, sign_in
from tests.ui.dialogs.recorder import Recorder, respond
from tests.ui.dialogs.row import WARNING
from tests.ui.dialogs.sources import find_dialogs
from tests.ui.dialogs.table import ROWS, WITHOUT_ROW
from tests.ui.site import PASSWORD

REFUSAL = "The API refuses this"
HARM = "The API asks about this"
QUESTION = {
    "message": HARM,
    "Consequences": [{"Harm": "stop-tasks", "Message": HARM, "IsQuestion": True}],
}
DIALOGS = find_dialogs()
CASES = [
    pytest.param(row, user, id=f"{row.dialog}-{role}-{i}")
    for i, row in enumerate(ROWS)
    for user, role in ((ADMIN, "admin"), (MEMBER, "restricted"))
    if user == ADMIN or not row.admin
]


@pytest.fixture(scope="module")
def names(site, tmp_path_factory):
    """Fill the cluster, and provide the names of its objects by their IDs."""
    lab = site.cluster.lab
    git = run_git_server(lab.data / "git", CLIENT_ADDRESS, GIT_PORT, lab.switch().enter)
    with git as git_server, run_receiver(lab):
        create_objects(site, git_server, tmp_path_factory.mktemp("objects"))
        yield list_names(site)


@pytest.fixture(scope="module")
def users(site, browser, names):  # noqa: ARG001 -- the users are among the objects
    """A tab and a client of the API for each user."""
    found = {}
    for name in (ADMIN, MEMBER):
        tab = Tab(browser, site.origin())
        tab.sign_in(name, PASSWORD)
        found[name] = SimpleNamespace(tab=tab, client=sign_in(site, name))
    return found


def open_dialog(tab, row, ids):
    """Open a row's dialog, and fill it in."""
    tab.open(row.page.format_map(ids))
    if row.before:
        row.before(tab)
    tab.page.locator("main, dialog").get_by_role(
        "button", name=row.button, exact=True
    ).first.click()
    expect(tab.dialog.locator("h2")).to_have_text(DIALOGS[row.dialog])
    tab.fill(row.values)
    if row.after:
        row.after(tab)


def succeed(row):
    """Return a response with a warning."""
    is_object = isinstance(row.answer, dict)
    return respond(200, {"Warnings": [WARNING]} | row.answer if is_object else row.answer)


def use_dialog(user, row, ids):
    """Confirm a dialog, which is refused at first. Return its command and its changes."""
    tab = user.tab
    stubs = {path.format_map(ids): stub for path, stub in row.stubs.items()}
    recorder = Recorder(user.client, stubs, lambda _: respond(409, {"message": REFUSAL}))
    submit = tab.dialog.locator("button[type=submit]")
    with recorder.intercept(tab.page):
        try:
            open_dialog(tab, row, ids)
            submit.click()
            expect(tab.dialog.get_by_text(REFUSAL)).to_be_visible()
            if row.asks:
                recorder.reply = lambda _: respond(409, QUESTION)
                submit.click()
                expect(tab.dialog.get_by_text(HARM)).to_be_visible()
            command = tab.dialog.locator(".command code").last.inner_text()
            recorder.changes.clear()
            recorder.reply = lambda _: succeed(row)
            submit.click()
            if isinstance(row.answer, dict):
                expect(tab.page.get_by_text(WARNING)).to_be_visible()
            else:
                expect(submit).to_have_count(0)
        finally:
            # pytest shows this if the test has failed.
            print(tab.page.locator("main, dialog").last.inner_text()[:3000])
    return command, recorder.changes


def run_command(user, row, command, folder, changes_expected):
    """Return the changes of a command line."""
    for name, content in row.files.items():
        (folder / name).write_text(content)
    recorder = Recorder(user.client, row.stubs, lambda _: succeed(row))
    print(command, recorder.run(f"{command} {row.typed}", folder, row.stdin, changes_expected))
    return recorder.changes


@pytest.mark.integration
@pytest.mark.parametrize(("row", "name"), CASES)
def test_dialog(users, names, row, name, tmp_path):
    """It shows a refusal and a warning, and its command sends the same changes."""
    user = users[name]
    user.tab.errors.clear()
    command, sent = use_dialog(user, row, {name: key for key, name in names.items()})
    typed = run_command(user, row, command, tmp_path, len(sent))
    of_dialog = [normalize(request, names) for request in sent]
    of_command = [normalize(request, names) for request in typed]
    if row.differs:
        row.differs(of_dialog)
        row.differs(of_command)
    assert of_dialog
    assert of_dialog == of_command
    assert user.tab.errors == []


def test_every_dialog_has_a_row():
    """A new call of `openAction` needs a row in the table."""
    assert sorted({row.dialog for row in ROWS} | WITHOUT_ROW.keys()) == sorted(DIALOGS)
