"""The way to the daemon, and what a user is told when it fails."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cli import main
from cli.commands.project.copy import _ContainerFiles
from cli.connection.endpoint import DaemonAddress
from cli.connection.transport import Engine, decoded, filters, quoted
from cli.errors import CommandError, DaemonError
from cli.program import Console, Spec
from engine.server.listeners import KEEPALIVE_SECONDS_MAX
from manager.authority.root import create_root
from proto.clock import SystemClock

Answer = Callable[[socket.socket], None]


@pytest.fixture
def serve() -> Iterator[Callable[..., str]]:
    """Serve connections on a unix socket, each by the next function."""
    folder = tempfile.mkdtemp(prefix="swarm-cli-")
    listeners: list[socket.socket] = []
    threads: list[threading.Thread] = []

    def start(*answers: Answer) -> str:
        path = f"{folder}/s.sock"
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(path)
        listener.listen()
        listeners.append(listener)

        def accept() -> None:
            for answer in answers:
                connection, _ = listener.accept()
                with connection:
                    answer(connection)

        thread = threading.Thread(target=accept)
        thread.start()
        threads.append(thread)
        return f"unix://{path}"

    yield start
    for thread in threads:
        thread.join(5)
        assert not thread.is_alive()
    for listener in listeners:
        listener.close()
    shutil.rmtree(folder)


def head(connection: socket.socket) -> bytes:
    """Read a request's head."""
    data = b""
    while b"\r\n\r\n" not in data:
        piece = connection.recv(4096)
        if not piece:
            break
        data += piece
    return data


def replying(*bodies: bytes, status: str = "200 OK") -> Answer:
    """Answer requests on one connection, then close it."""

    def answer(connection: socket.socket) -> None:
        for body in bodies:
            head(connection)
            connection.sendall(
                f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
            )

    return answer


def test_requests_share_a_connection(serve: Callable[..., str]) -> None:
    """One connection is enough for several requests."""
    engine = Engine(serve(replying(b"[1]", b"[2]")))
    assert engine.get("/a") == [1]
    assert engine.get("/b") == [2]
    engine.close()


def test_an_idle_connection_that_was_closed_is_made_again(serve: Callable[..., str]) -> None:
    """A read is repeated when the daemon had closed the connection."""
    engine = Engine(serve(replying(b"[1]"), replying(b"[2]")))
    assert engine.get("/a") == [1]
    assert engine.get("/b") == [2]
    engine.close()


def test_reads_travel_together(serve):
    """Each gets its own answer or error, in whatever order they are awaited."""

    def answer(connection):
        assert head(connection).count(b"GET ") == 3
        for status, body in ((200, b"[1]"), (404, b"[2]"), (200, b"[3]")):
            connection.sendall(b"HTTP/1.1 %d X\r\nContent-Length: 3\r\n\r\n%b" % (status, body))

    engine = Engine(serve(answer))
    first, second = engine.ask("/a"), engine.ask("/b")
    assert (engine.get("/c"), first()) == ([3], [1])
    with pytest.raises(DaemonError, match=r"\[2\]"):
        second()
    engine.close()


def test_reads_that_a_closing_server_has_left_are_sent_again(serve):
    """A proxy may take one request on each connection."""
    engine = Engine(serve(replying(b"[1]"), replying(b"[2]"), replying(b"[3]")))
    answers = [engine.ask(path) for path in ("/a", "/b", "/c")]
    assert [answer() for answer in answers] == [[1], [2], [3]]
    engine.close()


def test_a_write_waits_for_the_reads_before_it(serve):
    """They could be sent again, and it could not. A read that nobody awaits does no harm."""
    engine = Engine(serve(replying(b"[1]", b"[2]")))
    engine.ask("/a")
    assert engine.post("/b") == [2]
    engine.close()


def test_a_lost_connection_fails_all_reads_that_wait(serve):
    """None of them gets the answer to a later request."""
    engine = Engine(serve(head, replying(b"[3]")))
    first, second = engine.ask("/a"), engine.ask("/b")
    with pytest.raises(CommandError, match="lost the connection"):
        first()
    assert engine.get("/c") == [3]
    with pytest.raises(CommandError, match="lost the connection") as raised:
        second()
    assert isinstance(raised.value.__cause__, ConnectionResetError)
    engine.close()


def test_a_stream_can_take_the_shared_connection(serve):
    """Later requests make a new one."""
    engine = Engine(serve(replying(b"[1]", b"lines"), replying(b"[2]")))
    assert engine.get("/a") == [1]
    assert b"".join(engine.stream("GET", "/logs", {}, reuse=True)) == b"lines"
    assert engine.post("/b") == [2]
    engine.close()


def test_cp_says_why_it_is_refused(serve):
    """The response to its HEAD request has no message."""
    denied = b'{"message":"lacks container.copy"}'
    host = serve(replying(b"", status="403 Forbidden"), replying(denied, status="403 Forbidden"))
    with pytest.raises(DaemonError, match=r"lacks container\.copy"):
        _ContainerFiles(Console.at(host), "c").status("/a", follows=False)


