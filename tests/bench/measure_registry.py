"""The built-in registry beside Debian's docker-registry: `make bench NAME=registry`.

Prints one JSON line; ONLY selects among its parts, and ROUNDS and MEGABYTES change them.

- `transfer`: curl uploads a new blob to one manager and downloads it, in turns with docker-registry
  on the same host, both with TLS. MB/s are medians; the ratios are ours to the peer's.
- `parallel`: eight curls download a blob from the leader of three managers. `gap_ms` is the longest
  time between two packets from the leader at a follower, at rest and during the downloads, and
  `growth_mib` is the leader's highest RSS during them, less that before.
- `listing`: ms for all tags at once and in pages of 100, with 1,000 and with 10,000 tags.
"""

import contextlib
import hashlib
import http.client
import itertools
import json
import os
import socket
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.registry.site import (
    MANIFEST,
    PASSWORD,
    in_network_of,
    registry_site,
    small_image,
)
from tests.support import needs

ROUNDS = int(os.environ.get("ROUNDS", "5"))
MEGABYTES = int(os.environ.get("MEGABYTES", "500"))
ONLY = os.environ.get("ONLY", "transfer parallel listing").split()
NAME = "ops/bench"
PULLS = 8
ETH_P_IP = 0x0800


def new_blob(path):
    """Give the file other content, and return its digest."""
    if not path.exists():
        with path.open("wb") as file:
            for _ in range(MEGABYTES):
                file.write(os.urandom(1_000_000))
    with path.open("r+b") as file:
        file.write(os.urandom(32))
        file.seek(0)
        return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"


class Curl:
    """curl on a host of the lab, for one registry."""

    def __init__(self, host, address, *options):
        program = needs.program("curl")
        self._command = host.enter([program, "-sSf", "--noproxy", "*", "--http1.1", *options])
        self._root = f"https://{address}"

    def __call__(self, path, *options):
        url = path if path.startswith("https:") else self._root + path
        return subprocess.check_output([*self._command, *options, url], text=True, timeout=600)

    def rate(self, path, *options):
        seconds = float(self(path, "-o", "/dev/null", "-w", "%{time_total}", *options))
        return MEGABYTES / seconds

    def put(self, file, digest):
        url = self(f"/v2/{NAME}/blobs/uploads/", "-XPOST", "-w", "%header{location}")
        return self.rate(f"{url}{'&' if '?' in url else '?'}digest={digest}", "-T", str(file))

    def get(self, digest):
        return self.rate(f"/v2/{NAME}/blobs/{digest}")


def our_curl(site, manager):
    options = ("--cacert", str(site.ca), "-u", f"alice:{PASSWORD}")
    return Curl(site.cluster.host(manager), site.host(manager), *options)


@contextlib.contextmanager
def peer_on(site):
    """Run docker-registry on m1, with a certificate of the same key type as the manager's."""
    host, data = site.cluster.host("m1"), site.cluster.lab.data
    cert, key, config = data / "peer.crt", data / "peer.key", data / "peer.yml"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=peer"
    more = ["-addext", f"subjectAltName=IP:{host.address}", "-keyout", key, "-out", cert]
    subprocess.run([*command.split(), *more], check=True, capture_output=True)
    settings = {"version": "0.1", "log": {"level": "error", "accesslog": {"disabled": True}}}
    settings["storage"] = {"filesystem": {"rootdirectory": str(data / "peer")}}
    settings["http"] = {"addr": ":5000", "tls": {"certificate": str(cert), "key": str(key)}}
    config.write_text(json.dumps(settings))
    command = [needs.program("docker-registry"), "serve", str(config)]
    with subprocess.Popen(["nsenter", "-t", str(host.init_pid), "-n", *command]) as server:
        try:
            curl = Curl(host, f"{host.address}:5000", "--cacert", str(cert))
            curl(
                "/v2/",
                "--no-show-error",
                "--retry",
                "30",
                "--retry-connrefused",
                "--retry-delay",
                "1",
            )
            yield curl
        finally:
            server.terminate()


