"""Measures a swarm through the Docker Engine API (v1.41) alone, so it works for any server of it.

    measure.py CLUSTER.json [--only a,b,...] [--reps 5] [--out FILE] [--count ps|info]

CLUSTER.json is `{"start": PROGRAM, "nodes": [{"i", "ip", "role", "sock", "pidfile"}, ...]}`. The
process in "pidfile" is the one that the `kill_*` steps kill, and `PROGRAM I` starts node I again.
Every node needs the image `IMAGE`. Prints the results as JSON.

Times are wall-clock times as this client sees them; task states are polled every `POLL` seconds.
Every wait raises TimeoutError at its limit, so a limit is never reported as a result.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import time
import urllib.parse
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

POLL = 0.05
COUNT = "ps"
"""How containers are counted: `ps` by /containers/json, `info` by /info."""
IMAGE = "bb:latest"
CMD = ["sleep", "100000"]
NOW = time.perf_counter
Json = dict[str, Any]


class Unix(http.client.HTTPConnection):
    """HTTP on a Unix socket."""

    def __init__(self, path: str | Path, timeout: float = 60) -> None:
        super().__init__("localhost", timeout=timeout)
        self.path = path

    def connect(self) -> None:
        """Open the socket."""
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self.path))


class ApiError(Exception):
    """The server answered with an error."""


REQUEST_ERRORS = (OSError, http.client.HTTPException, ApiError)


class Api:
    """One keep-alive connection to one node."""

    def __init__(self, path: str | Path, timeout: float = 60) -> None:
        self._connection = Unix(path, timeout)

    def __call__(self, method: str, url: str, body: object = None) -> Any:
        """Send a request, and return the JSON of the response."""
        data = None if body is None else json.dumps(body)
        try:
            self._connection.request(
                method, "/v1.41" + url, data, {"Content-Type": "application/json"}
            )
            response = self._connection.getresponse()
            answer = response.read()
        except OSError, http.client.HTTPException:
            self._connection.close()  # the next request connects again
            raise
        if response.status not in {200, 201, 204}:
            raise ApiError(f"{method} {url}: {response.status} {answer[:300]!r}")
        return json.loads(answer) if answer.strip() else None

    def __del__(self) -> None:
        self._connection.close()


class Cluster:
    """The nodes in a CLUSTER.json; a node is named by its index in `nodes`."""

    def __init__(self, path: str | Path) -> None:
        self.j = json.loads(Path(path).read_text())
        self.nodes = self.j["nodes"]

    def api(self, index: int = 0, timeout: float = 60) -> Api:
        """Return a new client of a node."""
        return Api(self.nodes[index]["sock"], timeout)

    def with_role(self, role: str) -> list[int]:
        """Return the managers or the workers."""
        return [index for index, node in enumerate(self.nodes) if node["role"] == role]

    def leader(self) -> int | None:
        """Return the leader; None if no manager knows one."""
        for index in self.with_role("manager"):
            try:
                address = leader_address(self.api(index, 5))
            except REQUEST_ERRORS:
                continue  # this manager is down, or has no quorum
            if address:
                return [node["ip"] for node in self.nodes].index(address)
        return None

    def pid(self, index: int) -> int:
        """Return the process ID of a node's daemon."""
        return int(Path(self.nodes[index]["pidfile"]).read_text())

    def start(self, index: int) -> None:
        """Start a node's daemon again."""
        subprocess.run([self.j["start"], str(self.nodes[index]["i"])], check=True)
        wait(lambda: up(self.api(index, 2)), 60)


def leader_address(api: Api) -> str:
    """Return the IP address of the leader; "" if there is none."""
    statuses = (node.get("ManagerStatus") or {} for node in api("GET", "/nodes"))
    return next((status["Addr"].split(":")[0] for status in statuses if status.get("Leader")), "")


def up(api: Api) -> bool:
    """Tell whether a daemon answers."""
    try:
        api("GET", "/info")
    except REQUEST_ERRORS:
        return False
    return True


def wait(condition: Callable[[], object], limit: float = 120, poll: float | None = None) -> float:
    """Return the seconds until a condition holds; a failed request counts as "not yet"."""
    started, last_error = NOW(), None
    while NOW() - started < limit:
        try:
            if condition():
                return NOW() - started
        except REQUEST_ERRORS as error:
            last_error = error
        time.sleep(POLL if poll is None else poll)
    raise TimeoutError(f"not within {limit} s; last error: {last_error!r}")


