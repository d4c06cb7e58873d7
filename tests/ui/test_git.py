"""Applications from git, delivered in the browser."""

import re
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from lab.image import make_rootfs_tar
from lab.switch import CLIENT_ADDRESS
from tests.integration.cluster.conftest import _eventually
from tests.long.application.images import make_image
from tests.support.gitcluster import DOCKERFILE, GitCluster
from tests.support.gitserver import run_git_server
from tests.ui.callers import signed_in
from tests.ui.site import PASSWORD
from tests.ui.test_applications import fill_application, step
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
TOKEN = "opensesame"
COUNTER = """\
#!/bin/sh
export REDISCLI_AUTH=$(cat /run/secrets/password)
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo "$TITLE, version 1, visit $(redis-cli -h db incr visits)"
"""
SHOP = {
    "compose.yaml": """\
services:
  web:
    build: web
    environment: {TITLE: "${TITLE}"}
    secrets: [password]
    ports: ["8000"]
    deploy: {update_config: {order: start-first, monitor: 1s}}
  db:
    build: db
    secrets: [password]
    volumes: ["data:/data"]
secrets:
  password: {environment: DB_PASSWORD}
volumes:
  data:
""",
    "db/Dockerfile": """\
FROM scratch
ADD rootfs.tar /
WORKDIR /data
CMD echo "requirepass $(cat /run/secrets/password)" | redis-server - --appendonly yes
""",
    "web/Dockerfile": """\
FROM scratch
ADD rootfs.tar /
COPY --chmod=755 counter /www/cgi-bin/index.cgi
EXPOSE 8000
STOPSIGNAL KILL
CMD ["busybox", "httpd", "-f", "-p", "8000", "-h", "/www"]
""",
    "web/counter": COUNTER,
}


@pytest.fixture(scope="module")
def server(site):
    """A git server beside the lab."""
    lab = site.cluster.lab
    with run_git_server(lab.data / "git", CLIENT_ADDRESS, 8090, lab.switch().enter) as found:
        yield found


def create_shop(server):
    """Create a private repository whose web server counts visits in Redis."""
    repository = server.create("shop", TOKEN)
    for service in ("db", "web"):
        (repository.path / service).mkdir()
    make_image(archive := repository.path / "db/rootfs.tar", ("redis-server",), programs={})
    (repository.path / "web/rootfs.tar").hardlink_to(archive)
    repository.commit(SHOP, message="Open the shop")
    return repository


def create_site(server, name, token=""):
    """Create a repository that has a Dockerfile, and no compose file."""
    repository = server.create(name, token)
    make_rootfs_tar(repository.path / "rootfs.tar")
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one"}, message="First post")
    return repository


def count_visits(page, text):
    """Reload the shop until it shows a text, and return the number of that visit."""

    def visit():
        page.reload()
        return re.search(rf"{text}, visit (\d+)", page.locator("body").inner_text())

    return int(_eventually(visit, what=text)[1])


@pytest.mark.capability("an application from git in the web UI")
def test_from_an_empty_cluster_to_a_private_application_on_https(site, server, new_tab):
    """After `swarm web enable`, only the browser and commits are needed."""
    repository = create_shop(server)
    tab = new_tab()
    tab.open(site.setup_path)
    tab.page.get_by_label("Password", exact=True).fill(PASSWORD)
    tab.page.get_by_label("Repeat the password").fill(PASSWORD)
    tab.button("Create administrator").click()
    values = {"Repository": repository.url, "Access token": TOKEN, "Variables": "TITLE=Shop"}
    values |= {"Secret's name": "DB_PASSWORD", "Host name": "shop.test", "Service": "web"}
    fill_application(tab, "Git repository", values)
    tab.act("Enable proxy")
    assert TOKEN not in tab.act("Review and create")
    tab.wait_for("shop")
    expect(step(tab, "Last deployment")).to_contain_text(re.compile("Succeeded.*Open the shop"))
    expect(tab.main.get_by_role("log")).to_contain_text("ADD rootfs.tar")
    expect(step(tab, "Services")).to_contain_text("Running")
    expect(step(tab, "Address")).to_contain_text("Live")
    with tab.page.expect_popup() as popup:
        tab.link("shop.test").click()
    shop = popup.value
    shop.wait_for_url("https://shop.test/")
    visits = count_visits(shop, "Shop, version 1")

    tab.section("Git")
    tab.act("Settings", {"Check every": "1s"})
    repository.commit({"web/counter": COUNTER.replace("version 1", "version 2")}, message="Repaint")
    tab.section("Deployments")
    expect(tab.row("Repaint")).to_contain_text("Succeeded")
    assert count_visits(shop, "Shop, version 2") > visits
    tab.section("Volumes")
    expect(tab.row("shop_data")).to_have_count(1)