def transfer(site):
    file, rates = site.cluster.lab.data / "blob", {}
    with peer_on(site) as peer:
        clients = {"ours": our_curl(site, "m1"), "peer": peer}
        for number in range(ROUNDS):
            digest = new_blob(file)
            for name in sorted(clients, reverse=bool(number % 2)):
                os.sync()
                rates.setdefault(f"put_{name}", []).append(clients[name].put(file, digest))
                os.sync()
                rates.setdefault(f"get_{name}", []).append(clients[name].get(digest))
    found = {name: round(statistics.median(values)) for name, values in sorted(rates.items())}
    ratios = {verb: found[f"{verb}_ours"] / found[f"{verb}_peer"] for verb in ("put", "get")}
    return found | {f"{verb}_ratio": round(ratio, 2) for verb, ratio in ratios.items()}


def rss_mib(pid):
    return (
        int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 2**20
    )


def observe(site, leader, follower, is_over):
    """Return the longest gap between the leader's packets with data, in ms, and its highest RSS."""
    source, pid = socket.inet_aton(leader.address), leader.daemon.pid
    kind = (socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP))
    times, highest = [], 0.0
    with in_network_of(site.cluster.host(follower), lambda: socket.socket(*kind)) as tap:
        tap.settimeout(10)
        while not is_over():
            packet = tap.recv(65536)
            is_data = packet[9] == socket.IPPROTO_TCP and len(packet) > 20 + 4 * (packet[32] >> 4)
            if packet[12:16] == source and is_data:
                times.append(time.monotonic())
                highest = max(highest, rss_mib(pid))
    return round(1000 * max(b - a for a, b in itertools.pairwise(times))), highest


def leader_of(site):
    nodes = site.cluster.nodes("m1")
    return next(name for name, node in nodes.items() if node["ManagerStatus"].get("Leader"))


def parallel(site):
    name, file = leader_of(site), site.cluster.lab.data / "blob"
    leader, follower = site.cluster.host(name), "m2" if name == "m1" else "m1"
    curl, digest = our_curl(site, name), new_blob(file)
    curl.put(file, digest)
    until = time.monotonic() + 8
    resting, before = observe(site, leader, follower, lambda: time.monotonic() > until)
    began = time.monotonic()
    with ThreadPoolExecutor(PULLS) as pool:
        pulls = [pool.submit(curl.get, digest) for _ in range(PULLS)]
        loaded, highest = observe(site, leader, follower, lambda: all(p.done() for p in pulls))
    assert all(pull.result() for pull in pulls)
    return {
        "gap_ms": {"resting": resting, "loaded": loaded},
        "growth_mib": round(highest - before, 1),
        "mb_per_second": round(PULLS * MEGABYTES / (time.monotonic() - began)),
        "is_same_leader": leader_of(site) == name,
    }


def listing(site):
    image, found, count = site.alice.push("ops/tags", small_image("tags")), {}, 0

    def repeated(requests):
        with contextlib.closing(http.client.HTTPConnection("registry")) as connection:
            connection.sock = site.alice.connect()
            for method, path, body in requests:
                headers = site.alice.headers() | {"Content-Type": MANIFEST}
                connection.request(method, f"/v2/ops/tags/{path}", body, headers)
                response = connection.getresponse()
                assert (text := response.read()) is not None
                assert response.status < http.HTTPStatus.MULTIPLE_CHOICES, text

    def milliseconds(requests):
        times = []
        for _ in range(ROUNDS):
            site.alice.push(
                "ops/tags", small_image(str(time.time())), "changed"
            )  # No list is kept.
            began = time.monotonic()
            repeated(requests)
            times.append(time.monotonic() - began)
        return round(1000 * statistics.median(times), 1)

    for total in (1_000, 10_000):
        puts = [
            ("PUT", f"manifests/t{number:05}", image.manifest) for number in range(count, total)
        ]
        with ThreadPoolExecutor(PULLS) as pool:
            list(pool.map(repeated, (puts[start::PULLS] for start in range(PULLS))))
        count = total
        eventually(lambda: len(site.alice.tags("ops/tags")) >= count)  # noqa: B023 -- called at once
        pages = [("GET", f"tags/list?n=100&last=t{last:05}", None) for last in range(0, total, 100)]
        found[total] = {
            "whole_ms": milliseconds([("GET", "tags/list", None)]),
            "paged_ms": milliseconds(pages),
        }
    return found


def main():
    results = {}
    for part, managers in ((transfer, 1), (parallel, 3), (listing, 1)):
        if part.__name__ in ONLY:
            with registry_site("br", managers, 0) as site:
                results[part.__name__] = part(site)
    print(json.dumps({**results, "load": round(os.getloadavg()[0], 1)}))


if __name__ == "__main__":
    main()
