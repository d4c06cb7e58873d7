"""An application with PostgreSQL is broken in five ways, and repaired in the browser.

Each time the first page shows it, and one more click leads to the cause and its remedy.
"""

import contextlib
import re
import shutil
import threading
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.integration.backups.conftest import find_content
from tests.integration.cluster.conftest import _eventually
from tests.long.application.images import make_image
from tests.ui.callers import signed_in
from tests.ui.test_alerts import URL, receiver  # noqa: F401 -- a fixture
from tests.ui.test_applications import fill_application, step
from tests.ui.test_git import server  # noqa: F401 -- a fixture
from tests.ui.test_pages import faults_of

pytestmark = [pytest.mark.integration, pytest.mark.long]

HOSTS = (1, 0)
PROGRAMS = {
    "bin/sql": '#!/bin/sh\nexec /usr/lib/postgresql/15/bin/psql -h db -U postgres -Atc "$1"\n',
    "bin/database": """\
#!/bin/sh
PATH=/usr/lib/postgresql/15/bin:$PATH
[ -e /data/PG_VERSION ] || { initdb -N -D /data; echo host all all all trust >>/data/pg_hba.conf; }
exec postgres -D /data -k /tmp -h '*'
""",
}
COMPOSE = """\
services:
  web:
    build: {context: ., args: {THEME: "${THEME:-}"}}
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy: {update_config: {monitor: 3s}}
  migrate:
    build: {context: ., args: {THEME: "${THEME:-}"}}
    command: sh /app/migrate
    restart: "no"
    depends_on:
      db: {condition: service_healthy}
  db:
    image: IMAGE
    command: /bin/database
    user: postgres
    stop_signal: SIGINT
    volumes: ["data:/data"]
    healthcheck:
      test: /usr/lib/postgresql/15/bin/pg_isready -h 127.0.0.1
      interval: 1s
      start_period: 2m
volumes:
  data:
"""
DOCKERFILE = """\
FROM IMAGE
ARG THEME
COPY . /app/
COPY --chmod=755 page /www/cgi-bin/index.cgi
EXPOSE 8000
STOPSIGNAL KILL
CMD ["sh", "/app/start"]
"""
START = "exec busybox httpd -f -p 8000 -h /www"
MIGRATE = "sql \"CREATE TABLE IF NOT EXISTS notes AS SELECT 'milk' AS body\""
PAGE = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\necho {} $(sql 'TABLE notes')\n"
BROKEN_PAGE = "#!/bin/sh\necho 'KeyError: cart' >&2\nprintf 'Status: 500 Error\\r\\n\\r\\n'\n"


class Shop:
    """A user's application, with the tab in which they look after it."""

    def __init__(self, site, git_server, tab, name, collection):
        self.site, self.tab, self.name, self.faults = site, tab, name, []
        image, data = f"{name}-base:1", site.cluster.lab.data
        if not (archive := data / "postgres.tar").exists():
            owners = {"users": {"postgres": 999}, "homes": {"data": "postgres"}}
            make_image(archive, ("postgresql-15",), programs=PROGRAMS, **owners)
        site.swarm("image", "import", str(archive), image)
        site.swarm("image", "move", "--collection", collection, image)
        self.dockerfile = DOCKERFILE.replace("IMAGE", image)
        self.repository = git_server.create(name)
        files = {"compose.yaml": COMPOSE.replace("IMAGE", image), "Dockerfile": self.dockerfile}
        self.push("Open", files | {"start": START, "migrate": MIGRATE, "page": PAGE.format("v1")})
        values = {"Repository": self.repository.url, "Host name": f"{name}.test", "Service": "web"}
        fill_application(tab, "Git repository", values)
        tab.main.get_by_label("Collection").select_option(collection)
        if tab.button("Enable proxy").count():
            tab.act("Enable proxy")
        tab.act("Review and create")
        expect(step(tab, "Last deployment")).to_contain_text("Succeeded")
        tab.section("Git")
        tab.act("Settings", {"Check every": "1s"})
        self.ca = data / "proxy.pem"
        self.ca.write_text(site.get("/proxy/v1/ca")["Certificate"])
        self.expect_well("v1")

    def push(self, message, files):
        """Commit files."""
        self.repository.commit(files, message=message)

    def visit(self):
        """Return the site's page; "" if it fails."""
        return self.site.fetch(f"https://{self.name}.test/", self.ca).strip()

    def find_row(self):
        """Return the application's row on the first page."""
        self.tab.go("Applications")
        return self.tab.row(self.name)

    def expect_well(self, version):
        """Wait until a version serves its data, and the first page says so."""
        _eventually(lambda: self.visit() == f"{version} milk", what=f"{version} serves")
        expect(self.find_row().locator(".badge")).to_have_text("Running")

    def follow(self, state, cause, picture):
        """Wait for a state on the first page, and find its cause with one click."""
        expect(self.find_row().locator(".badge")).to_have_text(state)
        self.look(f"{picture}-first")
        self.tab.link(self.name).click()
        expect(self.tab.main).to_contain_text(cause)
        expect(self.tab.main.locator(".notice", has_text=re.compile("swarm [a-z]"))).to_have_count(
            0
        )
        self.look(picture)

    def look(self, picture):
        """Check the open page."""
        self.faults += faults_of(self.tab, f"{self.name}-{picture}")

    def press(self, name):
        """Confirm the dialog of a button, and return its command."""
        self.tab.main.get_by_role("button", name=name).first.click()
        return self.tab.submit()

    @contextlib.contextmanager
    def visitors(self):
        """Send requests during a block."""
        stop = threading.Event()

        def keep_visiting():
            while not stop.wait(0.3):
                self.visit()

        (thread := threading.Thread(target=keep_visiting)).start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