def test_a_dockerfile_with_a_wrong_token_a_failed_build_drift_and_a_preview(site, server, admin):
    """Each problem is shown with its cause. Removing the stack ends its previews too."""
    site.swarm("proxy", "enable")
    repository = create_site(server, "blog", TOKEN)
    values = {"Repository": repository.url, "Access token": "wrong", "Host name": "blog.test"}
    fill_application(admin, "Git repository", values)
    admin.button("Review and create").click()
    expect(admin.dialog).to_contain_text("asks for a valid token")
    admin.fill({"Create it despite the problems": True})
    admin.dialog.get_by_role("button", name="Create").click()
    expect(admin.dialog.locator(".outcome")).to_contain_text("The token is sent without encryption")
    admin.dialog.get_by_role("button", name="Done").click()
    expect(admin.main).to_contain_text("asks for a valid token")
    faults = faults_of(admin, "git-unreadable")
    admin.act("Git settings", {"Access token": TOKEN, "Check every": "1s"})
    expect(step(admin, "Address")).to_contain_text(re.compile("Live.*blog.test"))

    repository.commit(
        {"Dockerfile": f"{DOCKERFILE}RUN echo out of $((6 * 7)); false"}, message="Oops"
    )
    expect(step(admin, "Last deployment")).to_contain_text(re.compile("Failed.*Oops"))
    expect(admin.main.get_by_role("log")).to_contain_text("out of 42")
    expect(step(admin, "Address")).to_contain_text("Live")
    faults += faults_of(admin, "git-failed")
    repository.commit({"Dockerfile": DOCKERFILE, "page": "two"}, message="Second post")
    expect(admin.row("Second post")).to_contain_text("Succeeded")
    expect(step(admin, "Services")).to_contain_text("Running")
    faults += faults_of(admin, "git-deployments")

    site.swarm("service", "scale", "-d", "blog_app=2")
    expect(admin.main).to_contain_text("The stack was changed by hand")
    assert admin.act("Deploy again") == "swarm stack redeploy blog"
    expect(admin.main).not_to_contain_text("The stack was changed by hand")
    _eventually(lambda: "1/1" in site.swarm("service", "ls", "--filter", "name=blog_app"))

    repository.commit({"page": "draft"}, "feature/draft")
    admin.section("Git")
    admin.act("Settings", {"Previews": "feature/*", "If a rollout fails": "rollback"})
    assert site.get("/stacks/v1/blog/follow")["OnFailure"] == "rollback"
    expect(admin.row("feature/draft")).to_contain_text(re.compile(r"\.blog\.test.*Deployed"))
    faults += faults_of(admin, "git-settings")
    admin.button("Remove").click()
    expect(admin.dialog).to_contain_text("Preview blog-feature-draft")
    admin.submit()
    admin.wait_for("Application overview")
    expect(admin.row("blog")).to_have_count(0)
    _eventually(lambda: "blog" not in site.swarm("service", "ls"))
    assert faults == []


def test_a_member_gets_a_deploy_key_and_follows_another_address(site, server, new_tab):
    """A stack whose repository was never read can be corrected. Unfollowing leaves it running."""
    site.add_user("alice")
    site.swarm("proxy", "enable")
    site.swarm("domain", "assign", "alice.test", "/Shared/Private/alice")
    alice = signed_in(new_tab, "alice")
    values = {"Repository": f"ssh://git@{CLIENT_ADDRESS}:2222/notes.git", "Variables": "A=1"}
    fill_application(alice, "Git repository", values | {"Host name": "alice.test"})
    alice.button("Review and create").click()
    key = alice.dialog.get_by_text("ssh-ed25519 AAAA").inner_text()
    alice.fill({"Create it despite the problems": True})
    alice.dialog.get_by_role("button", name="Create").click()
    expect(alice.main).to_contain_text(key)
    assert alice.act("Try again") == "swarm stack redeploy notes"
    alice.act("Git settings", {"Repository": create_site(server, "notes").url})
    expect(step(alice, "Address")).to_contain_text(re.compile("Live.*alice.test"))
    expect(alice.main).to_contain_text("/Shared/Private/alice")
    assert "A=1" in site.swarm("exec", "notes_app.1", "env").split()
    alice.section("Git")
    assert alice.act("Stop following") == "swarm stack unfollow notes"
    expect(alice.main).to_contain_text("This stack follows no repository")
    assert "1/1" in site.swarm("service", "ls", "--filter", "name=notes_app")
    site.swarm("stack", "rm", "--detach=false", "notes")  # A later test takes this name.


