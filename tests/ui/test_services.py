"""The pages of stacks and services: each button has its effect on the cluster."""

import re
import shlex
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

MARKUP = "<img src=x onerror=alert(1)>"
WITH_FILES = """\
services:
  web:
    image: web:1
    environment: {VERSION: $TAG}
    configs: [page]
  spare:
    image: web:1
configs:
  page: {file: ./page.html}
"""


def start_service(site, tab, name, *options, command=()):
    """Create a service, and open its page."""
    site.swarm(
        *("service", "create", "--detach", "--no-resolve-image", "--name", name),
        *("--update-monitor", "1s", "--stop-grace-period", "1s", *options, "web:1", *command),
    )
    tab.open(f"/services/{name}")
    tab.wait_for(name)


def test_scale_stop_start_restart_and_remove(site, admin):
    """Each shows its command, and the page follows without a reload."""
    start_service(site, admin, "plain")
    header = admin.main.locator(".page-header")
    assert admin.act("Scale", {"Replicas": "3"}) == "swarm service scale plain=3"
    expect(header).to_contain_text("3 of 3 running")
    expect(admin.main.get_by_role("figure").last).to_contain_text(re.compile(r"limit[\d.]+ [KM]iB"))
    assert admin.act("Stop") == "swarm service stop plain"
    expect(header).to_contain_text("Stopped")
    assert admin.act("Start") == "swarm service start plain"
    expect(header).to_contain_text("3 of 3 running")
    assert admin.act("Restart") == "swarm service restart plain"
    spec = site.get("/services/plain")["Spec"]
    assert (spec["TaskTemplate"]["ForceUpdate"], spec["Labels"]) == (1, {})
    admin.button("Remove").click()
    expect(admin.dialog).to_contain_text("Task plain.3")
    admin.submit()
    admin.wait_for("Services")
    expect(admin.row("plain")).to_have_count(0)


