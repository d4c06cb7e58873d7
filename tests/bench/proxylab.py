"""The lab of `measure_proxy.py`: five nodes with the proxy, a fast web server, and its clients."""

import concurrent.futures
import contextlib
import http.client
import io
import math
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tarfile
import time
from pathlib import Path

from lab.lab import Lab
from overlay.kernel import netns
from tests.integration.cluster.conftest import Cluster
from tests.support.labnames import own_name

NODES = ("m1", "m2", "m3", "w1", "w2")
IMAGE = "app:1"
DEADLINE_SECONDS = 90
# The tasks are HAProxy too, since a slower server would hide the differences between proxies.
_SERVER = b"""
global
    nbthread 1
    maxconn 2000
defaults
    mode http
    timeout client 5m
frontend app
    bind :8000
    http-request return status 200 content-type text/plain string "hello"
"""
GETS_PER_POST = 9
_BODY = "item=1&count=2"
_MIXED_REQUESTS = f"""
local count, get, post = 0
function init()
    get, post = wrk.format("GET"), wrk.format("POST", nil, nil, "{_BODY}")
end
function request()
    count = count + 1
    return count % {GETS_PER_POST + 1} == 0 and post or get
end
"""


def until(condition, pause=0.02):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {DEADLINE_SECONDS} s: {condition}"
        time.sleep(pause)
    return result


def write_rootfs(path):
    program = shutil.which("haproxy")
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", program], text=True))
    with tarfile.open(path, "w", dereference=True) as tar:
        tar.add(program, "haproxy")
        for library in libraries:
            tar.add(library)
        info = tarfile.TarInfo("app.cfg")
        info.size = len(_SERVER)
        tar.addfile(info, io.BytesIO(_SERVER))


class ProxyLab(Cluster):
    """Requests to the API go to the manager `self.manager`."""

    def __init__(self):
        self.lab = Lab(own_name("bpx"))
        self.manager = "m1"
        self.addresses = {}
        self._tls = self._clients = None

    @contextlib.contextmanager
    def running(self):
        try:
            # The peers have no tunnel either.
            spec = {"EncryptionConfig": {"EncryptTraffic": False}}
            self.lab.up(3, 2, spec=spec, has_web_image=True)
            self.addresses = {name: self.host(name).address for name in NODES}
            write_rootfs(self.lab.data / "app.tar")
            for name in ("w1", "w2"):
                self.docker(name, "import", str(self.lab.data / "app.tar"), IMAGE)
            self.swarm("m1", "proxy", "enable", "--issuer", "cluster")
            pem = until(lambda: self.swarm("m1", "proxy", "ca", check=False).stdout)
            self._tls = ssl.create_default_context(cadata=pem)
            namespace = Path(f"/proc/{self.lab.switch().pid}/ns/net")
            with concurrent.futures.ThreadPoolExecutor(
                1, initializer=netns.enter_namespace, initargs=(namespace,)
            ) as self._clients:
                yield self
        finally:
            Lab(self.lab.name).down()

    def call(self, method, url, body=None):
        return self.api(self.manager, method, url, body)

    def create(self, name, route, *, nodes="node.role==worker", replicas=1, container=(), **more):
        """Create a service whose tasks are killed without notice: only draining helps."""
        container = {"Image": IMAGE, "Command": ["/haproxy", "-f", "/app.cfg"], **dict(container)}
        template = {
            "ContainerSpec": container | {"StopSignal": "SIGKILL"},
            "Placement": {"Constraints": [nodes]},
        }
        spec = {"Name": name, "Labels": {"swarm.route": route}, "TaskTemplate": template}
        self.call(
            "POST",
            "/services/create",
            spec | {"Mode": {"Replicated": {"Replicas": replicas}}} | more,
        )
        until(lambda: len(self.tasks(name)) == replicas)

    def tasks(self, service):
        found = self.call("GET", f'/tasks?filters={{"service":["{service}"]}}')
        return [task for task in found if task["Status"]["State"] == "running"]

    def update(self, name, change):
        service = self.call("GET", f"/services/{name}")
        change(service["Spec"])
        url = f"/services/{name}/update?version={service['Version']['Index']}"
        self.call("POST", url, service["Spec"])

    def ask(self, node, host):
        """Return the certificate with which a node answers 200 for a host, or None."""
        return self._clients.submit(self._ask, node, host).result()

    def _ask(self, node, host):
        with socket.create_connection((self.addresses[node], 443), 30) as plain:
            try:
                secure = self._tls.wrap_socket(plain, server_hostname=host)
            except ssl.SSLCertVerificationError:
                return None
            with secure, http.client.HTTPResponse(secure) as response:
                certificate = secure.getpeercert(binary_form=True)
                secure.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
                response.begin()
                return certificate if response.status == 200 else None

    def wait_for(self, host, nodes=NODES):
        for node in nodes:
            until(lambda node=node: self.ask(node, host))

    def load(self, node, host, *, port=443, connections=64, has_posts=False, headers=()):
        """Start wrk, which runs until `finish` gets it."""
        options = f"-t1 -c{connections} -d1h --timeout 60s".split()
        options += [word for header in headers for word in ("-H", header)]
        if has_posts:
            script = self.lab.data / "mixed.lua"
            script.write_text(_MIXED_REQUESTS)
            options += ["-s", str(script)]
        url = f"https://{self.addresses[node]}:{port}/"
        command = self.lab.switch().enter(["wrk", *options, "-H", f"Host: {host}", url])
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def run_http2_load(self, node, host, port, seconds):
        """Run h2load with 8 streams on each of 8 connections, and return what it has counted.

        It cannot mix methods, so the POST requests follow the GET requests.
        """
        body = self.lab.data / "body"
        body.write_text(_BODY)
        common = f"-c8 -m8 --connect-to {self.addresses[node]}:{port} https://{host}/".split()
        gets = self._run_h2load(f"-D{seconds}", *common)
        count = max(8, gets["requests"] // GETS_PER_POST)
        posts = self._run_h2load(f"-n{count}", "-d", str(body), *common)
        total = {name: gets[name] + posts[name] for name in gets}
        return total | {"per_second": total["requests"] / total["seconds"]}

    def _run_h2load(self, *options):
        text = subprocess.check_output(self.lab.switch().enter(["h2load", *options]), text=True)
        assert "Application protocol: h2" in text, text
        requests = int(re.search(r"(\d+) succeeded", text)[1])
        rate = float(re.search(r"([0-9.]+) req/s", text)[1])
        return {
            "requests": requests,
            "seconds": requests / rate if rate else math.inf,
            "failed": int(re.search(r"(\d+) failed", text)[1]),
        }


def finish(load):
    """Stop wrk, and return what it has counted."""
    load.send_signal(signal.SIGINT)
    text = load.communicate()[0]
    errors = " ".join(re.findall(r"(?:Socket errors|Non-2xx or 3xx responses):(.*)", text))
    slowest, unit = re.search(r"Latency +\S+ +\S+ +([0-9.]+)(\w+)", text).groups()
    return {
        "requests": int(re.search(r"(\d+) requests in", text)[1]),
        "per_second": float(re.search(r"Requests/sec: +(\S+)", text)[1]),
        "failed": sum(map(int, re.findall(r"\d+", errors))),
        "slowest_seconds": float(slowest) * {"us": 1e-6, "ms": 1e-3, "s": 1, "m": 60}[unit],
    }
