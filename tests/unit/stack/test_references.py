"""Secret variables become placeholders and secrets, and stand in for a missing `.env`."""

import errno
import json

import pytest

from proto.containers.variables import parse_variables
from proto.errors import InvalidError
from stack.conversion.deployment import objects_of
from stack.conversion.requests import Conversion
from stack.loading.manifest import LoadSettings, load
from stack.variables.dotenv import OptionalDotenv
from stack.variables.interpolation import Variables
from stack.variables.secret_references import name_variable_secret
from stack.variables.stored import StoredVariables, list_overridden

STORED = StoredVariables({"TITLE": "Shop", "STACK_HOST": "shop.test"}, ["KEY"])
KEY = "${secret:KEY}"


@pytest.fixture(params=[(False, False), (False, True), (True, False), (True, True)])
def convert(request):
    """Converts a service with both meanings, and with the precedence of the CLI and of git."""
    is_compose, is_git = request.param

    def convert_service(keys, files=(), top="", stored=STORED):
        def read(path):
            if path not in files:
                raise FileNotFoundError(errno.ENOENT, "No such file")
            return files[path]

        first, last = (stored, {}) if is_git else ({}, stored)
        dotenv = OptionalDotenv(lambda: read("/p/.env"), first, ".env", pytest.fail, last)
        variables = Variables(first, dotenv, last)
        settings = LoadSettings(
            directory="/p", home="/", variables=variables, read=read, is_compose=is_compose
        )
        manifest = load([("c.yml", f"{top}\nservices: {{web: {{image: web, {keys}}}}}")], settings)
        assert "\\ud800" not in json.dumps(manifest)
        body, specs = objects_of(Conversion("app", manifest), variables, pytest.fail)
        container = specs["app_web"]["TaskTemplate"]["ContainerSpec"]
        (secret,) = container["Secrets"]
        assert body["SecretVariables"] == {secret["SecretName"]: "KEY"}
        assert list(parse_variables(container["Labels"]).files.values()) == [secret["File"]["Name"]]
        return container

    return convert_service


@pytest.mark.parametrize(
    ("keys", "field", "expected"),
    [
        ("environment: [KEY]", "Env", [f"KEY={KEY}"]),
        ("environment: {A: 'db://a:${KEY}@b/$TITLE'}", "Env", [f"A=db://a:{KEY}@b/Shop"]),
        ("environment: ['A=${KEY:?}${KEY:-d}${NO:-$KEY}${KEY:+y}']", "Env", [f"A={KEY * 3}y"]),
        ("environment: [URL]", "Env", [f"URL=db:{KEY}"]),
        ("env_file: bare.env", "Env", [f"KEY={KEY}"]),
        ("env_file: shell.env", "Env", [f"A=db:{KEY}"]),
        ("<<: *shared", "Env", [f"A={KEY}"]),
        ("extends: {file: base.yml, service: base}", "Args", [KEY]),
        ("""command: 'run -p "$KEY" $URL'""", "Args", ["run", "-p", KEY, f"db:{KEY}"]),
        ("entrypoint: [run, $KEY]", "Command", ["run", KEY]),
        (
            "healthcheck: {test: ping $KEY}",
            "Healthcheck",
            {"Test": ["CMD-SHELL", f"ping {KEY}"], "Retries": 0},
        ),
        ("command: ['$${secret:KEY}', $KEY]", "Args", [KEY, "${secret2:KEY}"]),
    ],
)
def test_a_secret_variable_becomes_a_placeholder(convert, keys, field, expected):
    """Text that looks like one is never listed as one."""
    files = {
        "/p/.env": "URL=db:${KEY}",
        "/p/bare.env": "KEY",
        "/p/shell.env": "export A=$URL",
        "/p/base.yml": "services: {base: {command: $KEY}}",
    }
    assert convert(keys, files, "x-shared: &shared {environment: {A: $KEY}}")[field] == expected


@pytest.mark.parametrize("file", [".env", "./.env", "[{path: .env, required: false}]"])
def test_stack_variables_stand_in_for_a_missing_dotenv(convert, file):
    """The service's own variables still win."""
    assert convert(f"env_file: {file}")["Env"] == [f"KEY={KEY}", "TITLE=Shop"]
    assert convert(f"env_file: {file}, environment: [TITLE=x]")["Env"][1] == "TITLE=x"


def test_other_missing_env_files_are_errors_with_advice(convert):
    """So is `.env`, while the stack has no variables."""
    with pytest.raises(InvalidError, match="list their names under environment"):
        convert("env_file: web/.env")
    with pytest.raises(InvalidError, match="set the stack's variables, which stand in"):
        convert("env_file: .env", stored=StoredVariables({"STACK_HOST": "shop.test"}))


def test_secrets_of_variables_have_distinct_valid_names():
    """Variables may differ only in case, or after 64 characters."""
    names = ["key", "KEY", "K_", "K" * 200, "K" * 201]
    found = {name_variable_secret("app", f"variable:{name}").lower() for name in names}
    assert len(found) == len(names)
    assert all(len(name) <= 64 and name[-1].isalnum() for name in found)


@pytest.mark.parametrize(("shell", "count"), [({"TITLE": "x"}, 0), ({"KEY": "x"}, 1)])
def test_overriding_a_secret_variable_is_reported(shell, count):
    """A laptop's password would otherwise replace the real one without a word."""
    variables = Variables(shell, STORED)
    dict(variables.with_references())
    assert [*list_overridden(variables, STORED, bool).values()].count("secret") == count