def test_update_is_paused_and_rolled_back(site, admin):
    """The map shows the tasks that still have the previous version."""
    start_service(site, admin, "rolling", "--replicas", "2", "-e", "A=1", "--update-delay", "1h")
    expect(admin.main).to_contain_text("2 of 2 running")
    command = admin.act("Update", {"Environment": "B=it's"})
    assert command == "swarm service update --env-add 'B=it'\\''s' --env-rm A rolling"
    expect(admin.main).to_contain_text("Updating: 1 of 2 tasks replaced")
    admin.act("Pause")
    expect(admin.main).to_contain_text("Update paused: 1 of 2")
    admin.go("Health")
    expect(admin.main.locator(".map-task.outdated", has_text="rolling")).to_have_count(1)
    admin.go("Applications")
    admin.link("rolling").click()
    admin.section("Revisions")
    expect(admin.main.locator(".diff")).to_contain_text("+ ContainerSpec.Env: B=it's")
    admin.main.get_by_role("button", name="Roll back to").click()
    admin.submit()
    assert site.get("/services/rolling")["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["A=1"]


def test_paused_update_resumes(site, admin):
    """The button for the previous spec shows what it will change."""
    start_service(site, admin, "steps", "--replicas", "2", "--update-steps", "1,pause")
    expect(admin.main).to_contain_text("2 of 2 running")
    admin.act("Update", {"Environment": "VERSION=2"})
    assert admin.act("Resume") == "swarm service update --resume steps"
    expect(admin.main.locator(".page-header .badge")).to_have_text("Running")
    expect(admin.row("previous version")).to_have_count(0)
    admin.button("Roll back").first.click()
    expect(admin.dialog).to_contain_text("- TaskTemplate.ContainerSpec.Env: VERSION=2")
    admin.submit()
    assert "Env" not in site.get("/services/steps")["Spec"]["TaskTemplate"]["ContainerSpec"]


def test_pending_and_failed_tasks_say_why(site, admin):
    """Also on the overview."""
    start_service(site, admin, "picky", "--constraint", "node.labels.gpu==yes")
    expect(admin.main.locator(".notice")).to_contain_text("the node has no such label")
    start_service(site, admin, "broken", command=("sh", "-c", "exit 3"))
    expect(admin.row("non-zero exit (3)").first).to_be_visible()
    admin.go("Applications")
    expect(admin.main).to_contain_text("no suitable node")
    expect(admin.main).to_contain_text("non-zero exit (3)")
    site.swarm("service", "rm", "picky", "broken")


@pytest.mark.parametrize("options", [(), ("--tty",)], ids=["framed", "tty"])
def test_logs_and_labels_stay_text(site, admin, options):
    """Logs are merged, searched, downloaded and followed."""
    name = f"talker{len(options)}"
    script = (
        f"echo '{MARKUP}'; printf '\\033[31mred\\033[0m é\\n'; while sleep 1; do echo tick; done"
    )
    options = ("--replicas", "2", "--label", f"note={MARKUP}", *options)
    start_service(site, admin, name, *options, command=("sh", "-c", script))
    admin.section("Settings")
    expect(admin.main).to_contain_text(f"note={MARKUP}")
    admin.section("Logs")
    lines = admin.main.locator(".log-line")
    expect(lines.filter(has_text="tick").nth(3)).to_be_attached()
    admin.main.get_by_label("Search logs").fill("IMG")
    expect(lines).to_contain_text([MARKUP, MARKUP])
    assert admin.main.locator("img").count() == 0
    admin.main.get_by_label("Search logs").fill("é")
    expect(lines).to_have_text([re.compile(rf"{name}\.[12] red é$")] * 2)
    with admin.page.expect_download() as download:
        admin.button("Download").click()
    assert f" {name}.2 | red é\n" in Path(download.value.path()).read_text()
    site.swarm("service", "rm", name)


def test_search_and_download_cover_the_whole_log(site, admin):
    """The line is far above those that the page begins with."""
    script = "echo 'ERROR (payment) 4711'; seq 2000; sleep 9999"
    start_service(site, admin, "far", command=("sh", "-c", script))
    admin.section("Logs")
    expect(admin.main).to_contain_text("Search and Download cover all")
    with admin.page.expect_download() as download:
        admin.button("Download").click()
    assert len(Path(download.value.path()).read_text().splitlines()) == 2001
    admin.main.get_by_label("Search logs").fill("error (pay")
    expect(admin.main.locator(".log-line")).to_have_text([re.compile("4711")])
    admin.main.get_by_label("Until").fill("2020-01-01T00:00")
    expect(admin.main.get_by_role("log")).to_have_text("No line matches.")
    site.swarm("service", "rm", "far")


def test_a_cron_job_has_its_next_run_and_the_logs_of_its_last(site, admin):
    """Between its runs it is scheduled."""
    options = ("--mode", "replicated-job", "--label", "swarm.job.schedule=0 0 1 1 *")
    create = ("service", "create", "-d", "--no-resolve-image", "--name", "report", *options)
    site.swarm(*create, "web:1", "echo", "42 orders")
    expect(admin.row("report")).to_contain_text("Scheduled")
    admin.link("report").click()
    expect(admin.main).to_contain_text("Next run: 1/1/")
    assert admin.act("Run now") == "swarm service update --force report"
    expect(admin.main.get_by_role("table", name="runs")).to_contain_text("Complete")
    assert faults_of(admin, "cron") == []
    admin.link("Log").click()
    expect(admin.main.get_by_role("log")).to_contain_text("42 orders")
    assert faults_of(admin, "cron-log") == []
    site.swarm("service", "rm", "report")


def test_terminal_on_a_worker(site, admin):
    """It has the window's size and true colours, and reports the exit code."""
    start_service(site, admin, "shell", "--constraint", "node.role==worker")
    admin.section("Terminal")
    screen = admin.main.locator(".xterm-rows")
    expect(screen).to_contain_text("#")
    admin.page.keyboard.type("printf '\\033[38;2;1;2;3m%s\\n' $(stty size | tr ' ' x)\n")
    size = screen.get_by_text(re.compile(r"^\d+x1\d\d"))
    expect(size).to_have_css("color", "rgb(1, 2, 3)")
    admin.page.keyboard.type("exit 7\n")
    expect(admin.main).to_contain_text("Exited with 7")
    admin.main.get_by_label("Shell").select_option("zsh")
    expect(admin.main.locator(".toolbar .badge")).to_have_text(re.compile("Failed|Exited with 12"))
    admin.main.get_by_label("Shell").select_option("")
    site.swarm("service", "update", "--force", "shell")
    tasks = admin.main.get_by_label("Task").locator("option")
    expect(tasks).to_have_count(2)
    admin.button("Reconnect").click()
    expect(admin.main.locator(".toolbar .badge")).to_have_text("Connected")
    expect(tasks).to_have_count(1)


def test_stack_with_files_is_deployed_pruned_and_removed(site, admin):
    """The draft survives a visit to another page."""
    admin.link("Deploy stack").click()
    admin.main.get_by_label("Stack name").fill("site")
    admin.write_compose(WITH_FILES)
    problems = admin.main.get_by_role("list", name="Problems")
    expect(problems).to_contain_text("page.html")
    admin.main.get_by_label("Path").fill("./page.html")
    admin.button("Add the file").click()
    admin.main.get_by_label("./page.html", exact=True).fill("<h1>é</h1>")
    admin.main.get_by_label("Variables").fill("TAG=7")
    admin.go("Backups")
    admin.page.go_back()
    expect(admin.main).to_contain_text("No errors")
    commands = admin.act("Review plan").split(" &&\n")
    assert commands == ["swarm stack env set site TAG=7", "swarm stack deploy -c compose.yaml site"]
    admin.wait_for("site")
    admin.section("Logs")
    expect(admin.main.get_by_role("log")).to_contain_text("site_web.1 web 7 is up")

    admin.link("Edit").click()
    expect(admin.main.get_by_role("textbox", name="Compose file")).to_contain_text("$TAG")
    admin.write_compose("services:\n  spare:")
    admin.page.keyboard.type("\nimage: web:1")  # The editor indents it.
    admin.main.get_by_label("Remove services").check()
    admin.button("Review plan").click()
    expect(admin.dialog).to_contain_text(re.compile(r"Remove\s*service site_web"))
    admin.submit()
    expect(admin.row("site_")).to_have_count(1)

    admin.button("Remove").click()
    expect(admin.dialog).to_contain_text("Network site_default")
    assert admin.submit() == "swarm stack rm site"
    expect(admin.main).to_contain_text("Application overview")
    expect(admin.row("site")).to_have_count(0)
    assert site.get("/configs") == []


def test_rejected_plan_marks_the_line_of_its_service(site, admin):
    """Only the leader knows that a port is taken."""
    start_service(site, admin, "holder", "--replicas", "0", "--publish", "8099:80")
    admin.open("/stacks/-/new")
    admin.main.get_by_label("Stack name").fill("clash")
    admin.write_compose(
        "services:\n  a:\n    image: web:1\n  b: {image: 'web:1', ports: ['8099:80']}"
    )
    admin.button("Review plan").click()
    problems = admin.main.get_by_role("list", name="Problems")
    expect(problems).to_contain_text(re.compile("Line 4.*8099"))
    expect(admin.main.locator(".cm-lintRange-error").first).to_contain_text("b")


def test_a_plan_is_not_applied_after_somebody_elses_deployment(site, admin):
    """Variables are read as a .env file is, and the next plan warns of the other revision."""
    compose = "services: {web: {image: web:1, environment: {PW: $PW}, deploy: {replicas: 0}}}"
    admin.open("/stacks")
    admin.link("Deploy stack").click()
    admin.main.get_by_label("Stack name").fill("shared")
    admin.main.get_by_label("Variables").fill('PW="a b" # a comment')
    admin.write_compose(compose)
    admin.button("Review plan").click()
    expect(admin.dialog).to_contain_text(re.compile(r"Create\s*service shared_web"))
    theirs = compose.replace("$PW", "theirs")
    site.cluster.swarm("m1", "stack", "deploy", "-d", "-c", "-", "shared", data=theirs)
    admin.dialog.locator("button[type=submit]").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("has changed since this plan")
    admin.page.keyboard.press("Escape")
    admin.button("Review plan").click()
    expect(admin.dialog).to_contain_text("The stack shared exists already")
    admin.submit()
    container = site.get("/services/shared_web")["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["PW=a b"]


def test_limits_and_ports_are_edited_in_forms(site, admin):
    """The commands that the forms show have the same effect."""
    for name in ("typed", "formed"):
        start_service(site, admin, name, "--replicas", "0", "--limit-cpu", "2", "--publish", "81")
    admin.section("Settings")
    commands = [admin.act("Edit limits", {"CPU limit": "", "Memory limit": "64M"})]
    expect(admin.main).to_contain_text("64 MiB")
    commands.append(admin.act("Edit ports", {"Ports": "5353:53/udp host\n80"}))
    for command in commands:
        site.swarm(*shlex.split(command)[1:-1], "--detach", "typed")
    formed, typed = (site.get(f"/services/{name}")["Spec"] for name in ("formed", "typed"))
    assert formed["TaskTemplate"]["Resources"]["Limits"] == {"MemoryBytes": 64 << 20}
    assert formed["TaskTemplate"]["Resources"] == typed["TaskTemplate"]["Resources"]
    ports = [{p["TargetPort"]: p for p in s["EndpointSpec"]["Ports"]} for s in (formed, typed)]
    assert ports[0] == ports[1]
    assert sorted(ports[0]) == [53, 80]


def test_a_failing_service_shows_its_last_lines(site, admin):
    """The sequences of a link are not among them."""
    script = r"printf 'no \033]8;;https://a.test\033\\database\033]8;;\033\\ here\n' >&2; exit 3"
    start_service(site, admin, "exiting", command=("sh", "-c", script))
    expect(admin.main.get_by_role("alert")).to_contain_text("non-zero exit (3)")
    expect(admin.main.locator(".last-lines")).to_have_text("no database here")
    site.swarm("service", "rm", "exiting")


def test_a_terminal_without_websockets_blames_the_connection(site, admin):
    """The browser's socket goes to a path that refuses the upgrade, as some proxies do."""
    admin.page.add_init_script(
        "WebSocket = class extends WebSocket {"
        "constructor(url, protocols) { super(`wss://${location.host}/ui/`, protocols); } };"
    )
    start_service(site, admin, "unreached")
    admin.section("Terminal")
    expect(admin.main.get_by_role("alert")).to_contain_text("The connection failed")


def test_a_harmful_change_is_explained_and_then_accepted(site, admin):
    """The dry run needs no press, and changes nothing."""
    mount = "source=rows,target=/var/lib/postgresql/data"
    start_service(site, admin, "rows", "--mount", mount)
    admin.button("Scale").click()
    admin.fill({"Replicas": "2"})
    dialog = admin.page.get_by_role("dialog")
    expect(dialog).to_contain_text("would all write to the database in rows")
    assert site.get("/services/rows")["Spec"]["Mode"]["Replicated"]["Replicas"] == 1
    admin.fill({"Replicas": "999999999"})
    assert not admin.await_plan()
    expect(dialog.locator(".notice.warn")).to_contain_text("eplicas")
    admin.fill({"Replicas": "0"})
    assert not admin.await_plan()
    assert site.get("/services/rows")["Spec"]["Mode"]["Replicated"]["Replicas"] == 1
    admin.fill({"Replicas": "2"})
    dialog.get_by_role("button", name="Scale anyway").click()
    expect(admin.main.locator(".page-header")).to_contain_text("2 of 2 running")
    admin.act("Remove")
