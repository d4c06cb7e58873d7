"""HAProxy's processes on one machine: their files, their runtime API, and where requests go.

The rules that all routes share are built in. Maps, backends, users and certificates are read.
"""

import asyncio
import contextlib
import itertools
import re
import signal
import socket
from collections import Counter
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple
from unittest import mock

from proto.errors import RuntimeFailedError
from proto.routing.outcomes import ANYBODY
from worker.proxy.maps import DAEMON
from worker.proxy.pools import TURN_PARTS

_START_SECONDS, _COMMAND_SECONDS = 0.05, 0.0005
_COLUMNS = (
    *("stot", "scur", "ctime", "rtime", "srv_abrt", "cli_abrt", "econ", "eresp", "wretr"),
    *("hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx", "hrsp_other"),
)


@dataclass
class Server:
    """A server of a backend; `counts` has the columns of its statistics."""

    address: str
    weight: int
    is_enabled: bool
    counts: Counter = field(default_factory=Counter)


class Answer(NamedTuple):
    """The proxy's own response, or status 200 and the servers among which it chooses."""

    status: int
    text: str = ""
    servers: tuple = ()
    backend: object = None


class _Backend:
    def __init__(self, name, text, lists):
        self.name = name
        found = re.findall(r"\n +server (\S+) (\S+) weight (\d+)", text)
        self.servers = {name: Server(to, int(weight), True) for name, to, weight in found}
        login = re.search(r"http_auth\((\w+)\)", text)
        self.users = login and re.findall(r"user '(.*?)'", lists[login[1]])
        self.redirect = "".join(re.findall(r"redirect code 308 prefix (\S+)", text))
        self.page = "".join(Path(file).read_text() for file in re.findall(r" file (\S+)", text))
        self.counts = Counter()


def _read_pairs(path):
    return dict(line.split(" ", 1) for line in Path(path).read_text().splitlines())


def _replace_label(host):
    return "*." + host.partition(".")[2]


