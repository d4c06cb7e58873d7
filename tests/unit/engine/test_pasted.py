"""A compose file that a client sends: its errors have lines, and it cannot read the server's."""

import asyncio
import base64
import json

import msgspec
import pytest

from engine.convert.compose import StackMemory, WireCompose, WireConverted
from engine.ui import conversions
from engine.ui.pasted import converted
from proto.errors import InvalidError, TooManyRequestsError

WEB = "services:\n  web:\n    image: web:1\n"


def convert(text, **more):
    """Convert a file for the stack `shop`."""
    return converted("shop", WireCompose(text, **more), ())


def places(problems):
    """Return the file and line of each."""
    return [(problem.file, problem.line) for problem in problems]


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("services:\n  web: [\n", [3]),
        (f"{WEB}    ports: [x]\n    imag: y\n", [4, 5]),
        (f"{WEB}  db:\n    image: db:1\n    networks: [back]\n", [4]),
        (f"{WEB}  db:\n    command: x\n", [4]),
        (f"{WEB}  db:\n    image: UPPER\n", [4]),
        (f"{WEB}    user: ${{NAME:?set it}}\n", [4]),
        (f"{WEB}    volumes: [./data:/data]\n", [2]),
        (f"{WEB}    volumes: ['~/../../data:/data']\n", [2]),
        ("services:\n  web:\n    build: .\n", [2]),
        (f"\ufeff{WEB}    imag: y\n".replace("\n", "\r\n"), [4]),
        ("", [0]),
    ],
)
def test_each_error_has_its_line(text, lines):
    """There is no deployment then, and no message names the made-up directory."""
    result = convert(text)
    assert sorted(places(result.problems)) == [("compose.yaml", line) for line in lines]
    assert result.deployment is None
    assert "pasted>" not in repr(result.problems)