def test_a_write_is_not_repeated(serve: Callable[..., str]) -> None:
    """Whether a write was taken is not known, so the user is told."""
    engine = Engine(serve(replying(b"[1]")))
    engine.get("/a")
    with pytest.raises(CommandError, match="lost the connection"):
        engine.post("/b", {})
    engine.close()


def test_a_write_after_a_long_build_takes_a_new_connection(serve, monkeypatch):
    """The daemon has closed the idle one by then."""
    engine = Engine(serve(replying(b"[1]"), replying(b"[2]")))
    monkeypatch.setattr(SystemClock, "wall", lambda _: 1000.0)
    engine.get("/a")
    monkeypatch.setattr(SystemClock, "wall", lambda _: 1000.0 + KEEPALIVE_SECONDS_MAX / 2)
    assert engine.post("/b", {}) == [2]
    engine.close()


def test_errors_of_the_daemon_have_its_sentence(serve: Callable[..., str]) -> None:
    """JSON or text, the sentence is the daemon's."""
    engine = Engine(serve(replying(b'{"message":"no such thing"}', status="404 Not Found")))
    with pytest.raises(DaemonError) as caught:
        engine.get("/a")
    assert caught.value.message == "Error response from daemon: no such thing"
    assert caught.value.is_not_found
    engine.close()
    with pytest.raises(DaemonError, match="Error response from daemon: plain"):
        decoded(500, b"plain\n")
    with pytest.raises(DaemonError, match="HTTP status 502"):
        decoded(502, b"")
    with pytest.raises(CommandError, match="is not JSON"):
        decoded(200, b"<html>")


def test_a_stream_that_breaks_is_told(serve: Callable[..., str]) -> None:
    """What arrived is given, then the user is told."""

    def broken(connection: socket.socket) -> None:
        head(connection)
        connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")

    stream = Engine(serve(broken)).stream("GET", "/logs", {})
    assert next(stream) == b"abc"
    with pytest.raises(CommandError, match=r"lost the connection to the swarm daemon at unix:"):
        next(stream)


def test_an_upload_that_is_refused_early_gives_the_reason(serve: Callable[..., str]) -> None:
    """The daemon may answer before it has read all of a long upload."""

    def refusing(connection: socket.socket) -> None:
        head(connection)
        body = b'{"message":"no space left"}'
        connection.sendall(
            b"HTTP/1.1 507 Full\r\nConnection: close\r\n"
            + f"Content-Length: {len(body)}\r\n\r\n".encode()
            + body
        )
        connection.shutdown(socket.SHUT_RD)

    engine = Engine(serve(refusing))
    with Path("/dev/zero").open("rb") as endless, pytest.raises(DaemonError, match="no space left"):
        list(engine.stream("POST", "/images/load", {}, upload=endless))


def test_a_daemon_that_is_starting_is_waited_for(serve: Callable[..., str], tmp_path: Path) -> None:
    """A socket that is about to appear is no reason to give up."""
    code = "open('/proc/self/comm', 'w').write('swarmd'); print(flush=True); input()"
    socket_path = tmp_path / "late.sock"
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as daemon:
        assert daemon.stdout is not None
        daemon.stdout.readline()
        real = serve(replying(b"{}")).removeprefix("unix://")
        appear = threading.Timer(0.3, socket_path.symlink_to, [real])
        appear.start()
        engine = Engine(f"unix://{socket_path}")
        assert engine.get("/x") == {}
        engine.close()
        appear.join()
        daemon.communicate(b"\n")


def test_a_daemon_that_is_not_there(capsys: pytest.CaptureFixture[str]) -> None:
    """The sentence names the socket and the remedy."""
    code = main.run(["-H", "unix:///nope/docker.sock", "service", "ls"])
    assert code == 1
    expected = (
        "Cannot connect to the swarm daemon at unix:///nope/docker.sock. Is swarmd running?\n"
    )
    assert capsys.readouterr().err == expected


def test_a_socket_that_nobody_serves(tmp_path: Path) -> None:
    """A stale socket is like none."""
    path = str(tmp_path / "s")
    stale = socket.socket(socket.AF_UNIX)
    stale.bind(path)
    stale.close()
    with pytest.raises(CommandError, match=r"Is swarmd running\?"):
        Engine(f"unix://{path}").get("/a")