def summ(values: Iterable[float], digits: int = 3) -> Json:
    """Return the median, the extremes and the number of some values."""
    ordered = sorted(values)
    return {
        "median": round(statistics.median(ordered), digits),
        "min": round(ordered[0], digits),
        "max": round(ordered[-1], digits),
        "n": len(ordered),
    }


def _summaries(samples: dict[str, list[float]]) -> Json:
    return {name: summ(values) for name, values in samples.items()}


def _filters(**filters: str) -> str:
    named = {key.replace("_", "-"): [value] for key, value in filters.items()}
    return "filters=" + urllib.parse.quote(json.dumps(named))


def spec(name: str, replicas: int) -> Json:
    """Return a service of sleeping tasks, which are killed without a grace period."""
    container = {"Image": IMAGE, "Command": CMD, "Env": [], "StopGracePeriod": 0, "Init": False}
    return {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": container},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "UpdateConfig": {"Parallelism": 5, "Delay": 0, "Order": "stop-first"},
    }


def tasks(api: Api, name: str) -> list[Json]:
    """Return the tasks of a service that are meant to run."""
    return api("GET", "/tasks?" + _filters(service=name, desired_state="running"))


def running(api: Api, name: str) -> list[Json]:
    """Return the tasks of a service that run."""
    return [task for task in tasks(api, name) if task["Status"]["State"] == "running"]


def _containers(api: Api, label: str, *, stopped: bool = False) -> int:
    if COUNT == "info":
        return api("GET", "/info")["ContainersRunning"]
    return len(api("GET", f"/containers/json?all={int(stopped)}&{_filters(label=label)}"))


def _cluster_containers(cluster: Cluster, label: str) -> int:
    return sum(_containers(cluster.api(index), label) for index in range(len(cluster.nodes)))


def remove(api: Api, name: str, cluster: Cluster) -> None:
    """Remove a service, and wait until its containers are gone on every node."""
    api("DELETE", f"/services/{name}")
    label = f"com.docker.swarm.service.name={name}"
    for index in range(len(cluster.nodes)):
        node = cluster.api(index)
        wait(lambda node=node: not _containers(node, label, stopped=True), 120, 0.01)


def _update(api: Api, name: str, *path: str, **fields: object) -> None:
    service = api("GET", f"/services/{name}")
    part = service["Spec"]
    for key in path:
        part = part[key]
    part.update(fields)
    url = f"/services/{service['ID']}/update?version={service['Version']['Index']}"
    api("POST", url, service["Spec"])


def _is_updated(api: Api, name: str) -> bool:
    return api("GET", f"/services/{name}").get("UpdateStatus", {}).get("State") == "completed"


def _node_id(cluster: Cluster, index: int) -> str:
    return cluster.api(index)("GET", "/info")["Swarm"]["NodeID"]


def _wait_for_state(api: Api, node_id: str, state: str) -> None:
    wait(lambda: api("GET", f"/nodes/{node_id}")["Status"]["State"] == state, 120, 0.02)


def _wait_until_moved(api: Api, name: str, node_id: str) -> None:
    wait(lambda: sum(task["NodeID"] != node_id for task in running(api, name)) == 20)


def up_n(_cluster: Cluster, api: Api, name: str, count: int) -> tuple[float, float]:
    """Create a service; return the seconds until the response, and until all tasks run."""
    started = NOW()
    api("POST", "/services/create", spec(name, count))
    answered = NOW() - started
    wait(lambda: len(running(api, name)) == count, 300, POLL if count < 50 else 0.1)
    return answered, NOW() - started


def formation(cluster: Cluster, reps: int) -> Json:
    """Dissolve the swarm, and time `swarm init` and each join."""
    samples = defaultdict(list)
    first, address = cluster.api(0), f"{cluster.nodes[0]['ip']}:2377"

    def count_ready() -> int:
        return sum(node["Status"]["State"] == "ready" for node in first("GET", "/nodes"))

    for _ in range(reps):
        for index in reversed(range(len(cluster.nodes))):
            api = cluster.api(index)
            api("POST", "/swarm/leave?force=1")
            wait(lambda api=api: api("GET", "/info")["Swarm"]["LocalNodeState"] == "inactive", 30)
        started = NOW()
        first("POST", "/swarm/init", {"ListenAddr": address, "AdvertiseAddr": address})
        samples["swarm_init_s"].append(NOW() - started)
        tokens = first("GET", "/swarm")["JoinTokens"]
        for index, node in enumerate(cluster.nodes[1:], 1):
            body = {
                "ListenAddr": f"{node['ip']}:2377",
                "AdvertiseAddr": node["ip"],
                "RemoteAddrs": [address],
                "JoinToken": tokens[node["role"].title()],
            }
            started = NOW()
            cluster.api(index)("POST", "/swarm/join", body)
            samples[f"join_{node['role']}_s"].append(NOW() - started)
            wait(lambda index=index: count_ready() == index + 1, 60, 0.01)
            samples["join_call_to_node_ready_s"].append(NOW() - started)
    time.sleep(2)
    return _summaries(samples)


