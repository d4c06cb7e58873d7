"""The commands find the files and variables that Compose finds, and know each of its flags."""

import json
import re
import subprocess
from importlib import import_module

import pytest
import yaml

from cli import main
from cli.commands.project.folder import find_folder
from cli.parsing.flags import Flags
from tests.conformance import test_compose

compose, pytestmark = test_compose.compose, test_compose.pytestmark


def _service(name):
    values = "{A: '${A:-no}', B: '${B:-no}', C: '${C:-no}'}"
    return f"services: {{{name}: {{image: i, environment: {values}}}}}"


FILES = {
    "shop/compose.yaml": _service("base"),
    "shop/docker-compose.override.yml": _service("override"),
    "shop/.env": "A=top\nB=top\n",
    "shop/one.env": "A=one\nB=one\nCOMPOSE_PROJECT_NAME=one\n",
    "shop/two.env": "B=two\nC=${A}${B}\n",
    "shop/src/deep/stack.txt": "",
    "shop/front/.env": "A=front\n",
    "blog/.env": "COMPOSE_FILE=deploy/prod.yaml\nCOMPOSE_PROJECT_NAME=blog\nA=top\n",
    "blog/deploy/prod.yaml": _service("prod"),
    "blog/deploy/more.yaml": _service("more"),
    "blog/deploy/.env": "A=inner\nB=inner\nC=${A}\n",
    "wiki/docker-compose.yml": _service("base"),
    "wiki/compose.override.yaml": _service("first"),
    "wiki/docker-compose.override.yml": _service("second"),
}


@pytest.mark.parametrize(
    ("folder", "flags", "shell"),
    [
        ("shop", "", {}),
        ("shop/src/deep", "", {}),
        ("shop/front", "", {"B": "shell"}),
        ("shop", "--env-file one.env --env-file two.env", {}),
        ("shop/front", "--env-file ../two.env", {}),
        ("shop", "", {"COMPOSE_ENV_FILES": "two.env,one.env"}),
        ("shop", "--env-file two.env", {"COMPOSE_ENV_FILES": "one.env"}),
        ("shop", "", {"COMPOSE_DISABLE_ENV_FILE": "true"}),
        ("shop", "-f ../blog/deploy/prod.yaml", {}),
        ("blog", "", {}),
        (
            "blog",
            "",
            {"COMPOSE_FILE": "deploy/more.yaml;deploy/prod.yaml", "COMPOSE_PATH_SEPARATOR": ";"},
        ),
        ("wiki", "", {}),
    ],
)
def test_files_and_variables_are_found_as_by_compose(
    compose, tmp_path, monkeypatch, capsys, *, folder, flags, shell
):
    """The name of the project, its services and their variables are the same."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path / folder)
    for name, value in shell.items():
        monkeypatch.setenv(name, value)
    command = [compose, *flags.split(), "config", "--format=json"]
    wanted = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    words = flags.replace("-f ", "-c ").split()
    assert main.run(["stack", "config", "--compose", *words]) == 0
    found = yaml.safe_load(capsys.readouterr().out)
    chosen = Flags({"file": words[1:] if "-c" in words else []})
    chosen |= {"env-file": words[1::2]} if "--env-file" in words else {}
    assert find_folder(chosen).stack == wanted["name"]
    assert {name: keys["environment"] for name, keys in found["services"].items()} == {
        name: keys["environment"] for name, keys in wanted["services"].items()
    }


@pytest.mark.parametrize(
    "verb", ["up", "down", "run", "exec", "ps", "logs", "start", "stop", "restart"]
)
def test_each_flag_of_compose_is_known(compose, verb):
    """It works, has no work to do, or is refused with what to do instead."""
    entry = main.TABLES["swarm"][verb]
    spec = getattr(import_module(f"cli.{entry.module}"), entry.name)
    ours = {flag.name: flag for flag in (*spec.flags, *spec.habits)}
    text = subprocess.run([compose, verb, "--help"], capture_output=True, text=True, check=True)
    theirs = re.findall(r"(?m)^ {2}(?:-(\w),| {3}) --([\w-]+)( \w)?", text.stdout)
    assert theirs
    for short, name, value in theirs:
        assert short in {"", *(flag.short for flag in ours.values())}, name
        # `--pull` needs no word here, and Compose's help shows one for `--no-tty` by mistake.
        assert bool(ours[name].kind) == bool(value) or name in {"pull", "no-tty"}, name
    assert {"file", "profile", "progress", "project-directory", "project-name"} <= ours.keys()