def test_permission_names_the_group(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A user who may not is told which group may."""
    path = tmp_path / "s"
    path.touch()
    group = path.group()

    def refused(_self: socket.socket, _path: str) -> None:
        raise PermissionError

    monkeypatch.setattr(socket.socket, "connect", refused)
    with pytest.raises(CommandError) as caught:
        Engine(f"unix://{path}").get("/a")
    message = caught.value.message
    assert message.startswith("permission denied while trying to connect to the swarm daemon")
    assert "sudo" in message if group == "root" else group in message


def test_hosts_are_chosen_by_flag_then_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """-H, SWARM_HOST, DOCKER_HOST, the default."""
    monkeypatch.delenv("SWARM_HOST", raising=False)
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    assert Console().engine.host == "unix:///run/swarm/docker.sock"
    monkeypatch.setenv("DOCKER_HOST", "unix:///d")
    assert Console().engine.host == "unix:///d"
    monkeypatch.setenv("SWARM_HOST", "unix:///s")
    assert Console().engine.host == "unix:///s"
    assert Console("unix:///f").engine.host == "unix:///f"


def test_a_host_that_is_none_is_refused() -> None:
    """What cannot be an address says so."""
    with pytest.raises(CommandError, match="unable to parse docker host `ftp://x`"):
        Engine("ftp://x").get("/a")


def test_a_name_that_is_not_utf8_reaches_the_daemon() -> None:
    """Which says that nothing has it."""
    assert quoted(os.fsdecode(b"a\xff/b")) == "a%FF/b"


def test_filters_are_sets() -> None:
    """The form that the Engine API has used since 1.22."""
    assert filters({"id": ["a", "b"], "name": []}) == '{"id":{"a":true,"b":true}}'
    assert filters({}) is None


def test_a_bug_shows_no_traceback(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Whatever goes wrong, a user reads one sentence."""

    def broken(*_arguments: object) -> None:
        raise ZeroDivisionError("oops")

    monkeypatch.delenv("SWARM_DEBUG", raising=False)
    monkeypatch.setattr(Engine, "get", broken)
    assert main.run(["service", "ls"]) == 1
    shown = capsys.readouterr().err
    assert "internal error: ZeroDivisionError: oops" in shown
    assert "Traceback" not in shown
    monkeypatch.setenv("SWARM_DEBUG", "1")
    with pytest.raises(ZeroDivisionError):
        main.run(["service", "ls"])


def test_a_file_that_cannot_be_looked_at_is_no_bug(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """As one with a name that is too long."""
    monkeypatch.delenv("SWARM_DEBUG", raising=False)
    name = 300 * "x"
    assert main.run(["context", "export", "default", name]) == 1
    assert capsys.readouterr().err.lower().endswith(f"{name}: file name too long\n")


def test_an_interrupt_is_quiet(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Ctrl-C ends with the shell's code and no words but the end of the line."""

    def interrupted(*_arguments: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(Engine, "get", interrupted)
    assert main.run(["service", "ls"]) == main.INTERRUPTED_EXIT_CODE
    assert capsys.readouterr().err.strip() == ""


def test_every_command_exists() -> None:
    """Each entry of the table names a module and a declaration."""
    for entries in main.TABLES.values():
        for entry in entries.values():
            assert isinstance(entry.load(), Spec) if entry.module else main.TABLES[entry.name]


def list_imports(folder: Path, *words: str) -> set[str]:
    """Return the modules that a command loads until it finds that there is no daemon."""
    done = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "cli.start", *words],
        capture_output=True,
        text=True,
        cwd=folder,
        env={**os.environ, "SWARM_HOST": f"unix://{folder}/none"},
        check=False,
        timeout=30,
    )
    assert "Cannot connect" in done.stderr
    return {line.rpartition("| ")[2].strip() for line in done.stderr.splitlines()}


@pytest.mark.parametrize("line", ["service ls", "ps", "logs web", "exec web true", "stop"])
def test_commands_import_little(tmp_path: Path, line: str) -> None:
    """They need neither heavy libraries nor the compose loader, only the stack's name."""
    (tmp_path / "compose.yaml").write_text("services: {web: {image: web, hostname: web}}")
    found = list_imports(tmp_path, *line.split())
    assert "cli.connection.transport" in found
    heavy = {"msgspec", "asyncio", "inspect", "dataclasses", "http.client", "ssl", "yaml"}
    assert found & {*heavy, "stack.loading.manifest", "cli.groups.git", "cli.helptext"} == set()


def test_a_project_is_named_without_the_compose_loader(tmp_path: Path) -> None:
    """The key `name` needs the YAML parser alone."""
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: web}}")
    assert list_imports(tmp_path, "ps") & {"yaml", "stack.loading.manifest", "msgspec"} == {"yaml"}


@pytest.mark.parametrize(
    ("age_years", "message"),
    [
        (30, r"client certificate .*cert\.pem expired on .*: swarm client create --renew NAME"),
        (0, "another swarm|lost the connection"),
    ],
)
def test_an_expired_client_certificate_is_named(
    tmp_path: Path, age_years: int, message: str, monkeypatch
) -> None:
    """The daemon only closes the connection, so the client has to find the reason itself."""
    monkeypatch.setattr("pki.clocks._EARLIEST_TIME", 0)
    root = create_root(time.time() - age_years * 365 * 86_400)
    (tmp_path / "ca.pem").write_text(root.certificate_pem)
    (tmp_path / "cert.pem").write_text(root.certificate_pem)
    (tmp_path / "key.pem").write_text(root.key_pem)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)

        def close_one() -> None:
            listener.accept()[0].close()

        closing = threading.Thread(target=close_one)
        closing.start()
        host = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        engine = Engine(DaemonAddress(host, str(tmp_path), has_tls=True))
        with pytest.raises(CommandError, match=message):
            engine.get("/a")
        engine.close()
        closing.join()