def test_refused_commit_is_forced_and_its_result_is_listed(admin, site, server):
    """The compose file vanishes, and the Dockerfile takes its place."""
    repository = create_site(server, "moved")
    repository.commit({"compose.yml": "services: {db: {build: .}}"})
    site.swarm("stack", "follow", "moved", "--git", repository.url, "--interval=1s")
    repository.git("mv", "compose.yml", "production.yml")
    repository.commit({})
    admin.open("/stacks/moved/deployments")
    expect(admin.main).to_contain_text("this commit has no compose file")
    force = {"Even if a file or variable is missing": True}
    assert admin.act("Deploy again", force) == "swarm stack redeploy --force moved"
    expect(admin.main).to_contain_text("Removed services: moved_db")


PASTED = """\
services:
  web:
    image: {image}
    environment: {{TITLE: "${{TITLE:?}}", KEY: "${{KEY:?}}"}}
    volumes: ["data:/data"]
volumes: {{data: }}
"""


def prepare_site(site, user, image, host):
    """Import a web server's image. A restricted user is created, and gets it and a host."""
    site.swarm("proxy", "enable")
    make_rootfs_tar(archive := site.cluster.lab.data / "docs.tar")
    command = 'CMD ["httpd", "-f", "-p", "80"]'
    site.swarm("image", "import", "-c", command, "-c", "STOPSIGNAL KILL", str(archive), image)
    if user != "admin":
        site.add_user(user)
        site.swarm("domain", "assign", host, f"/Shared/Private/{user}")
        site.swarm("image", "move", "--collection", f"/Shared/Private/{user}", image)


def accept_refused_commit(tab, repository, name, built):
    """Consent holds for the commit that the dialog has shown. The volume is then mounted again."""
    repository.commit({"docker-compose.yml": built.replace('"data:/data"', "")}, message="Unmount")
    expect(tab.row("Unmount")).to_contain_text("Failed")
    tab.button("Deploy anyway").click()
    repository.commit({"README": "unseen"}, message="Newer")
    expect(tab.row("Newer")).to_contain_text("Failed")
    tab.dialog.get_by_role("button", name="Deploy anyway").click()
    expect(tab.dialog).to_contain_text("A newer commit has arrived")
    tab.page.keyboard.press("Escape")
    tab.button("Deploy anyway").click()
    expect(tab.dialog).to_contain_text(f"{name}_data")
    assert tab.accept() == f"swarm stack redeploy {name} --accept leave-data"
    expect(tab.main).to_contain_text(f"left behind: {name}_data")
    repository.commit({"docker-compose.yml": built}, message="Mount")
    expect(tab.row(re.compile(r"\bMount|\dMount"))).to_contain_text("Succeeded")


