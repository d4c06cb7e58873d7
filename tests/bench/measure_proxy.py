"""The HTTPS proxy in a lab of three managers and two workers: `make bench NAME=proxy`.

Prints one JSON line; ONLY selects among its parts. Clients, proxies and tasks share the machine.

- `speed`: HTTPS requests per second on 64 kept-alive connections, through the proxy of one node,
  and through PEERS on that node. `haproxy` and `traefik` are configured by hand, reuse connections
  and do not retry. `strict` is a hand-configured HAProxy with the proxy's guarantees: it answers
  each request, sends a POST at most once, repeats a GET once, replaces forwarding headers, and
  accepts 64 KiB of headers. `small` is the same with HAProxy's default buffers of 16 KiB.
  Both pass every request twice. There is one POST for every nine GET requests.
  Of the PLACES, `local` has the task on the same node, and `remote` on another; the peers reach it
  by a port in host mode, without any tunnel. In `mesh` they reach the other node through the
  routing mesh. `http2` is like `local`, with 8 streams on each of 8 HTTP/2 connections.
  So are `single`, whose clients connect for each request, and `cdn`, whose requests were relayed.
  Results are medians of ROUNDS of LOAD_SECONDS; memory is the RSS after the load. `cpu_us` is a
  proxy's processor time for a request, including its share of the 64 handshakes.
- `deploy`: seconds from `stack deploy --wait` of a folder with `build:` until all five nodes have
  answered with a certificate of the private CA (`answer`), and until the command has returned
  (`command`), which like Docker's watches the new tasks for 5 s.
- `routes`: seconds from the request that adds a route until all nodes have answered so, with a few
  routes and with 1,000, each of which has its own certificate.
- `updates`: POST requests with IDs, over HTTP/1.1 and HTTP/2, through three nodes during UPDATES
  rolling updates, new routes, a reload, a renewal, a daemon's restart and the leader's power cut.
  It counts those that failed, and those that tasks executed more than once.
- `power`: GET requests through a manager while a worker with half of the tasks loses power.
"""

import concurrent.futures
import contextlib
import json
import math
import os
import re
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.bench.proxylab import NODES, ProxyLab, finish, until
from tests.bench.proxyposts import Posts
from tests.long.machines.environments import conda_program
from tests.support.certificates import issue
from worker.proxy import scripts
from worker.runtime.linux import procfs

PARTS = os.environ.get("ONLY", "speed,deploy,routes,updates,power").split(",")
ROUNDS = int(os.environ.get("ROUNDS", "5"))
UPDATES = int(os.environ.get("UPDATES", "100"))
REQUESTS = int(os.environ.get("REQUESTS", "1000000"))
PEERS = os.environ.get("PEERS", "haproxy,strict,small,traefik").split(",")
MEASURED_PLACES = os.environ.get("PLACES", "local,remote,mesh,http2,single,cdn").split(",")
LOAD_SECONDS = int(os.environ.get("LOAD_SECONDS", "2"))
ROUTES, POWER_SECONDS = 1000, 30
# The task's node, and the port that it publishes for the peers with its mode.
PLACES = {
    "local": ("w1", 8001, "host"),
    "remote": ("w2", 8002, "host"),
    "mesh": ("w2", 8003, "ingress"),
}
HEADERS = {"single": ["Connection: close"], "cdn": ["X-Forwarded-For: 192.0.2.7"]}
PORTS = {"swarm": 443, "haproxy": 8443, "strict": 8444, "small": 8445, "traefik": 9443}
HAPROXY = """
global
    maxconn 4000
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend https
    bind :8443 ssl crt {pem} alpn h2,http/1.1
    option forwardfor
    http-request set-header X-Forwarded-Proto https
    use_backend %[req.hdr(host),lower]
"""
# Two passes with a new connection for each, and the proxy's filter: the proxy's way for a POST.
STRICT = """
global
    maxconn 4000
    tune.bufsize {buffer_bytes}
    lua-load-per-thread {state}/peer.lua
defaults
    mode http
    timeout connect 2s
    timeout client 60s
    timeout server 60s
    http-reuse never
    option http-server-close
    option abortonclose
    retry-on conn-failure
frontend edge
    bind :{port} ssl crt {pem} alpn h2,http/1.1
    filter lua.respond
    http-after-response set-var(txn.answered) bool(1)
    http-request disable-l7-retry unless {{ method GET HEAD OPTIONS TRACE PUT DELETE }}
    default_backend relay
backend relay
    retries 1
    retry-on conn-failure empty-response 502
    server routes unix@/run/{name}.sock send-proxy-v2
frontend routes
    bind unix@/run/{name}.sock accept-proxy
    http-request del-header x-forwarded -m beg
    http-request del-header forwarded
    http-request set-header X-Real-IP %[src]
    http-request add-header X-Forwarded-For %[src]
    http-request add-header X-Forwarded-Proto https
    http-request add-header X-Forwarded-Host %[req.fhdr(host)]
    http-request add-header X-Forwarded-Port %[dst_port]
    use_backend %[req.hdr(host),lower]
"""
BUFFER_BYTES = {"strict": 72 << 10, "small": 16 << 10}
STRICT_BACKEND = """
backend {place}.test
    option http-pretend-keepalive
    option redispatch 1
    option srvtcpka
    server task {to}
"""
COMPOSE = """
services:
  web:
    build: .
    deploy:
      labels:
        swarm.route: {name}.test:80
"""


