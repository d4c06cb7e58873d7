"""What a commit's files can read, and what becomes of them."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from node.git.adapt import list_routes, write_compose_file
from node.git.deploy import read_commit
from node.git.loading import Notes
from proto.deployments.gitwire import CommitJob, ReviewFacts
from proto.errors import SwarmError
from stack.report import LoadError

PRIVATE = "not-for-commits"
WEB = "services: {web: {image: web, %s}}"
BUILD = "services: {web: {build: {%s}}}"


@pytest.fixture
def load(tmp_path):
    """Load a checkout of texts and links, beside which lies a directory `outside`."""
    outside, root = tmp_path / "outside", tmp_path / "git/app/checkout"
    outside.mkdir()
    root.mkdir(parents=True)
    (outside / "env").write_text(f"VALUE={PRIVATE}\n")
    (outside / "compose.yml").write_text(WEB % f"command: {PRIVATE}")
    (outside / "Dockerfile").write_text(f"FROM {PRIVATE}\n")

    def load_files(files, **settings):
        for name, content in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, Path):
                (root / name).symlink_to(str(content).replace("OUT", str(outside)))
            else:
                (root / name).write_text(content.replace("OUT", str(outside)))
        job = CommitJob(stack="app", collection="/", socket="", root=str(root), **settings)
        console = SimpleNamespace(warn=print, line=print)
        loaded, load_files.builds = read_commit(console, job, Notes([]))
        if loaded.problems:
            raise LoadError(list(loaded.problems), loaded.manifest)
        load_files.unset = loaded.substitutions
        return loaded.manifest["services"]

    return load_files


@pytest.mark.parametrize("way", ["OUT", "../../../outside", "link"])
@pytest.mark.parametrize(
    "text",
    [
        "include: [@/compose.yml]",
        "include: [{path: inner.yml, env_file: @/env}]",
        "include: [{path: inner.yml, project_directory: @}]",
        "services: {web: {extends: {file: @/compose.yml, service: web}}}",
        WEB % "env_file: @/env",
        WEB % "env_file: [{path: @/env, required: false}]",
        WEB % "label_file: @/env",
        WEB % "secrets: [s]" + "\nsecrets: {s: {file: @/env}}",
        WEB % "configs: [c]" + "\nconfigs: {c: {file: @/env}}",
        BUILD % "context: @",
        BUILD % "context: ., dockerfile: @/Dockerfile",
        BUILD % "context: ., additional_contexts: {more: @}",
        BUILD % "context: ., secrets: [s]" + "\nsecrets: {s: {file: @/env}}",
    ],
)
def test_no_path_leads_outside(load, text, way):
    """By an absolute path, by `..` or through a link."""
    files = {"inner.yml": WEB % "env_file: env", "env": "", "Dockerfile": "FROM scratch"}
    with pytest.raises(SwarmError, match="outside the repository") as caught:
        load(files | {"compose.yml": text.replace("@", way), "link": Path("OUT")})
    assert PRIVATE not in str(caught.value)


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yml": Path("OUT/compose.yml")},
        {"Dockerfile": Path("OUT/Dockerfile")},
        {"Dockerfile": "FROM scratch", ".dockerignore": Path("OUT/env")},
        {"compose.yml": WEB % "env_file: a", "a": Path("b"), "b": Path("OUT/env")},
    ],
)
def test_file_that_is_found_by_its_name_is_no_link_to_the_outside(load, files):
    """Nor is a link to such a link."""
    with pytest.raises(SwarmError, match="outside the repository"):
        load(files)


def test_variables_come_from_the_stack_and_the_checkout_alone(load, monkeypatch):
    """Links within the checkout work."""
    monkeypatch.setenv("VALUE", PRIVATE)
    text = WEB % "command: ['$A', '$B', '${VALUE:-}', '$STACK_HOST'], environment: [VALUE]"
    files = {"app/compose.yml": text, "app/.env": Path("../env"), "env": "A=file\nB=file"}
    web = load(files, directory="app", values={"A": "stored"}, host="app.test")["web"]
    assert web["command"] == ["stored", "file", "", "app.test"]
    assert PRIVATE not in repr(web)


def test_linked_dotenv_is_not_read(load):
    """It counts as unreadable."""
    files = {"compose.yml": WEB % "command: '${VALUE:-}'", ".env": Path("OUT/env")}
    assert PRIVATE not in repr(load(files))


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({}, "neither a compose.* nor a Dockerfile"),
        ({"compose.yml": "services: {}"}, "no services"),
        ({"compose.yml": WEB % "volumes: ['./www:/www']"}, "nodes have no checkout"),
        ({"compose.yml": BUILD % "context: 'https://git.test/a.git'"}, "a path in the repository"),
        ({"compose.yml": BUILD % "context: ., ssh: [default]"}, "no SSH agent"),
        ({"compose.yml": WEB % "user: $KEY"}, "can only feed a secret"),
    ],
)
def test_what_cannot_work_is_explained(load, files, message):
    """An empty file would otherwise remove all services."""
    with pytest.raises(SwarmError, match=message):
        load(files, secrets={"KEY": "sesame"})


def test_lone_dockerfile_gets_the_variables_and_the_host(load):
    """A value stays text."""
    settings = {"values": {"A": "$B: 'x'"}, "secrets": {"KEY": "k"}, "host": "app.test"}
    app = load({"Dockerfile": "FROM x\nEXPOSE 1\nexpose 3000/tcp"}, adds_route=True, **settings)[
        "app"
    ]
    assert app["environment"] == {"A": "$B: 'x'"}
    assert [secret["source"] for secret in app["secrets"]] == ["KEY"]
    assert app["deploy"]["labels"] == {"swarm.route": "app.test:3000"}


def test_preview_gets_its_host_and_image_names_and_no_ports(load):
    """A route to any other host stays, for the leader to refuse."""
    text = """services:
      web:
        build: .
        image: shop:1
        ports: ["80:80"]
        deploy: {labels: {swarm.route: "app.test/api:80 www.app.test:80 other.test:80"}}
      worker: {image: "shop:1"}
    """
    web, worker = load(
        {"compose.yml": text, "Dockerfile": "FROM x"},
        is_preview=True,
        host="x.app.test",
        production_hosts=("app.test", "www.app.test"),
    ).values()
    assert web["deploy"]["labels"] == {"swarm.route": "x.app.test/api:80 other.test:80"}
    assert (web["image"], worker["image"], web.get("ports")) == ("app_web:git", "app_web:git", None)


def test_vanished_compose_file_is_refused_unless_forced(load):
    """A Dockerfile that was always alone is deployed, also without a former variable."""
    files, last = {"Dockerfile": "FROM scratch"}, {"compose.yaml": WEB % ""}
    with pytest.raises(SwarmError, match=r"from compose\.yaml.*--compose-file.*--force app"):
        load(files, last_files=last)
    assert list(load(files, last_files=last, is_forced=True)) == ["app"]
    job = CommitJob(stack="app", collection="/", socket="", values={"A": "1"}, secrets={"B": "2"})
    generated = {"compose.yaml": write_compose_file(job)}
    assert list(load(files, last_files=generated, last_variables=("A", "B"))) == ["app"]
    assert list(load({"docker-compose.yml": WEB % ""}, last_files=last)) == ["web"]
    with pytest.raises(SwarmError, match="has another compose file"):
        load({"docker-compose.yml": "services: {stale: {image: web}}"}, last_files=last)


def test_override_with_another_stem_is_applied_but_changes_no_deployed_stack(load):
    """It may have lain there unread."""
    base = {"compose.yaml": WEB % ""}
    files = base | {"docker-compose.override.yml": "services: {more: {image: web}}"}
    assert list(load(files)) == list(load(files, last_files=files)) == ["web", "more"]
    with pytest.raises(SwarmError, match=r"deployed without docker-compose\.override\.yml"):
        load(files, last_files=base)


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yml": WEB % "command: 'run ${KEY} ${KEY:-x}'"},
        {"compose.yml": WEB % "environment: [KEY]"},
        {"compose.yml": BUILD % "context: ., args: [KEY]"},
        {"compose.yml": WEB % "command: $URL", ".env": "URL=db://${KEY}@db"},
        {"compose.yml": WEB % "env_file: env", "env": "URL=db://$KEY@db"},
        {"compose.yml": WEB % "env_file: env", "env": "KEY"},
    ],
)
def test_lost_variable_is_reported_to_the_leader(load, files):
    """One that never had a value is no loss."""
    load(files, last_variables=("KEY", "UNUSED"))
    assert load.unset == {"KEY": "empty"}
    for settings in ({}, {"last_variables": ("KEY",), "values": {"KEY": ""}}):
        load(files, **settings)
        assert load.unset == {}


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yml": WEB % "command: 'run ${KEY:-x} ${KEY-} $$KEY'"},
        {"compose.yml": WEB % "command: $KEY", ".env": "KEY=moved"},
        {"compose.yml": WEB % "command: $URL", ".env": "KEY=moved\nURL=$KEY"},
        {"compose.yml": WEB % "env_file: env", "env": "# $KEY\nA='$KEY'\nB=${KEY:-x}"},
    ],
)
def test_variable_with_a_default_or_another_source_is_not_lost(load, files):
    """Nor is one that only a comment or a literal names."""
    assert list(load(files, last_variables=("KEY",))) == ["web"]


def test_all_problems_of_the_files_come_at_once(load):
    """Each bind mount is named."""
    text = WEB % "volumes: ['./a:/a', './b:/b'], portz: 1" + "\nsecrets: {s: {file: OUT/env}}"
    with pytest.raises(SwarmError, match=r"(?s)portz.*outside.*at /a.*at /b.*--compose"):
        load({"compose.yml": text})


@pytest.mark.parametrize(
    ("other", "routes"),
    [
        ("ports: ['443:443', '80:80']", {"other": ["app.test:80"]}),
        ("ports: ['8080:81'], depends_on: [app]", {"other": ["app.test:81"]}),
        ("ports: ['8080:80']", {"app": ["app.test:3000"]}),
    ],
)
def test_host_of_a_project_goes_to_its_front_end(load, other, routes):
    """Not to a tool that merely has a web port."""
    text = f"services: {{app: {{build: ., expose: [3000]}}, other: {{image: a, {other}}}}}"
    job = {"host": "app.test", "adds_route": True, "origin": "a/b", "review": ReviewFacts()}
    services = load({"compose.yml": text}, **job)
    assert {name: list_routes(row) for name, row in services.items() if list_routes(row)} == routes
    assert bool(services["other"]["ports"]) == ("8080" in other)


def test_repository_without_a_dockerfile_gets_one(load, tmp_path):
    """Unless it has lost its own. Plain variables are build arguments."""
    files = {"requirements.txt": "flask", "app.py": "app = Flask(__name__)"}
    settings = {"values": {"A": "1"}, "host": "app.test", "adds_route": True}
    app = load(files, **settings)["app"]
    dockerfile = load.builds["app"].settings["dockerfile_inline"]
    assert ("ARG A\n" in dockerfile, "0.0.0.0:$PORT app:app" in dockerfile) == (True, True)
    assert list_routes(app) == ["app.test:8000"]
    assert "**/.env\n" in (tmp_path / "git/app/checkout/.dockerignore").read_text()
    job = CommitJob(stack="app", collection="/", socket="")
    assert load({}, last_files={"compose.yaml": write_compose_file(job, "FROM a\n\nRUN $b\n")})
    with pytest.raises(SwarmError, match="which this commit lacks"):
        load({}, last_files={"compose.yaml": write_compose_file(job)})