def set_up_backups(tab, folder):
    """The private key is in no request, and no target is set before its file is chosen."""
    bodies = []
    tab.page.on("request", lambda request: bodies.append(request.post_data or ""))
    tab.go("Backups")
    tab.link("Set up backups").click()
    tab.main.get_by_label("Provider").select_option("directory")
    tab.main.get_by_label("Path").fill(str(folder / "target"))
    expect(tab.button("Test and set")).to_be_disabled()
    with tab.page.expect_download() as download:
        tab.button("Create and download a key").click()
    expect(tab.button("Test and set")).to_be_disabled()
    download.value.save_as(key := folder / "backup.key")
    tab.main.get_by_label("Saved key file").set_input_files(key)
    expect(tab.main).to_contain_text("backup.key will open the backups")
    faults = faults_of(tab, "backup-target")
    tab.button("Test and set").click()
    tab.dialog.locator("button[type=submit]").click()
    expect(tab.dialog.get_by_role("alert")).to_contain_text(str(folder / "target"))
    (folder / "target").mkdir()
    tab.dialog.locator("button[type=submit]").click()
    expect(tab.dialog).to_contain_text("is on the same disk")
    tab.dialog.locator("button[type=submit]").click()
    expect(tab.dialog).to_contain_text("The target has passed its test")
    faults += faults_of(tab, "backup-tested")
    tab.dialog.get_by_role("button", name="Done").click()
    secret = Path(key).read_text().splitlines()[1]
    assert [body for body in bodies if secret[24:] in body or "PRIVATE" in body] == []
    return faults


def break_build(shop):
    """The build needs a variable."""
    check = 'RUN [ -n "$THEME" ] || { echo "no theme for $((6 * 7))"; false; }\n'
    shop.push("Add a theme", {"Dockerfile": shop.dockerfile + check, "page": PAGE.format("v2")})
    shop.follow("Deploy failed", "no theme for 42", "build")
    assert shop.visit() == "v1 milk"
    shop.tab.link("Edit the variables").click()
    shop.tab.act("Set variables", {"Variables": "THEME=dark"})
    shop.tab.act("Deploy again")
    shop.expect_well("v2")


def break_migration(shop):
    """The migration needs a table."""
    shop.push("Add tags", {"migrate": "sql 'TABLE tags'", "page": PAGE.format("v3")})
    shop.follow("Deploy failed", 'relation "tags" does not exist', "migration")
    expect(shop.tab.button("Resume")).to_have_count(0)
    shop.tab.button("Skip the migration").click()
    expect(shop.tab.dialog).to_contain_text(f"although {shop.name}_migrate has failed")
    shop.tab.page.keyboard.press("Escape")
    assert shop.visit() == "v2 milk"
    shop.site.swarm("exec", f"{shop.name}_web.1", "sql", "CREATE TABLE tags ()")
    assert shop.press("Run the migration again").endswith(f"--force {shop.name}_migrate")
    shop.expect_well("v3")


def break_start(shop):
    """The new version exits at once."""
    shop.push("Use Markdown", {"start": "echo No module named mark$(echo down) >&2; exit 1"})
    shop.follow("Deploy failed", "No module named markdown", "crash")
    assert "stack rollback" in shop.press("Roll back to revision")
    shop.expect_well("v3")


def break_requests(shop):
    """The new version passes its rollout without requests, and then fails them all."""
    shop.push("Add a cart", {"start": START, "page": BROKEN_PAGE})
    shop.tab.open(f"/stacks/{shop.name}/deployments")
    expect(shop.tab.row("Add a cart")).to_contain_text("Succeeded")
    with shop.visitors():
        expect(shop.find_row()).to_contain_text("100.0%")
        expect(shop.tab.main.locator(".open-alerts")).to_contain_text("get a 5xx status")
        shop.follow("Failing", "KeyError: cart", "errors")
        expect(shop.tab.page.get_by_role("link", name=re.compile(r"^Alerts\s*\d"))).to_be_visible()
        shop.tab.main.locator(".notice").get_by_role("button", name="Roll back").click()
        shop.tab.submit()
        shop.expect_well("v3")
    shop.tab.open(f"/stacks/{shop.name}/history")
    expect(
        shop.tab.main.get_by_role("img", name=re.compile("Requests: at most [1-9]"))
    ).to_be_visible()
    expect(shop.tab.main.locator(".chart-crash").first).to_be_attached()
    shop.look("history")