def one(cluster: Cluster, reps: int) -> Json:
    """Time a service of one replica, at least ten times."""
    api, times = cluster.api(cluster.leader()), []
    for number in range(max(reps, 10)):
        times.append(up_n(cluster, api, f"one{number}", 1))
        remove(api, f"one{number}", cluster)
    answered, started = zip(*times, strict=True)
    return {"create_call_s": summ(answered, 4), "create_to_running_s": summ(started)}


def replicas(cluster: Cluster, reps: int) -> Json:
    """Time the start and the removal of 20, 50 and 100 replicas."""
    api, results = cluster.api(cluster.leader()), {}
    for count in (20, 50, 100):
        samples = defaultdict(list)
        for number in range(reps):
            name = f"r{count}x{number}"
            samples["to_all_running_s"].append(up_n(cluster, api, name, count)[1])
            started = NOW()
            remove(api, name, cluster)
            samples["remove_to_all_gone_s"].append(NOW() - started)
            time.sleep(1)
        results[str(count)] = _summaries(samples)
    return results


def scale(cluster: Cluster, reps: int) -> Json:
    """Scale a service from 20 replicas to 100 and back."""
    api, samples = cluster.api(cluster.leader()), defaultdict(list)
    label = "com.docker.swarm.service.name=sc"
    up_n(cluster, api, "sc", 20)
    for _ in range(reps):
        started = NOW()
        _update(api, "sc", "Mode", "Replicated", Replicas=100)
        wait(lambda: len(running(api, "sc")) == 100, 300, 0.1)
        samples["20_to_100_all_running_s"].append(NOW() - started)
        started = NOW()
        _update(api, "sc", "Mode", "Replicated", Replicas=20)
        wait(lambda: len(tasks(api, "sc")) == 20)
        samples["100_to_20_desired_state_s"].append(NOW() - started)
        wait(lambda: _cluster_containers(cluster, label) == 20, 300, 0.1)
        samples["100_to_20_containers_gone_s"].append(NOW() - started)
        time.sleep(1)
    remove(api, "sc", cluster)
    return _summaries(samples)


def rolling(cluster: Cluster, reps: int) -> Json:
    """Update 20 replicas, five at a time."""
    api, samples = cluster.api(cluster.leader()), defaultdict(list)

    def all_have(env: list[str]) -> bool:
        specs = [task["Spec"]["ContainerSpec"] for task in running(api, "ru")]
        return sum(container.get("Env") == env for container in specs) == 20

    up_n(cluster, api, "ru", 20)
    for number in range(reps):
        env, started = [f"V={number}"], NOW()
        _update(api, "ru", "TaskTemplate", "ContainerSpec", Env=env)
        wait(partial(all_have, env), 300)
        samples["20_replicas_par5_all_new_running_s"].append(NOW() - started)
        wait(lambda: _is_updated(api, "ru"), 60)
        samples["update_status_completed_s"].append(NOW() - started)
    remove(api, "ru", cluster)
    return _summaries(samples)


def drain(cluster: Cluster, reps: int) -> Json:
    """Drain the last node that does not lead, until all 20 replicas run elsewhere."""
    leader = cluster.leader()
    api, times, moved = cluster.api(leader), [], []
    node_id = _node_id(cluster, max(set(range(len(cluster.nodes))) - {leader}))

    def set_availability(availability: str) -> None:
        node = api("GET", f"/nodes/{node_id}")
        url = f"/nodes/{node_id}/update?version={node['Version']['Index']}"
        api("POST", url, {**node["Spec"], "Availability": availability})

    up_n(cluster, api, "dr", 20)
    for number in range(reps):
        if number:  # spread the tasks again
            remove(api, "dr", cluster)
            up_n(cluster, api, "dr", 20)
        moved.append(sum(task["NodeID"] == node_id for task in tasks(api, "dr")))
        started = NOW()
        set_availability("drain")
        _wait_until_moved(api, "dr", node_id)
        times.append(NOW() - started)
        set_availability("active")
        time.sleep(0.5)
    remove(api, "dr", cluster)
    return {"drain_to_all_20_running_elsewhere_s": summ(times), "tasks_moved": moved}


