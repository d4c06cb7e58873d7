"""Clients that use each way between two nodes, and a recorder of the link between them."""

import contextlib
import subprocess
import sys

from .conftest import _eventually as eventually

MARKER = "secret-words"
_RECORD = f"""
import select, socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
print("ready", flush=True)
frames = readable = 0
while sys.stdin not in select.select([wire, sys.stdin], [], [])[0]:
    frame, (link, *_) = wire.recvfrom(65535)
    if link == sys.argv[1]:  # A socket that is bound to it would end with a reboot.
        frames += 1
        readable += b"{MARKER}" in frame
print(frames, readable)
"""
_ECHO = f"""
import socket, sys, time
with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=30) as server:
    replies, data = server.makefile("rb"), b"{MARKER}" * 1000
    for _ in range(10_000):
        server.sendall(data)
        assert replies.read(len(data)) == data
        print(end=".", flush=True)
        time.sleep(0.1)
"""
_SERVE = ("sh", "-c", "httpd -p 80 -h /www; exec nc -ll -p 81 -e cat")


@contextlib.contextmanager
def record_link(lab, *, is_readable):
    """Record the link of w1, and check whether `MARKER` could be read there."""
    command = lab.switch().enter([sys.executable, "-c", _RECORD, "w1"])
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **pipes) as recorder:
        assert recorder.stdout.readline() == "ready\n"
        yield
        frames, readable = map(int, recorder.communicate("")[0].split())
    assert frames > 0
    assert (readable > 0) is is_readable, f"{readable} of {frames} frames were readable"


class Traffic:
    """A server on w1, which clients reach through m1: by a route, a port and a network."""

    def __init__(self, cluster, image, folder, address=None):
        self._cluster, self._folder = cluster, folder
        self._address = address or cluster.host("m1").address
        cluster.swarm("m1", "proxy", "enable", "--issuer=cluster")
        cluster.swarm("m1", "network", "create", "-d", "overlay", "wire")
        for name, node, *options in (
            ("echo", "w1", "--publish=7081:81", "--route=echo.test:80"),
            ("caller", "m1"),
        ):
            cluster.swarm(
                *("m1", "service", "create", "--no-resolve-image", f"--name={name}", *options),
                *("--network=wire", f"--constraint=node.hostname=={node}", "--stop-signal=KILL"),
                *("--update-monitor=1ms", image, *_SERVE),
            )
        eventually(self.asks_route, what="the route answers")

    def find_task(self, service):
        """Return the running task of a service."""
        query = f'/tasks?filters={{"service":["{service}"],"desired-state":["running"]}}'
        (task,) = self._cluster.api("m1", "GET", query)
        return task

    def _list_ways(self):
        """Return the command of a client that keeps one connection, for the two ways of TCP."""
        cluster, client = self._cluster, (sys.executable, "-c", _ECHO)
        pid = self.find_task("caller")["Status"]["ContainerStatus"]["PID"]
        wire = cluster.api("m1", "GET", "/networks/wire")["Id"]
        places = cluster.api("m1", "GET", "/services/echo")["Endpoint"]["VirtualIPs"]
        (vip,) = [row["Addr"].partition("/")[0] for row in places if row["NetworkID"] == wire]
        return {
            "mesh": cluster.lab.switch().enter([*client, self._address, "7081"]),
            "overlay": cluster.host("m1").enter(["nsenter", f"-t{pid}", "-n", *client, vip, "81"]),
        }

    def asks_route(self):
        """Send a cookie to the proxy on m1; tell whether the server has answered."""
        host = f"[{self._address}]" if ":" in self._address else self._address
        curl = ["curl", "-fskm5", "--noproxy", "*", "--connect-to"]
        curl += [f"::{host}:", f"-HCookie: {MARKER * 300}", "https://echo.test/"]
        command = self._cluster.lab.switch().enter(curl)
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    @contextlib.contextmanager
    def connect(self):
        """Keep connections with full packets open; yield a function that awaits their progress."""
        clients = {}

        def await_progress():
            sizes = {path: path.stat().st_size for path in clients}

            def has_grown():
                for path, client in clients.items():
                    assert client.poll() is None, f"{path.name}: {path.read_text()[-300:]}"
                return all(path.stat().st_size > size + 2 for path, size in sizes.items())

            eventually(has_grown)
            assert self.asks_route()

        with contextlib.ExitStack() as stack:
            for name, command in self._list_ways().items():
                output = stack.enter_context((path := self._folder / name).open("w"))
                clients[path] = subprocess.Popen(command, stdout=output, stderr=output)
                stack.callback(clients[path].wait)
                stack.callback(clients[path].kill)
            await_progress()
            yield await_progress
            await_progress()

    def record(self, *, is_readable):
        """Record the link of w1; see `record_link`."""
        return record_link(self._cluster.lab, is_readable=is_readable)

    def await_doctor(self, text):
        """Wait until `swarm doctor` says something; return the result."""

        def says():
            done = self._cluster.swarm("m1", "doctor", check=False)
            return done if text in " ".join(done.stdout.split()) else None

        return eventually(says, what=text)

    def await_switch(self):
        """Wait until no node accepts clear packets."""

        def is_closed(name):
            rules = self._cluster.host(name).exec("nft", "list", "table", "inet", "swarm_overlay")
            sets = (rules.stdout.partition(f"set sw_nodes{version} {{")[2] for version in "46")
            return all("elements" not in text.partition("}")[0] for text in sets)

        eventually(lambda: is_closed("m1") and is_closed("w1"), what="the pair has switched")

    def change_over(self):
        """Turn encryption off and on under open connections.

        An outside client gets no ICMP by IPv4. IPv6 cannot do without it.
        """
        cluster = self._cluster
        deaf = "icmp type destination-unreachable drop;"
        table = f"table inet deaf {{ chain in {{ type filter hook input priority 0; {deaf} }}; }}"
        subprocess.run(cluster.lab.switch().enter(["nft", table]), check=True)
        cluster.swarm("m1", "update", "--encrypt-traffic=false")
        for name in ("m1", "w1"):
            eventually(lambda name=name: not self.is_tunneled(name), what="clear text")
        with self.connect() as await_progress:
            with self.record(is_readable=True):
                await_progress()
            cluster.swarm("m1", "update", "--encrypt-traffic=true")
            self.await_switch()
            with self.record(is_readable=False):
                await_progress()

    def is_tunneled(self, name):
        """Tell whether a node's routing mesh sends to an address in the tunnels."""
        entries = self._cluster.host(name).exec("bridge", "fdb", "show", "dev", "swmesh").stdout
        return "dst 198.19." in entries or "dst fd53:" in entries