@pytest.mark.parametrize("user", ["admin", "mia"])
def test_an_application_keeps_its_data_when_its_source_changes(site, server, admin, new_tab, user):
    """It is pasted, follows git, has a refused commit, and is created again from either source."""
    name, host = f"docs-{user}", f"{user}.test"
    prepare_site(site, user, name, host)
    tab = admin if user == "admin" else signed_in(new_tab, user)
    repository, pasted = create_site(server, name), PASTED.format(image=name)
    built = pasted.replace(f"image: {name}", "build: .")
    repository.commit({"docker-compose.yml": built}, message="From git")

    def paste(who, values):
        fill_application(
            who, "Compose file", {"Application name": name, "Host name": host} | values
        )
        who.write_compose(pasted)
        who.button("Review and create").click()

    def run(script):
        expect(step(tab, "Last deployment")).to_contain_text("Succeeded")
        expect(step(tab, "Address")).to_contain_text(re.compile(f"Live.*{host}"))
        return site.swarm("exec", f"{name}_web.1", "sh", "-c", script)

    def check_and_remove():
        assert run("echo $TITLE $KEY; cat /data/row") == kept
        tab.act("Remove")
        tab.wait_for("Application overview")

    paste(tab, {"Variables": "TITLE=Tea", "Secret's name": "KEY"})
    tab.submit()
    kept = run("echo $TITLE $KEY; echo row | tee /data/row")
    fill_application(tab, "Image", {"Image": name, "Application name": "other", "Host name": host})
    tab.button("Review and create").click()
    expect(tab.main.get_by_role("alert")).to_contain_text(host)
    fill_application(tab, "Git repository", {"Repository": repository.url})
    tab.button("Review and create").click()
    expect(tab.dialog).to_contain_text(re.compile(f"problems.*other_web: route {host}"))

    tab.open(f"/stacks/{name}/git")
    tab.button("Follow a repository").click()
    expect(tab.dialog).to_contain_text(f"--host {host} --service web --port 80")
    tab.fill({"Repository": repository.url, "Check every": "1s", "Container port": ""})
    tab.submit()
    expect(tab.row("From git")).to_contain_text("Succeeded")
    assert run("echo $TITLE $KEY; cat /data/row") == kept

    accept_refused_commit(tab, repository, name, built)
    check_and_remove()

    site.add_user(stranger := f"no-{user}")
    paste(
        stranger := signed_in(new_tab, stranger), {"Variables": "TITLE=a\nKEY=b", "Host name": ""}
    )
    expect(stranger.main.get_by_role("alert")).to_contain_text(f"name {name}_data is taken")

    paste(tab, {})
    expect(tab.dialog).to_contain_text("KEY, TITLE")
    tab.submit()
    check_and_remove()
    fill_application(tab, "Git repository", {"Repository": repository.url, "Host name": host})
    tab.act("Review and create")
    check_and_remove()


NOTES = """\
# slogan: Notes for a team
# port: 80
services:
  notes:
    image: web:1
    environment: [SERVICE_URL_NOTES, LOGIN=$SERVICE_PASSWORD_ADMIN]
    volumes:
      - {type: bind, source: ./motd, target: /motd, content: hello}
      - /etc/hostname:/node:ro
"""


def test_a_template_becomes_an_application_whose_login_can_be_read(site, server, admin, tmp_path):
    """The review names its access to the host."""
    catalog = server.create("catalog")
    (catalog.path / "templates/compose").mkdir(parents=True)
    catalog.commit({"templates/compose/notes.yaml": NOTES})
    site.swarm("update", "--catalog", catalog.url)
    assert "Notes for a team" in site.swarm("template", "search", "team")
    site.swarm("user", "create", "tess")
    asked = SimpleNamespace(manager="m1", host=site.cluster.host, lab=site.cluster.lab)
    site.swarm("client", "create", "tess", "--user=tess", f"--output={tmp_path}/tess")
    assert (
        "Notes for a team"
        in GitCluster.as_user(asked, tmp_path / "tess", "template", "search").stdout
    )
    fill_application(admin, "Template", {"Search": "team", "Host name": "notes.test"})
    admin.main.get_by_label("Template", exact=True).select_option("notes")
    assert faults_of(admin, "template") == []
    admin.button("Review and create").click()
    expect(admin.dialog).to_contain_text("mounts /etc/hostname of its node")
    assert "swarm template get --host notes.test notes notes" in admin.submit()
    admin.wait_for("notes")
    login = _eventually(
        lambda: site.swarm("exec", "notes_notes.1", "sh", "-c", "echo $LOGIN", check=False).strip()
    )
    assert site.swarm("exec", "notes_notes.1", "cat", "/motd") == "hello"
    admin.section("Variables")
    admin.button("Show SERVICE_PASSWORD_ADMIN").click()
    admin.dialog.get_by_role("button", name="Show", exact=True).click()
    expect(admin.dialog).to_contain_text(login)
    assert "SERVICE_PASSWORD_ADMIN" in site.swarm("audit", "--format=json")
