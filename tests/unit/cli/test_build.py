"""The flags, local inputs, progress and exports of `swarm build`."""

import base64
import io
import subprocess
import sys
import tarfile

import pytest

from cli.build.flags import FLAGS, options_of, warnings_of
from cli.build.options import BuildOptions, Output, Secret
from cli.build.output import store_output
from cli.build.progress import Display, PlainDisplay, TerminalDisplay, excerpt
from cli.build.proxies import proxy_arguments
from cli.build.sources import Sources
from cli.errors import CommandError
from cli.parsing.flags import parse


def options(line):
    """Read a command line."""
    return options_of(parse(line.split(), FLAGS)[0], ".")


def test_flags_take_values_from_the_environment(monkeypatch):
    """As with Docker's client."""
    monkeypatch.setenv("SET", "1")
    found = options("--build-arg SET --build-arg UNSET --secret id=SET --secret id=f -o out")
    assert found.build_args == {"SET": "1"}
    assert found.secrets == {"SET": Secret(variable="SET"), "f": Secret(file="f")}
    assert found.output == Output("local", "out")
    assert "hidden" not in repr(Secret(value="hidden"))


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("--secret src=f", "needs an id"),
        ("--secret id=a,path=f", "unexpected key 'path'"),
        ("-o type=oci,dest=x", "type=local"),
        ("-o out -t a", "instead of an image"),
        ("--push", "add --tag"),
        ("--cache-from src=x", "only images"),
        ("-o a -o b", "only one --output"),
        ("-o type=image,push=maybe", "true or false"),
        ("-o type=registry", "add --tag"),
        ("--allow security.insecure", "only network.host"),
        ("--provenance true", "only false"),
        ("-t A", "lowercase"),
    ],
)
def test_invalid_flags_are_rejected(line, reason):
    """Before the daemon is asked."""
    with pytest.raises(CommandError, match=reason):
        options(line)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"context": "none"}, 'path "none" not found'),
        ({"dockerfile": "none"}, "cannot read the Dockerfile none"),
        ({"context": "-", "dockerfile": "-"}, "cannot be both"),
        ({"contexts": {"a": "dockerfile"}}, "is not a directory"),
        ({"secrets": {"a": Secret(variable="NOT_SET")}}, "NOT_SET is not set"),
    ],
)
def test_missing_inputs_are_named(tmp_path, monkeypatch, changes, reason):
    """The Dockerfile may have a name in lower case."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "dockerfile").write_text("FROM scratch")
    with pytest.raises(CommandError, match=reason):
        Sources(BuildOptions(".")._replace(**changes))


def output(data):
    """Return the event for some output."""
    return {"Type": "output", "Time": 1.5, "Step": 7, "Data": base64.b64encode(data).decode()}


EVENTS = (
    {"Type": "started", "Time": 1.0, "Step": 7, "Name": "[2/2] RUN x", "Metadata": False},
    output(b"\x1b[31mred\x1b]0;title\a\n10%\r99%\n\xc3"),
    output(b"\xa4"),
    {"Type": "finished", "Time": 3.0, "Step": 7, "Cached": False, "CacheMiss": "new", "Error": ""},
)


def test_plain_progress_has_whole_lines_without_control_characters():
    """A character may be split between two events."""
    display = PlainDisplay("web | ", explains_cache=True)
    first, escaped, *rest = "".join(map(display.show, EVENTS)).splitlines()
    assert first == "web | #1 [2/2] RUN x"
    assert escaped.startswith("web | #1 0.500 red")
    assert escaped.isprintable()
    lines = ("0.500 99%", "2.000 ä", "cache miss: new", "DONE 2.0s")
    assert rest == [f"web | #1 {line}" for line in lines]
    assert "".join(map(Display().show, EVENTS)) == ""


def test_a_terminal_keeps_one_line_for_a_finished_step():
    """The rows of a running step are erased."""
    display = TerminalDisplay(has_colours=False)
    display.columns = 26
    running = display.redraw("".join(map(display.show, EVENTS[:3])), 2.0).splitlines()
    assert (running[0], running[2:]) == (" => [2/2] RUN x      1.0s", ["    99%"])
    assert (
        display.redraw(display.show(EVENTS[3]), None) == "\x1b[3F\x1b[J => [2/2] RUN x      2.0s\n"
    )


def test_an_excerpt_marks_the_instruction():
    """Also in a file from Windows."""
    shown = excerpt("D", "FROM a\r\nRUN b \\\r\n c".encode("utf-8-sig"), 2, 3).splitlines()
    assert shown[2:5] == ["   1 |     FROM a", "   2 | >>> RUN b \\", "   3 | >>>  c"]


def test_an_export_is_not_written_through_a_link(tmp_path):
    """Neither through one of an earlier export, nor through one of its own."""

    def export(*members):
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for name, kind in members:
                member = tarfile.TarInfo(name)
                member.type, member.linkname, member.mode = kind, str(tmp_path), 0o755
                archive.addfile(member)
        store_output(Output("local", str(tmp_path / "out")), iter([buffer.getvalue()]))

    with pytest.raises(CommandError, match="invalid path: d/f"):
        export(("d", tarfile.SYMTYPE), ("d/f", tarfile.REGTYPE))
    export(("d", tarfile.DIRTYPE), ("d/f", tarfile.REGTYPE))
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["d", "f", "out"]
    assert (tmp_path / "out/d/f").is_file()


def test_the_command_imports_little(tmp_path):
    """A fully cached build is mostly the start of the client."""
    (tmp_path / "Dockerfile").write_text("FROM scratch")
    heavy = ("msgspec", "asyncio", "subprocess", "tarfile", "re2", "stack", "typing_extensions")
    code = (
        "from cli.start import defer_imports; defer_imports();"
        "import sys; from cli import main;"
        f"main.run(['-H', 'unix://{tmp_path}/none', 'build', '-t', 'a:1', '{tmp_path}']);"
        f"print([name for name in {heavy} if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert (done.stdout, "Cannot connect" in done.stderr) == ("[]\n", True)


def test_the_flags_of_a_ci_job_are_accepted():
    """Those that are not carried out give a warning."""
    line = "--cache-from type=gha,scope=a --cache-from b --allow network.host --progress rawjson"
    found = options(f"{line} -o type=image,name=shop,push=false")
    assert (found.cache_from, found.tags, found.push) == (["b"], ["shop"], False)
    cache, progress = warnings_of(parse(line.split(), FLAGS)[0])
    assert ("type=gha" in cache, "rawjson" in progress) == (True, True)
    both = options("-t shop -o type=registry -o out")
    assert (both.push, both.keeps_image, both.output) == (True, True, Output("local", "out"))


def test_proxies_come_from_the_client_configuration():
    """Those of the daemon replace the default ones, and a build argument replaces either."""
    default = {"httpProxy": "p", "noProxy": "n", "ftpProxy": ""}
    config = {"proxies": {"default": default, "tcp://a": {"allProxy": "s"}}}
    assert proxy_arguments(config, "b", ["NO_PROXY"]) == {"http_proxy": "p", "HTTP_PROXY": "p"}
    assert proxy_arguments(config, "tcp://a", []) == {"all_proxy": "s", "ALL_PROXY": "s"}
    assert proxy_arguments({}, "b", []) == {}
    for malformed in ([], {"default": "p"}, {"default": {"httpProxy": 1}}):
        with pytest.raises(CommandError, match="proxies"):
            proxy_arguments({"proxies": malformed}, "b", [])