def write_peer_files(lab):
    state, issued = lab.host("w1").state, issue("peer.test")
    pem = str(state / "peer.pem")
    Path(pem).write_text(issued.pem + issued.key_pem)
    targets = {
        place: f"{lab.addresses[node if mode == 'host' else 'w1']}:{port}"
        for place, (node, port, mode) in PLACES.items()
    }
    backends = (f"backend {place}.test\n    server task {to}\n" for place, to in targets.items())
    (state / "peer.cfg").write_text(HAPROXY.format(pem=pem) + "".join(backends))
    backends = [STRICT_BACKEND.format(place=place, to=to) for place, to in targets.items()]
    for name, size in BUFFER_BYTES.items():
        text = STRICT.format(name=name, port=PORTS[name], pem=pem, state=state, buffer_bytes=size)
        (state / f"{name}.cfg").write_text(text + "".join(backends))
    (state / "peer.lua").write_text(scripts.TEXT)
    routers = {p: {"rule": f"Host(`{p}.test`)", "service": p, "tls": {}} for p in targets}
    services = {
        place: {"loadBalancer": {"servers": [{"url": f"http://{to}"}]}}
        for place, to in targets.items()
    }
    dynamic = {
        "http": {"routers": routers, "services": services},
        "tls": {"stores": {"default": {"defaultCertificate": {"certFile": pem, "keyFile": pem}}}},
    }
    (state / "peer.yml").write_text(json.dumps(dynamic))


@contextlib.contextmanager
def peers(lab):
    """Run the other proxies on w1, and yield the process IDs of all."""
    write_peer_files(lab)
    host = lab.host("w1")
    commands = {
        "haproxy": ["haproxy", "-f", str(host.state / "peer.cfg")],
        **{name: ["haproxy", "-f", str(host.state / f"{name}.cfg")] for name in BUFFER_BYTES},
        "traefik": [
            str(conda_program("traefik")) if "traefik" in PEERS else "",
            *("--global.checknewversion=false", "--global.sendanonymoususage=false"),
            "--entrypoints.https.address=:9443",
            f"--providers.file.filename={host.state}/peer.yml",
        ],
    }
    commands = {name: commands[name] for name in PEERS}
    # The kernel shares the processors among sessions, and the proxy has one of its own too.
    options = {"env": host.environment, "stdout": subprocess.DEVNULL, "start_new_session": True}
    started = [subprocess.Popen(host.enter(command), **options) for command in commands.values()]
    namespace = Path(f"/proc/{host.init_pid}/ns/pid").readlink()

    def find(program, argument):
        found = procfs.find_by_argument({program}, argument)
        return [pid for pid in found if Path(f"/proc/{pid}/ns/pid").readlink() == namespace]

    pids = {
        name: until(lambda words=words: find(Path(words[0]).name, words[-1]))[0]
        for name, words in commands.items()
    }
    try:
        until(lambda: all(f":{PORTS[n]} " in host.exec("ss", "-Hltn").stdout for n in PEERS))
        yield pids | {"swarm": find("haproxy", "-D")[0]}
    finally:
        for pid in pids.values():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in started:
            process.wait()