@pytest.mark.parametrize(
    "text",
    [
        f"{WEB}    env_file: PATH\n",
        f"{WEB}    label_file: PATH\n",
        f"{WEB}    extends: {{file: PATH, service: web}}\n",
        f"{WEB}include: [PATH]\n",
        f"{WEB}include: [{{path: other.yaml, env_file: PATH}}]\n",
        f"{WEB}secrets:\n  word: {{file: PATH}}\n",
        f"{WEB}configs:\n  word: {{file: PATH}}\n",
    ],
)
def test_no_key_reads_a_file_of_the_server(text, tmp_path, monkeypatch):
    """By an absolute or a relative path; the response is that for a file that does not exist."""
    (tmp_path / "there").write_text(f"{WEB}# A=private\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for folder in (f"{tmp_path}/", "", "~/", f"{'../' * 40}{tmp_path}/"):
        there, absent = (
            convert(text.replace("PATH", folder + name), files={"other.yaml": WEB})
            for name in ("there", "absent")
        )
        assert there.deployment is None
        assert repr(there).replace("there", "absent") == repr(absent)
        assert "the server's own are never read" in there.problems[0].message


def test_the_servers_variables_are_not_set(tmp_path, monkeypatch):
    """Nor are those of a `.env` in its directory."""
    (tmp_path / ".env").write_text("WORD=private\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WORD", "private")
    result = convert(f"{WEB}    environment: [WORD, 'COPY=${{WORD}}']\n")
    (service,) = result.deployment.services
    assert service.spec["TaskTemplate"]["ContainerSpec"]["Env"] == ["COPY=", "WORD"]
    assert convert(f"{WEB}secrets:\n  word: {{environment: WORD}}\n").deployment is None


def test_files_and_variables_of_the_request_are_used():
    """A variable wins over `.env`, and an error in another file names that file."""
    text = f"{WEB}    env_file: conf/web.env\n    user: $A$B\nsecrets:\n  word: {{file: ./word}}\n"
    files = {"conf/web.env": "MODE=test\n", ".env": "A=1\nB=2\n", "word": "sesame"}
    result = convert(text, files=files, variables={"B": "3"}, prune=True)
    container = result.deployment.services[0].spec["TaskTemplate"]["ContainerSpec"]
    assert (container["Env"], container["User"]) == (["MODE=test"], "13")
    assert base64.b64decode(result.deployment.secrets[0]["Data"]) == b"sesame"
    assert (result.deployment.compose_files, result.deployment.prune) == (
        {"compose.yaml": text},
        True,
    )
    assert (result.lines["service shop_web"], result.lines["secret shop_word"]) == (2, 7)
    included = convert("include: [a/b.yaml]\n", files={"a/b.yaml": f"{WEB}    imag: y\n"})
    assert places(included.problems) == [("a/b.yaml", 4)]


def job_of(text):
    """Return the input of the child process."""
    return json.dumps(["shop", {"Compose": text}, [], []]).encode()


async def test_a_child_process_converts_within_its_limits(monkeypatch):
    """Aliases that expand without end are an error of the file; a timeout ends the process."""
    monkeypatch.setattr(conversions, "CONVERSION_SECONDS_MAX", 600)  # The machine may be busy.
    levels = "".join(f"x-{n}: &a{n} [{f'*a{n - 1}, ' * 9}*a{n - 1}]\n" for n in range(1, 12))
    output = await conversions.in_child(job_of(f"x-0: &a0 [x]\n{levels}{WEB}"))
    (problem,) = msgspec.json.decode(output, type=WireConverted).problems
    assert "more than 500000 values" in problem.message
    monkeypatch.setattr(conversions, "CONVERSION_SECONDS_MAX", 0)
    with pytest.raises(InvalidError, match="limits of time and memory"):
        await conversions.in_child(job_of(WEB))


async def test_one_caller_cannot_fill_the_queue():
    """Others still get their turn."""
    queue, done, order = conversions.Conversions(), asyncio.Event(), []

    async def wait(caller):
        async with queue.turn(caller):
            order.append(caller)
            await done.wait()

    waiting = [asyncio.create_task(wait(caller)) for caller in ("a", "a", "b")]
    await asyncio.sleep(0)
    with pytest.raises(TooManyRequestsError):
        await wait("a")
    assert order == ["a"]
    done.set()
    await asyncio.gather(*waiting)
    await wait("a")
    assert order == ["a", "a", "b", "a"]


WITH_VARIABLES = f"""{WEB}    environment: {{TITLE: "${{TITLE:-untitled}}", URL: $URL}}
    secrets: [key]
secrets:
  key: {{environment: KEY}}
"""


def convert_known(memory, dotenv="", text=WITH_VARIABLES, **more):
    """Convert a file for a stack of which the cluster knows something."""
    return converted("shop", WireCompose(text, files={".env": dotenv}, **more), (), (), memory)


def test_stored_variables_count_where_the_request_has_none():
    """A secret one is left to the leader."""
    memory = StackMemory({"TITLE": "Shop", "URL": "old", "OTHER": ""}, ("KEY",))
    deployment = convert_known(memory, "URL=new/$TITLE").deployment
    container = deployment.services[0].spec["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["TITLE=Shop", "URL=new/Shop"]
    assert deployment.secret_variables == {"shop_key": "KEY"}
    assert deployment.variables == ["KEY", "TITLE", "URL"]


def test_a_secret_variable_becomes_a_placeholder():
    """That holds also for one that the client is about to store."""
    result = convert_known(StackMemory(secrets=("KEY",)), secret_variables=["URL"])
    container = result.deployment.services[0].spec["TaskTemplate"]["ContainerSpec"]
    assert "URL=${secret:URL}" in container["Env"]
    assert sorted(result.deployment.secret_variables.values()) == ["KEY", "URL"]


def test_entered_variables_add_to_the_stored_ones_in_an_env_file():
    """A new value of a secret one goes into its secret, and not into the spec."""
    text = "services: {web: {image: web, env_file: .env, command: $KEY}}"
    result = convert_known(StackMemory({"A": "1", "B": "1"}, ("KEY",)), "B=2\nKEY=new", text)
    container = result.deployment.services[0].spec["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["A=1", "B=2", "KEY=${secret:KEY}"]
    assert container["Args"] == ["${secret:KEY}"]
    assert [secret["Data"] for secret in result.deployment.secrets] == ["bmV3"]


@pytest.mark.parametrize(
    ("memory", "lacking"),
    [
        (StackMemory(), []),
        (StackMemory(last_used=("TITLE", "URL", "GONE"), is_deployed=True), []),
        (StackMemory(last_used=("KEY",), is_deployed=True), []),
        (StackMemory(is_deployed=True), ["URL"]),
    ],
)
def test_a_variable_of_the_last_deployment_is_demanded(memory, lacking):
    """The leader is told of it. Without a record, no variable may become empty."""
    result = convert_known(memory, "KEY=k")
    assert [problem.message.split()[2] for problem in result.problems] == lacking
    assert (result.deployment is None) == bool(lacking)
    if "URL" in memory.last_used:
        assert result.deployment.substitutions == {"TITLE": "default", "URL": "empty"}
    assert convert_known(memory, "KEY=k\nTITLE=\nURL=").problems == []


def test_given_variables_are_returned_as_they_are_to_be_stored():
    """One that only feeds a secret must not become readable."""
    dotenv = "KEY=k\nURL='a $b' # c\nBAD=\"open"
    result = convert_known(StackMemory(), dotenv)
    assert [msgspec.structs.astuple(variable) for variable in result.variables] == [
        ("KEY", "k", True),
        ("URL", "a $b", False),
    ]
    assert any("BAD has an unterminated quote" in warning.message for warning in result.warnings)
    shown = convert_known(StackMemory(), dotenv, WITH_VARIABLES.replace("$URL", "$KEY"))
    assert not shown.variables[0].secret


def test_variables_alone_can_be_read():
    """The UI does that for stacks without a compose file."""
    result = convert_known(StackMemory(is_deployed=True), "A=1", "services: {}")
    assert (result.problems, result.warnings, len(result.variables)) == ([], [], 1)


def test_a_service_with_data_holds_its_image_unless_the_file_asks_for_a_pull():
    """As in `stack deploy`, no edit upgrades a database."""
    result = convert(f"{WEB}  db:\n    image: db:1\n    pull_policy: always\n")
    held = {row.spec["Name"]: row.hold_image for row in result.deployment.services}
    assert held == {"shop_web": True, "shop_db": False}