def kill_worker(cluster: Cluster, reps: int) -> Json:
    """Kill a worker's daemon, until all 20 replicas run elsewhere."""
    samples, counts = defaultdict(list), []
    index = cluster.with_role("worker")[-1]
    for number in range(reps):
        api, node_id, name = cluster.api(cluster.leader()), _node_id(cluster, index), f"kw{number}"
        up_n(cluster, api, name, 20)
        counts.append(sum(task["NodeID"] == node_id for task in tasks(api, name)))
        # At different points of the heartbeat period, whether that is 1 s or 5 s.
        time.sleep(2 + number % 5 + number / reps)
        os.kill(cluster.pid(index), signal.SIGKILL)
        started = NOW()
        _wait_for_state(api, node_id, "down")
        samples["node_down_seen_s"].append(NOW() - started)
        _wait_until_moved(api, name, node_id)
        samples["replaced_running_s"].append(NOW() - started)
        started = NOW()
        cluster.start(index)
        _wait_for_state(api, node_id, "ready")
        samples["rejoin_ready_s"].append(NOW() - started)
        remove(api, name, cluster)
        time.sleep(1)
    return {**_summaries(samples), "tasks_on_node": counts}


def _kill_leader_once(cluster: Cluster, name: str) -> dict[str, float]:
    leader, managers = cluster.leader(), cluster.with_role("manager")
    other = next(index for index in managers if index != leader)
    api, times = cluster.api(other), {}

    def has_new_leader() -> bool:
        return leader_address(cluster.api(other, 5)) not in {"", cluster.nodes[leader]["ip"]}

    def is_created() -> bool:
        try:
            cluster.api(other, 30)("POST", "/services/create", spec(name, 1))
        except ApiError as error:
            # An earlier attempt may have been committed although it failed.
            if "already exists" not in str(error) and "name conflicts" not in str(error):
                raise
        return True

    def are_reachable() -> bool:
        statuses = [node.get("ManagerStatus") or {} for node in api("GET", "/nodes")]
        return sum(one.get("Reachability") == "reachable" for one in statuses) == len(managers)

    os.kill(cluster.pid(leader), signal.SIGKILL)
    started = NOW()
    with ThreadPoolExecutor(1) as pool:
        elected = pool.submit(wait, has_new_leader, 120, 0.02)
        wait(is_created, 120, 0.05)
        times["first_create_ok_s"] = NOW() - started
        wait(lambda: running(api, name))
        times["first_task_running_s"] = NOW() - started
        times["new_leader_seen_s"] = elected.result()
    started = NOW()
    cluster.start(leader)
    wait(are_reachable, 60)
    times["restart_reachable_s"] = NOW() - started
    remove(api, name, cluster)
    return times


def kill_leader(cluster: Cluster, reps: int) -> Json:
    """Kill the leader's daemon, until another manager has created a service and its task runs."""
    samples = defaultdict(list)
    for number in range(reps):
        time.sleep(1.5 + number % 3)
        for name, seconds in _kill_leader_once(cluster, f"kl{number}").items():
            samples[name].append(seconds)
        time.sleep(3)
    return _summaries(samples)