def run_load(lab, place, proxy, seconds):
    if place == "http2":
        return lab.run_http2_load("w1", "local.test", PORTS[proxy], math.ceil(seconds))
    host, headers = f"{'local' if place in HEADERS else place}.test", HEADERS.get(place, ())
    load = lab.load("w1", host, port=PORTS[proxy], has_posts=True, headers=headers)
    time.sleep(seconds)
    return finish(load)


def measure_speed(lab):
    for place, (node, port, mode) in PLACES.items():
        published = {"TargetPort": 8000, "PublishedPort": port, "PublishMode": mode}
        more = {"nodes": f"node.hostname=={node}", "EndpointSpec": {"Ports": [published]}}
        lab.create(place, f"{place}.test:8000", **more)
        lab.wait_for(f"{place}.test")
    results = {}
    with peers(lab) as pids:
        for place in MEASURED_PLACES:
            rates = {proxy: [] for proxy in ("swarm", *PEERS)}
            costs = {proxy: [] for proxy in rates}
            for proxy in rates:
                until(lambda p=place, proxy=proxy: not run_load(lab, p, proxy, 0.5)["failed"])
            for _ in range(ROUNDS):
                for proxy, found in rates.items():
                    before = running_ns(pids[proxy])
                    counted = run_load(lab, place, proxy, LOAD_SECONDS)
                    assert not counted["failed"], (proxy, counted)
                    assert counted["per_second"], "the machine is too busy: raise LOAD_SECONDS"
                    spent_us = (running_ns(pids[proxy]) - before) / 1000
                    costs[proxy].append(spent_us / counted["requests"])
                    found.append(counted["per_second"])
            results[place] = {proxy: round(statistics.median(r)) for proxy, r in rates.items()}
            results[place]["cpu_us"] = {p: round(statistics.median(c)) for p, c in costs.items()}
            for peer in PEERS:
                ratios = [a / b for a, b in zip(rates["swarm"], rates[peer], strict=True)]
                results[place][f"of_{peer}"] = round(statistics.median(ratios), 2)
        memory = {proxy: rss_mib(pid) for proxy, pid in pids.items()}
    for place in PLACES:
        lab.call("DELETE", f"/services/{place}")
    if "traefik" in memory:
        memory["of_traefik"] = round(memory["swarm"] / memory["traefik"], 2)
    return results | {"rss_mib": memory}


def running_ns(pid):
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads)


def rss_mib(pid):
    status = Path(f"/proc/{pid}/status").read_text()
    return round(int(re.search(r"VmRSS:\s+(\d+)", status)[1]) / 1024, 1)


def summary(seconds):
    return {"median": round(statistics.median(seconds), 2), "max": round(max(seconds), 2)}


def measure_deploy(lab):
    answers, commands = [], []
    for i in range(ROUNDS):
        name = f"folder{i}"
        folder = lab.lab.data / name
        folder.mkdir()
        (folder / "index.html").write_text(name)
        (folder / "Dockerfile").write_text("FROM web:1\nCOPY index.html /www/\n")
        (folder / "compose.yml").write_text(COMPOSE.format(name=name))
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(1) as thread:
            options = ("--wait", "-c", str(folder / "compose.yml"))
            command = thread.submit(lab.swarm, "m1", "stack", "deploy", *options, name)
            lab.wait_for(f"{name}.test")
            answers.append(time.monotonic() - began)
            command.result()
        commands.append(time.monotonic() - began)
        lab.swarm("m1", "stack", "rm", name)
    return {"answer": summary(answers), "command": summary(commands)}


def add_route(lab, service, host, nodes=NODES):
    began = time.monotonic()
    label = {f"swarm.route.{host.partition('.')[0]}": f"{host}:8000"}
    lab.update(service, lambda spec: spec["Labels"].update(label))
    lab.wait_for(host, nodes)
    return time.monotonic() - began


def measure_routes(lab):
    def add_some(prefix):
        seconds = []
        for i in range(2 * ROUNDS):
            time.sleep(0.5)
            seconds.append(add_route(lab, "routes", f"{prefix}{i}.test"))
        return summary(seconds)

    lab.create("routes", "routes.test:8000")
    lab.wait_for("routes.test")
    few = add_some("few")
    began = time.monotonic()
    hosts = [f"bulk{i}.test" for i in range(ROUTES)]
    lab.create("bulk", " ".join(f"{host}:8000" for host in hosts))
    for host in hosts[::-37]:
        lab.wait_for(host)
    bulk_seconds = round(time.monotonic() - began, 1)
    for host in hosts:
        lab.wait_for(host, ["w2"])
    many = add_some("many")
    for service in ("routes", "bulk"):
        lab.call("DELETE", f"/services/{service}")
    until(lambda: not any(lab.ask(node, hosts[0]) for node in NODES))
    return {"few": few, "with_1000": many, "adding_1000_seconds": bulk_seconds}