class HAProxy:
    """One process."""

    def __init__(self, directory, text):
        lists = dict(re.findall(r"(?m)^userlist (\S+)((?:\n .*)*)", text))
        sections = re.findall(r"(?m)^backend (\S+) from routes((?:\n .*)*)", text)
        self._backends = {name: _Backend(name, lines, lists) for name, lines in sections}
        self._maps = {path.name: _read_pairs(path) for path in directory.glob("*.map")}
        self._list_name = re.search(r"crt-list (\S+)", text)[1]
        self._filters = _read_pairs(self._list_name)
        self._pems = {name: Path(name).read_text() for name in self._filters}
        self._thumbprint = "".join(re.findall(r"field\(4,/\)\]\.(\S+)", text)[:1])
        self._drafts, self._requests, self._clients = {}, 0, 0
        self.ports = tuple(map(int, re.findall(r"bind 0\.0\.0\.0:(\d+)", text)))
        self.socket = directory / re.search(r"stats socket unix@(\S+)", text)[1]
        self.is_stopping, self.ended, self.connections = False, asyncio.Event(), []

    def find_certificate(self, host):
        """Return the PEM that a client gets for a name; "" for the self-signed one."""
        for wanted in (host, _replace_label(host)):
            for name, filters in self._filters.items():
                if wanted in filters.split() and f"!{host}" not in filters.split():
                    return self._pems[name]
        return ""

    def _find_entry(self, host, path):
        hosts, paths = self._maps["hosts.map"], self._maps["paths.map"]
        entry = hosts.get(host) or hosts.get(_replace_label(host), "")
        if not entry.startswith("paths:"):
            return entry
        wanted = f"{entry.removeprefix('paths:')}{path}/"
        return paths.get(max(filter(wanted.startswith, paths), key=len, default=""), "")

    def answer(self, host, path="/", *, is_tls=True, source="203.0.113.1", user="", is_read=True):
        """Route a request. A user is taken to know the password."""
        if self._thumbprint and path.startswith("/.well-known/acme-challenge/"):
            return Answer(200, f"{path.rpartition('/')[2]}.{self._thumbprint}")
        if not (entry := self._find_entry(host, path)):
            return Answer(404)
        name, _, _, networks, _, _, flags = (entry.split(":") + ["-"] * 6)[:7]
        backend, client = self._backends[name], socket.inet_aton(source).hex().upper()
        is_allowed = f"{networks}:8:{client}".startswith(tuple(self._maps["allowed.map"]))
        for status, applies in (
            (308, not is_tls and "h" not in flags),
            (403, networks != "-" and not is_allowed),
            (401, backend.users is not None and user not in backend.users),
            (308, backend.redirect),
        ):
            if applies:
                return Answer(status, backend=backend)
        if is_read and (pooled := self._list_pooled(name)):
            return Answer(200, "", pooled, self._backends[f"{name}.pool"])
        servers = tuple(s for s in backend.servers.values() if s.is_enabled and s.weight)
        return (
            Answer(200, "", servers, backend) if servers else Answer(503, backend.page, (), backend)
        )

    def _list_pooled(self, backend):
        """Return the servers of a backend's pool, with the weights that their turns give them."""
        turns, parts = self._maps["turns.map"], Counter()
        for i in range(int(turns.get(backend, 0))):
            turn = turns.get(f"{backend}:{i}", "")
            name, kept, other = turn.split(":") if ":" in turn else (turn, 0, turn)
            parts[name] += int(kept)
            parts[other] += TURN_PARTS - int(kept)
        servers = self._backends[f"{backend}.pool"].servers.items()
        return tuple(replace(s, weight=parts[n]) for n, s in servers if s.is_enabled and parts[n])

    @contextlib.contextmanager
    def count_request(self, backend, server, status, visitor=ANYBODY):
        """Keep a request in flight, and count its response."""
        counters = [owner.counts for owner in (backend, server) if owner]
        self._requests, self._clients = self._requests + 1, self._clients + 1
        for counts in counters:
            counts.update(stot=1, scur=1)
        yield
        for counts in counters:
            counts.update({"scur": -1, f"hrsp_{status // 100}xx": 1})
        if server and status >= 500:
            name = next(k for k, s in backend.servers.items() if s.counts is server.counts)
            key, failures = f"{backend.name}/{name}/{visitor}", self._maps["failures.map"]
            failures[key] = int(failures.get(key, 0)) + 1
        self._clients -= 1
        self.exit_if_done()

    def exit_if_done(self):
        """End a replaced process with its last connection."""
        if self.is_stopping and not self._clients and not self.connections:
            self.ended.set()

    def kill(self):
        """End the process."""
        self.ended.set()
        for connection in list(self.connections):
            connection.abort()

    def execute(self, command):
        """Return the reply to a command of the runtime API."""
        line, _, payload = command.partition(" <<\n")
        reply = ""
        try:
            match line.split():
                case ["prompt"] | ["set", "severity-output", "number"]:
                    pass
                case ["show", "info"]:
                    counts = f"CurrConns: {self._clients}\nCumReq: {self._requests}"
                    return f"Name: HAProxy\n{counts}\nStopping: {self.is_stopping:d}\n"
                case ["show", "map", name]:
                    reply = "".join(f"0x1 {k} {v}\n" for k, v in self._maps[name].items())
                case ["show", "sess"]:
                    pass  # No request lasts long enough to be closed.
                case ["show", "stat", name, kinds, "-1"]:
                    return self._show_statistics(name, has_backends=kinds == "6")
                case [verb, "map", name, key, *value]:
                    _change_entry(self._maps[name], verb, key, "".join(value))
                case [verb, "ssl", kind, *names]:
                    self._change_certificate(f"{verb} {kind}", names, payload)
                    return "Success!\n"
                case [verb, kind, name, *words]:
                    self._change_server(f"{verb} {kind}", *name.split("/"), words)
                case _:
                    return "Unknown command\n"
        except KeyError:
            return "[3]: The object is missing, or exists already.\n"
        return reply

    def _show_statistics(self, wanted, *, has_backends):
        rows = [("# pxname", "svname", *_COLUMNS)]
        for name, backend in self._backends.items():
            if wanted in {name, "-1"} and backend.counts:
                owners = backend.servers | ({"BACKEND": backend} if has_backends else {})
                rows += [(name, k, *(o.counts[c] for c in _COLUMNS)) for k, o in owners.items()]
        return "".join(",".join(map(str, row)) + "\n" for row in rows)

    def _change_server(self, action, backend, name, words):
        servers = self._backends[backend].servers
        if action == "add server":
            _change_entry(servers, "add", name, Server(words[0], int(words[2]), False))
        elif action == "set weight":
            servers[name].weight = int(words[0])
        elif action != "enable health":
            servers[name].is_enabled = {"enable server": True, "disable server": False}[action]

    def _change_certificate(self, action, names, payload):
        name = names[-1]
        match action:
            case "new cert":
                _change_entry(self._pems, "add", name, "")
            case "set cert":
                self._drafts[name] = payload
            case "commit cert":
                _change_entry(self._pems, "set", name, self._drafts.pop(name))
            case "del cert" if name not in self._filters:
                del self._pems[name]
            case "add crt-list" if name == self._list_name and self._pems[payload.split()[0]]:
                _change_entry(self._filters, "add", *payload.strip().split(" ", 1))
            case "del crt-list" if names[0] == self._list_name:
                del self._filters[name]
            case _:
                raise KeyError(name)


def _change_entry(entries, verb, key, value):
    if (key in entries) == (verb == "add"):
        raise KeyError(key)
    entries[key] = value
    if verb == "del":
        del entries[key]


