"""Load on a manager's API, for the benchmarks of overload.

    create_services(socket)                          # so that the list is long
    capacity = measure_capacity(socket)              # lists a second
    with Load(socket, rate=0.8 * capacity) as load:
        load.set_rate(10 * capacity)
        ...
        load.take_report()                           # what happened since the last report
    measure_write_beside_readers(socket)

The load comes from a child process that only looks for the end of each response, so it needs much
less CPU than the daemon. With `rate` it is an open loop: requests are sent on time, whether or not
earlier ones were answered. With `readers`, each of them sends its next request after a response.

As a program, `apiload.py SOCKET URL READERS` is that child.
"""

import contextlib
import json
import re
import resource
import selectors
import socket
import statistics
import subprocess
import sys
import time
from collections import Counter, deque

LIST_URL = "/services?status=true"
CONNECTIONS_MAX = 4000
_IDLE_SECONDS_MAX = 30
_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)
_LAST_CHUNK = b"\r\n0\r\n\r\n"


class Load:
    """A child process that sends GET requests to a Unix socket until the block ends."""

    def __init__(self, path, *, rate=0.0, readers=0, url=LIST_URL):
        self._command = [sys.executable, __file__, str(path), url, str(readers)]
        self._rate = rate

    def __enter__(self):
        pipe = subprocess.PIPE
        self._child = subprocess.Popen(self._command, stdin=pipe, stdout=pipe, text=True)
        self.set_rate(self._rate)
        return self

    def __exit__(self, *_):
        self._child.communicate(timeout=60)

    def set_rate(self, rate):
        """Send this many requests a second from now on; return what `take_report` does."""
        self._rate = rate
        print(rate, file=self._child.stdin, flush=True)
        return json.loads(self._child.stdout.readline())

    def take_report(self):
        """Return the figures since the last report.

        `ok`, `rejected` (429) and `failed` count requests that ended, and `unsent` those that got
        no connection. `open` are unanswered now. `p50_ms` and `p99_ms` are of `ok`, or None.
        """
        return self.set_rate(self._rate)


def _create_service(caller, name):
    container = {"Image": "web:1", "Env": [f"V{n}=value" for n in range(40)]}
    spec = {"Mode": {"Replicated": {"Replicas": 0}}, "TaskTemplate": {"ContainerSpec": container}}
    caller("POST", "/services/create", {"Name": name, **spec})


def _connect(path):
    from tests.bench.measure_api import Caller

    return contextlib.closing(Caller(str(path)))


def create_services(path, count=500):
    """Create services without tasks."""
    with _connect(path) as caller:
        for number in range(count):
            _create_service(caller, f"listed{number}")


def measure_capacity(path, url=LIST_URL, seconds=5.0):
    """Return how many requests a second the API answers."""
    with Load(path, readers=8, url=url) as load:
        time.sleep(1)
        load.take_report()
        time.sleep(seconds)
        return load.take_report()["ok_per_second"]


def _time_writes(path, count):
    """Return the milliseconds of each `service create`; the services are removed again."""
    times = []
    with _connect(path) as caller:
        for number in range(count):
            time.sleep(0.1)
            began = time.perf_counter()
            _create_service(caller, f"timed{number}")
            times.append(1000 * (time.perf_counter() - began))
        for number in range(count):
            caller("DELETE", f"/services/timed{number}")
    return times


def measure_write_beside_readers(path, readers=400, url=LIST_URL, writes=40):
    """Compare the median time of a write alone with that beside readers of the same user."""
    alone = _time_writes(path, writes)
    with Load(path, readers=readers, url=url) as load:
        time.sleep(2)
        load.take_report()
        beside = _time_writes(path, writes)
        report = load.take_report()
    return {
        "alone_ms": round(statistics.median(alone), 1),
        "alone_max_ms": round(max(alone), 1),
        "beside_ms": round(statistics.median(beside), 1),
        "beside_max_ms": round(max(beside), 1),
        "ratio": round(statistics.median(beside) / statistics.median(alone), 2),
        "readers": report,
    }