def roll(lab, service, number):
    """Update a service, and wait until its old tasks have stopped."""
    old = {task["ID"] for task in lab.tasks(service)}
    lab.update(service, lambda spec: spec["TaskTemplate"].update(ForceUpdate=number))
    until(lambda: not old & {task["ID"] for task in lab.tasks(service)}, pause=0.1)


def leader_of(lab):
    nodes = lab.nodes(lab.manager).items()
    return next(name for name, node in nodes if (node.get("ManagerStatus") or {}).get("Leader"))


def measure_updates(lab):
    leader = leader_of(lab)
    lab.manager = next(name for name in NODES if name != leader)
    entries = (lab.manager, "w1", "w2")
    settings = {"Order": "start-first", "Parallelism": 1, "Monitor": 100_000_000}
    posts = Posts(lab, "shop.test")
    lab.create(
        "shop", "shop.test:8000", replicas=2, container=posts.container, UpdateConfig=settings
    )
    lab.wait_for("shop.test")

    def renew():
        old = lab.ask("w1", "shop.test")
        lab.swarm(lab.manager, "certificate", "renew", "shop.test")
        until(lambda: lab.ask("w1", "shop.test") != old)

    def restart_daemon():
        lab.lab.kill_daemon("w1")
        lab.lab.start("w1")

    def lose_leader():
        lab.lab.kill(leader)
        until(lambda: lab.swarm(lab.manager, "node", "ls", check=False).returncode == 0)
        until(lambda: leader_of(lab) != leader)

    def reload():
        lab.swarm(lab.manager, "proxy", "enable", "--trusted-proxy", "192.0.2.1")

    events = [renew, reload, restart_daemon, lose_leader]
    schedule = {UPDATES * (i + 1) // (len(events) + 1): event for i, event in enumerate(events)}
    began = time.monotonic()
    with posts.sending(entries):
        for number in range(1, UPDATES + 1):
            roll(lab, "shop", number)
            if number % 10 == 0:
                add_route(lab, "shop", f"new{number}.test", entries)
            if number in schedule:
                schedule[number]()
        during, seconds = len(posts.results), round(time.monotonic() - began)
        # A slow machine needs further updates to reach the number of requests.
        while len(posts.results) < REQUESTS:
            number += 1
            roll(lab, "shop", number)
    lab.lab.start(leader)
    lab.call("DELETE", "/services/shop")
    counted = posts.count()
    more = {"updates": number, "requests_in_first_run": during, "seconds": seconds}
    return totals(counted.values()) | counted | more


def totals(runs):
    return {
        "requests": sum(run["requests"] for run in runs),
        "failed": sum(run["failed"] for run in runs),
        "slowest_seconds": round(max(run["slowest_seconds"] for run in runs), 2),
    }


def measure_power(lab):
    lab.create("shop", "shop.test:8000", replicas=4)
    lab.wait_for("shop.test", [lab.manager])
    worker = lab.nodes(lab.manager)["w2"]["ID"]
    lost = sum(task["NodeID"] == worker for task in lab.tasks("shop"))
    load = lab.load(lab.manager, "shop.test", connections=32)
    try:
        time.sleep(2)
        # First the cable: the kernel would close the connections of the killed processes.
        lab.lab.cut("w2")
        lab.lab.kill("w2")
        time.sleep(POWER_SECONDS)
    finally:
        counted = finish(load)
    return totals([counted]) | {"tasks_lost": lost}


def main():
    parts = {
        "speed": measure_speed,
        "deploy": measure_deploy,
        "routes": measure_routes,
        "updates": measure_updates,
        "power": measure_power,
    }
    subprocess.run([Path(__file__).parents[2] / "tools/need", "wrk", "nghttp2-client"], check=True)
    results = {}
    with ProxyLab().running() as lab:
        for name, measure in parts.items():
            if name in PARTS:
                results[name] = measure(lab)
                print(name, results[name], file=sys.stderr)
    print(json.dumps(results))


if __name__ == "__main__":
    main()