def steer_database(shop, button, state):
    """Stop or start it."""
    shop.tab.open(f"/services/{shop.name}_db")
    shop.tab.act(button)
    expect(shop.tab.main.locator(".page-header .badge")).to_have_text(state)


def lose_volume(shop):
    """It is removed by mistake, and later vanishes from the disk."""
    tab, volume = shop.tab, f"{shop.name}_data"
    tab.open(f"/stacks/{shop.name}/backups")
    tab.act(f"Back up now: {volume} on m1")
    expect(tab.row(f"Backup of volume {volume}").first).to_contain_text(
        re.compile("Done.*just now")
    )
    expect(shop.find_row()).to_contain_text("On the same disk")
    steer_database(shop, "Stop", "Stopped")
    expect(tab.row("Stopping")).to_have_count(0)
    tab.go("Volumes")
    tab.act(f"Remove {volume}")
    tab.go("Trash")
    expect(tab.row(volume)).to_have_count(1)
    shop.look("trash")
    shop.follow("Volume missing", "would start with an empty one", "removed")
    tab.open(f"/services/{shop.name}_db")
    tab.button("Start").click()
    expect(tab.dialog).to_contain_text("would start with an empty one")
    tab.page.keyboard.press("Escape")
    shop.press("Restore from the trash")
    # Until the node has reported the volume, the next dialog would still have its warning.
    expect(tab.main.locator(".page-header .badge")).to_have_text("Stopped")
    steer_database(shop, "Start", "Running")
    shop.expect_well("v3")

    steer_database(shop, "Stop", "Stopped")
    expect(tab.row("Stopping")).to_have_count(0)
    shutil.rmtree(find_content(shop.site.cluster, "m1", volume).parent)
    steer_database(shop, "Start", "Volume missing")
    shop.follow("Volume missing", f"wait for the missing volume {volume}", "vanished")
    shop.press("Restore the backup")
    shop.expect_well("v3")


def start_empty(shop):
    """The last resort gives the database a new volume."""
    steer_database(shop, "Stop", "Stopped")
    expect(shop.tab.row("Stopping")).to_have_count(0)
    shutil.rmtree(find_content(shop.site.cluster, "m1", f"{shop.name}_data").parent)
    steer_database(shop, "Start", "Volume missing")
    shop.press("Start empty")
    expect(shop.tab.main.locator(".page-header .badge")).to_have_text("Running")
    assert shop.visit() == "v3"


def break_and_repair(shop):
    """Go through all five."""
    for breakage in (break_build, break_migration, break_start, break_requests, lose_volume):
        breakage(shop)
    shop.tab.open(f"/stacks/{shop.name}/revisions")
    expect(shop.tab.row("Rollback to revision")).to_have_count(2)
    assert shop.faults == []


def test_an_administrator(site, server, receiver, admin, tmp_path):  # noqa: F811 -- fixtures
    """They begin with an empty cluster, and the browser's key opens the backups."""
    expect(admin.main).to_contain_text("No applications yet")
    site.post("/access/v1/collections", {"Path": "/Shared/shop"})
    shop = Shop(site, server, admin, "shop", "/Shared/shop")
    expect(shop.find_row()).to_contain_text("Not set up")
    shop.faults += set_up_backups(admin, tmp_path)
    site.swarm("backup-target", "run")
    site.swarm("backup-target", "drill", "--identity", str(tmp_path / "backup.key"))
    admin.open("/alerts/channels")
    admin.button("Add channel").click()
    admin.fill({"Name": "ops", "URL": f"{URL}/hook"})
    admin.dialog.locator("button[type=submit]").click()
    admin.dialog.get_by_role("button", name="Done").click()
    break_and_repair(shop)
    assert any("route-errors" in request["body"] for request in receiver.read("/hook"))
    start_empty(shop)


def test_a_restricted_user(site, server, admin, new_tab, tmp_path):  # noqa: F811 -- a fixture
    """They see no other application."""
    if not site.get("/backups/v1/status")["HasTarget"]:
        assert set_up_backups(admin, tmp_path) == []
    admin.open("/profile")
    site.add_user("alice")
    site.post("/access/v1/collections", {"Path": "/Shared/notes"})
    grant = {"Subject": "alice", "Role": "restricted-control", "Collection": "/Shared/notes"}
    site.post("/access/v1/grants", grant)
    site.swarm("proxy", "enable")
    site.swarm("domain", "assign", "notes.test", "/Shared/notes")
    site.swarm("service", "create", "-d", "--no-resolve-image", "--name", "payroll", "web:1")
    shop = Shop(site, server, signed_in(new_tab, "alice"), "notes", "/Shared/notes")
    expect(shop.tab.main.locator("tbody tr")).to_have_count(1)
    break_and_repair(shop)
