"""A template becomes an ordinary project, and its later changes are merged into that."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from proto.errors import InvalidError
from stack.document import read_document
from stack.templates.translating import Origin, translate

WIKI = """\
# slogan: Pages for a team
# tags: notes, docs
# port: 3000

services:
  wiki:
    image: wiki:1
    environment:
      - SERVICE_URL_WIKI_3000
      - URL=$SERVICE_URL_WIKI/home
      - DB=postgres://$SERVICE_USER_DB:${SERVICE_PASSWORD_64_DB}@db/${DB_NAME:-wiki}
      - KEY=${SERVICE_HEX_32_KEY}
      - MAIL=${MAIL_HOST:?}
      - HOME
    volumes:
      - pages:/pages
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - {type: bind, source: ./start.sh, target: /start.sh, content: "echo $SERVICE_REALBASE64_X"}
  db:
    image: postgres:18
    environment: {POSTGRES_DB: $DB_NAME, DEBUG: false}
"""
ORIGIN = Origin("catalog", "wiki", "0" * 40, "wiki.example.com")


def test_dialect_is_translated():
    """No variable of the user's shell is read."""
    project = translate(WIKI, ORIGIN)
    file = read_document(project.files["compose.yaml"], "").value
    wiki, host = file["services"]["wiki"], "${STACK_HOST:-wiki.example.com}"
    assert file["x-generate"] == {
        "SERVICE_HEX_32_KEY": {"bytes": 16, "encoding": "hex"},
        "SERVICE_PASSWORD_64_DB": {"length": 64},
        "SERVICE_REALBASE64_X": {"bytes": 32, "encoding": "base64"},
    }
    assert wiki["deploy"]["labels"] == {"swarm.route": f"{host}:3000"}
    assert wiki["environment"]["URL"] == f"https://{host}/home"
    assert wiki["environment"]["HOME"] == "${TPL_HOME:-}"
    assert wiki["environment"]["SERVICE_REALBASE64_X"] == "${SERVICE_REALBASE64_X}"
    shared = {"POSTGRES_DB": "${TPL_DB_NAME:-wiki}", "DEBUG": "false"}
    assert (file["services"]["db"]["environment"], file["volumes"]) == (shared, {"pages": None})
    assert project.files["files/start.sh"] == "echo $SERVICE_REALBASE64_X"
    assert project.accesses == ["service wiki mounts /var/run/docker.sock of its node"]
    assert project.required == ["TPL_MAIL_HOST"]


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({"env_file": "/etc/shadow"}, "env_file"),
        ({"build": "/"}, "build"),
        ({"volumes": ["~/.ssh:/keys"]}, "~/.ssh"),
        ({"volumes": ["./a/../../b:/keys"]}, "./a/../../b"),
        ({"volumes": ["${HOME}:/keys"]}, "HOME"),
        ({"volumes": [{"source": "/etc/cron.d/a", "content": "x"}]}, "/etc/cron.d/a"),
        ({"environment": ["A=$SERVICE_SUPABASEANON_KEY"]}, "SUPABASEANON"),
        ({"environment": ["SERVICE_URL_A_80=/api"]}, "with a path"),
        ({"environment": 5}, "environment"),
    ],
)
def test_construct_is_refused_by_its_name(keys, named):
    """No key is dropped."""
    with pytest.raises(InvalidError, match="cannot be translated") as caught:
        translate(json.dumps({"services": {"a": {"image": "a", **keys}}}), ORIGIN)
    assert named in caught.value.message


def test_update_merges_into_the_users_edits(tmp_path):
    """With real git, and files as Windows saves them. A conflict is marked."""
    catalog, project = tmp_path / "catalog", tmp_path / "wiki"
    (catalog / "templates/compose").mkdir(parents=True)
    variables = os.environ | {"XDG_CACHE_HOME": str(tmp_path)}

    def publish(text):
        (catalog / "templates/compose/wiki.yaml").write_text(text, "utf-8-sig", newline="\r\n")
        author = ("-c", "user.name=Tester", "-c", "user.email=tester@example.com")
        for words in (("init", "-q"), ("add", "-A"), (*author, "commit", "-qm", "change")):
            subprocess.run(["git", "-C", catalog, *words], check=True)

    def run(folder, *words):
        command = [Path(sys.executable).with_name("swarm"), "template", *words]
        command += [f"--catalog={catalog}"] * (words != ("update",))
        done = subprocess.run(
            command, cwd=folder, env=variables, capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout + done.stderr

    publish(WIKI)
    assert "Pages for a team" in run(tmp_path, "search", "DOCS")[1]
    assert run(tmp_path, "get", "wiki", "--host=wiki.example.com")[0] == 0
    assert "exists" in run(tmp_path, "get", "wiki", "--host=wiki.example.com")[1]
    assert run(project, "update") == (0, "Up to date.\n")
    file = project / "compose.yaml"
    file.write_text(file.read_text().replace("postgres:18", "postgres:18.1"), newline="\r\n")
    publish(WIKI.replace("wiki:1", "wiki:2\n    privileged: true"))
    code, said = run(project, "update")
    assert (code, "wiki has privileged" in said, "docker.sock" in said) == (0, True, False)
    assert ("wiki:2" in file.read_text(), "postgres:18.1" in file.read_text()) == (True, True)
    (project / "files/start.sh").write_text("mine")
    publish(WIKI.replace("echo", "printf"))
    assert [run(project, "update")[0] for _ in range(2)] == [1, 1]
    assert (project / "files/start.sh").read_text() == "mine"
    (project / "files/start.sh.conflict").unlink()
    publish(WIKI.replace("echo", "printf").replace("postgres:18", "postgres:19"))
    assert (run(project, "update")[0], "<<<<<<< yours" in file.read_text()) == (1, True)