def _is_change(command):
    return not command.startswith(("show", f"set map {DAEMON}"))


class _Connection:
    """The daemon's `StreamWriter`. Commands run one by one, so a daemon can die between two."""

    def __init__(self, process, on_change):
        self._process, self._on_change, self._commands = process, on_change, []
        self.reader, self.transport = asyncio.StreamReader(1 << 28), self
        process.connections.append(self)

    def write(self, data):
        for command in re.findall(r".* <<\n(?:.+\n)*\n|.*\n", data.decode()):
            self._commands.append(command)
            delay = _COMMAND_SECONDS * len(self._commands)
            asyncio.get_running_loop().call_later(delay, self._execute)

    def _execute(self):
        if not self.is_closing():
            command = self._commands.pop(0)
            self.reader.feed_data(f"{self._process.execute(command)}\n> ".encode())
            if command.split()[1:2] in (["map"], ["server"]) and _is_change(command):
                self._on_change()

    def is_closing(self):
        return self not in self._process.connections

    def abort(self):
        if not self.is_closing():
            self._process.connections.remove(self)
            self.reader.feed_eof()
            self._process.exit_if_done()

    close = abort


class Processes:
    """The processes of one machine, with the functions of `procfs` for them.

    Attributes:
        taken_ports: those on which another program listens.
        on_change: is called whenever requests may go elsewhere.
    """

    def __init__(self, opened):
        """`opened` gets what must be closed when the daemon dies."""
        self._opened, self._all, self._pids = opened, {}, itertools.count(1 << 30)
        self.taken_ports, self.on_change = set(), lambda: None

    def list_running(self):
        return {pid: process for pid, process in self._all.items() if not process.ended.is_set()}

    def find_listener(self):
        """Return the process that accepts connections, or None."""
        return next((p for p in reversed(self.list_running().values()) if not p.is_stopping), None)

    def kill_all(self):
        for process in self._all.values():
            process.kill()

    def check_ports(self, ports):
        listener = self.find_listener()
        if taken := {*self.taken_ports, *(listener.ports if listener else ())}.intersection(ports):
            raise RuntimeFailedError(f"port {min(taken)} is in use by another program")

    async def start(self, argv, _descriptors):
        await asyncio.sleep(_START_SECONDS)
        pairs, pid = list(itertools.pairwise(argv)), next(self._pids)
        directory = Path(dict(pairs)["-C"])
        text = "".join(Path(path).read_text() for flag, path in pairs if flag == "-f")
        self._all[pid] = HAProxy(directory, text)
        self._all[pid].socket.write_text(str(pid))
        (directory / dict(pairs)["-p"]).write_text(f"{pid}\n")
        self.on_change()
        await asyncio.sleep(_START_SECONDS)

    async def connect(self, path, **_options):
        process = self.list_running().get(int(Path(path).read_text()))
        if process is None or process.is_stopping:
            raise ConnectionRefusedError
        self._opened.append(connection := _Connection(process, self.on_change))
        return connection.reader, connection

    def start_time(self, pid):
        return 1 if pid in self.list_running() else None

    def send_signal(self, pid, _started, number):
        if process := self.list_running().get(pid):
            process.is_stopping = True
            (process.exit_if_done if number == signal.SIGUSR1 else process.kill)()

    def find_by_argument(self, _names, _argument):
        return list(self.list_running())

    async def wait(self, wanted):
        if process := self.list_running().get(wanted.pid):
            await process.ended.wait()


@contextlib.contextmanager
def replace_haproxy(find_processes):
    """Let `worker.proxy` use the `Processes` that a function returns for the running daemon."""

    def forward(name):
        def call(*arguments, **options):
            return getattr(find_processes(), name)(*arguments, **options)

        return call

    procfs = {name: forward(name) for name in ("start_time", "send_signal", "find_by_argument")}
    streams = vars(asyncio) | {"open_unix_connection": forward("connect")}
    models = {
        "accesslog._borrow_descriptor": lambda *_: None,
        "control.asyncio": SimpleNamespace(**streams),
        "launch._has_ipv6": lambda: False,
        "launch._run": forward("start"),
        "launch.check_ports": forward("check_ports"),
        "launch._has_pool_names": mock.AsyncMock(return_value=True),
        "launch.find_program": lambda: ("haproxy", (1, 1)),
        "process.Process.ended": forward("wait"),
        "process.procfs": SimpleNamespace(
            **procfs, reap=lambda *_: None, list_deleted_code=lambda _pid: frozenset()
        ),
        "stalled.abort_stalled": lambda: 0,
        "supervisor.daemon_cgroup": SimpleNamespace(has_own_cgroup=lambda: False),
    }
    with contextlib.ExitStack() as stack:
        for name, model in models.items():
            stack.enter_context(mock.patch(f"worker.proxy.{name}", model))
        yield