class _Response:
    """Finds the status and the end of one response."""

    def __init__(self):
        self.began = time.monotonic()
        self.status = 0
        self._kept = b""
        self._bytes_left = None

    def feed(self, data):
        """Take the next bytes, and tell whether they were the last."""
        if not self.status:
            self._kept += data
            head, separator, data = self._kept.partition(b"\r\n\r\n")
            if not separator:
                return False
            self.status, self._kept = int(head.split()[1]), b""
            if length := _LENGTH.search(head):
                self._bytes_left = int(length[1])
        if self._bytes_left is None:
            self._kept = (self._kept + data[-len(_LAST_CHUNK) :])[-len(_LAST_CHUNK) :]
            return self._kept == _LAST_CHUNK
        self._bytes_left -= len(data)
        return self._bytes_left == 0


class _Generator:
    """The child. It reads rates from its input, and answers each with a report."""

    def __init__(self, path, url):
        self._path = path
        self._request = f"GET {url} HTTP/1.1\r\nHost: swarm\r\n\r\n".encode()
        self._selector = selectors.DefaultSelector()
        self._buffer = memoryview(bytearray(1 << 20))
        self._idle = deque()
        self._open = 0
        self._counts, self._times, self._since = Counter(), [], time.monotonic()

    def run(self, readers):
        self._selector.register(sys.stdin, selectors.EVENT_READ)
        rate, sent = 0.0, 0
        while True:
            due = int(rate * (time.monotonic() - self._since)) - sent
            sent += due
            for _ in range(max(due, readers - self._open)):
                self._send()
            for key, _ in self._selector.select(0.005):
                if key.data is not None:
                    self._receive(key.fileobj, key.data)
                elif line := sys.stdin.readline():
                    rate, sent = float(line), 0
                    print(json.dumps(self._take_report()), flush=True)
                else:
                    return

    def _send(self):
        while self._idle and time.monotonic() - self._idle[0][1] > _IDLE_SECONDS_MAX:
            self._idle.popleft()[0].close()  # Before the daemon does.
        if self._open >= CONNECTIONS_MAX:
            self._counts["unsent"] += 1
            return
        is_new = not self._idle
        connection = socket.socket(socket.AF_UNIX) if is_new else self._idle.pop()[0]
        try:
            if is_new:
                connection.setblocking(False)
                connection.connect(self._path)
            connection.sendall(self._request)
        except OSError:
            self._counts["unsent"] += 1
            connection.close()
            return
        self._open += 1
        self._selector.register(connection, selectors.EVENT_READ, _Response())

    def _receive(self, connection, response):
        try:
            size = connection.recv_into(self._buffer)
        except ConnectionError:
            size = 0
        if size and not response.feed(self._buffer[:size]):
            return
        self._open -= 1
        self._selector.unregister(connection)
        if not size:
            self._counts["failed"] += 1
            connection.close()
            return
        self._idle.append((connection, time.monotonic()))
        self._counts[{200: "ok", 429: "rejected"}.get(response.status, "failed")] += 1
        if response.status == 200:
            self._times.append(round(1000 * (time.monotonic() - response.began), 1))

    def _take_report(self):
        counts, times, seconds = self._counts, sorted(self._times), time.monotonic() - self._since
        self._counts, self._times, self._since = Counter(), [], time.monotonic()
        return {
            **{name: counts[name] for name in ("ok", "rejected", "failed", "unsent")},
            "open": self._open,
            "ok_per_second": round(counts["ok"] / seconds, 1),
            "p50_ms": times[len(times) // 2] if times else None,
            "p99_ms": times[len(times) * 99 // 100] if times else None,
        }


if __name__ == "__main__":
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    _Generator(sys.argv[1], sys.argv[2]).run(int(sys.argv[3]))