def _load(connect: Callable[[], Api], callers: int, total: int, call: Callable) -> Json:
    """Make about `total` calls from several threads; return the rate and the latencies."""

    def caller(_number: int) -> list[float]:
        api, latencies = connect(), []
        for _ in range(max(1, total // callers)):
            started = NOW()
            call(api)
            latencies.append(NOW() - started)
        return latencies

    started = NOW()
    with ThreadPoolExecutor(callers) as pool:
        latencies = sorted(value for part in pool.map(caller, range(callers)) for value in part)
    return {
        "req_per_s": round(len(latencies) / (NOW() - started), 1),
        "p50_ms": round(1e3 * statistics.median(latencies), 2),
        "p99_ms": round(1e3 * latencies[int(len(latencies) * 0.99)], 2),
        "n": len(latencies),
    }


def _create(kind: str, api: Api) -> None:
    name = f"z{uuid.uuid4().hex}"
    body = spec(name, 0) if kind == "services" else {"Name": name, "Data": "c2VjcmV0"}
    api("POST", f"/{kind}/create", body)


def _purge(api: Api, kind: str) -> None:
    for item in api("GET", f"/{kind}"):
        if item["Spec"]["Name"].startswith("z"):
            api("DELETE", f"/{kind}/{item['ID']}")


def _write_rates(cluster: Cluster, index: int, kind: str) -> Json:
    results, connect = {}, partial(cluster.api, index)
    for callers in (1, 8, 32):
        runs = [_load(connect, callers, 300, partial(_create, kind)) for _ in range(3)]
        _purge(connect(), kind)
        results[f"{kind}_c{callers}"] = sorted(runs, key=lambda run: run["req_per_s"])[1]
    return results


def writes(cluster: Cluster, _reps: int) -> Json:
    """Create secrets, configs and empty services at the leader, and list 50 services."""
    leader, results = cluster.leader(), {}
    for kind in ("secrets", "configs", "services"):
        results |= _write_rates(cluster, leader, kind)
    api = cluster.api(leader)
    for _ in range(50):
        _create("services", api)
    for callers in (1, 8, 32):
        results[f"list50services_c{callers}"] = _load(
            partial(cluster.api, leader), callers, 200, lambda api: api("GET", "/services")
        )
    _purge(api, "services")
    return results


def writes_follower(cluster: Cluster, _reps: int) -> Json:
    """Create secrets through a manager that does not lead."""
    followers = set(cluster.with_role("manager")) - {cluster.leader()}
    return _write_rates(cluster, min(followers), "secrets") if followers else {}


STACK = """version: "3.8"
services:
  web:
    image: bb:latest
    command: ["httpd", "-f", "-p", "8080"]
    networks: [a]
    deploy: {replicas: 3, endpoint_mode: dnsrr}
  api:
    image: bb:latest
    command: ["sleep", "100000"]
    networks: [a]
    environment: {X: "1"}
    deploy: {replicas: 2}
  db: {image: bb:latest, command: ["sleep", "100000"], networks: [a], volumes: ["data:/data"]}
networks: {a: {driver: overlay}}
volumes: {data: {}}
"""


def stack(cluster: Cluster, reps: int) -> Json:
    """Deploy and remove a stack of six tasks with the `docker` client, or the one in $DOCKER."""
    leader = cluster.leader()
    api, samples = cluster.api(leader), defaultdict(list)
    client = [os.environ.get("DOCKER", "docker"), "-H", f"unix://{cluster.nodes[leader]['sock']}"]
    run = partial(subprocess.run, check=True, capture_output=True, text=True, timeout=120)

    def is_running(name: str) -> bool:
        return sum(len(running(api, f"{name}_{part}")) for part in ("web", "api", "db")) == 6

    for number in range(reps):
        name, started = f"st{number}", NOW()
        run([*client, "stack", "deploy", "--resolve-image", "never", "-c", "-", name], input=STACK)
        samples["deploy_command_s"].append(NOW() - started)
        wait(partial(is_running, name))
        samples["deploy_to_all_6_running_s"].append(NOW() - started)
        label, started = f"com.docker.stack.namespace={name}", NOW()
        run([*client, "stack", "rm", name])
        wait(lambda label=label: not _cluster_containers(cluster, label), 60)
        samples["rm_to_containers_gone_s"].append(NOW() - started)
        time.sleep(1)
    return _summaries(samples)


STEPS = {
    "formation": formation,
    "one": one,
    "replicas": replicas,
    "scale": scale,
    "update": rolling,
    "drain": drain,
    "stack": stack,
    "writes": writes,
    "writes_follower": writes_follower,
    "kill_leader": kill_leader,
    "kill_worker": kill_worker,
}


def main() -> None:
    """Run the chosen steps against the cluster that a file describes."""
    global COUNT
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("cluster", type=Path)
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(STEPS))
    parser.add_argument("--reps", type=int, default=5)
    parser.add_argument("--out", type=Path)
    parser.add_argument("--count", choices=("ps", "info"), default=COUNT)
    options = parser.parse_args()
    cluster, COUNT = Cluster(options.cluster), options.count
    results = {
        "cpus": os.cpu_count(),
        "kernel": os.uname().release,
        "nodes": [node["role"] for node in cluster.nodes],
        "reps": options.reps,
        "loadavg_before": os.getloadavg(),
    }
    for step in options.only:
        try:
            results[step] = STEPS[step](cluster, options.reps)
        except (*REQUEST_ERRORS, subprocess.SubprocessError) as error:
            results[step] = {"failed": repr(error)}
        print(f"# {step}: {json.dumps(results[step])}", file=sys.stderr, flush=True)
        if options.out:
            options.out.write_text(json.dumps(results, indent=1))
    print(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
