"""Creates objects in every state through one engine's API, and collects their JSON by name."""

import json
import subprocess
import time
from urllib.parse import quote

import docker

from tests.long.peers.docker_swarm.engines import IMAGE

API_VERSION = "1.45"
WAIT_SECONDS_MAX = 180
HEALTH_LOG_ENTRIES = 5
IDLE = (IMAGE, "sleep", "100000")
ONCE = ("--restart-condition", "none")
QUICK = ("--init", "--update-monitor", "1s")
CONTAINER = {"Image": IMAGE, "Args": ["sleep", "100000"]}

BY_API = {
    "bare": {"TaskTemplate": {"ContainerSpec": CONTAINER}},
    "empty": {
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {**CONTAINER, "DNSConfig": {}, "Privileges": {}, "Healthcheck": {}},
            "Resources": {"Limits": {}, "Reservations": {}},
            "RestartPolicy": {},
            "Placement": {},
        },
        "Mode": {"Replicated": {}},
        "UpdateConfig": {},
        "RollbackConfig": {},
        "EndpointSpec": {},
    },
    "port": {
        "TaskTemplate": {"ContainerSpec": CONTAINER, "Resources": {"Limits": {"Pids": 9}}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
    },
}
BY_CLIENT = {
    "plain": IDLE,
    "rich": (
        *("--network", "name=back,alias=r", "--publish", "8080:80", "--label", "a=b", "-e", "A=1"),
        *("--secret", "key", "--config", "conf", "--mount", "type=volume,src=data,dst=/data"),
        *("--mount", "type=bind,src=/etc,dst=/e,ro", "--mount", "type=tmpfs,dst=/t,tmpfs-size=9m"),
        *("--limit-memory", "64m", "--reserve-cpu", "0.1", "--ulimit", "nofile=99", "--init"),
        *("--health-cmd", "true", "--health-interval", "1s", "--log-opt", "max-size=1m"),
        *("--log-driver", "json-file", "--placement-pref", "spread=node.labels.zone"),
        *("--restart-max-attempts", "3", "--update-order", "start-first", "--dns", "192.0.2.1"),
        *("--cap-add", "NET_ADMIN", "--sysctl", "net.core.somaxconn=99", *IDLE),
    ),
    "dnsrr": (
        *("--endpoint-mode", "dnsrr", "--network", "back"),
        *("--publish", "mode=host,target=80,published=8081", *IDLE),
    ),
    "host": ("--network", "host", *IDLE),
    "global": ("--mode", "global", *IDLE),
    "job": ("--mode", "replicated-job", IMAGE, "true"),
    "globaljob": ("--mode", "global-job", IMAGE, "true"),
    "pending": ("--network", "back", "--constraint", "node.labels.none==1", *IDLE),
    "rejected": (*ONCE, "--mount", "type=bind,src=/proc/nowhere,dst=/x", *IDLE),
    "unstarted": (*ONCE, IMAGE, "/nowhere"),
    "failed": (*ONCE, "--network", "back", IMAGE, "sh", "-c", "sleep 1; exit 3"),
    "complete": (*ONCE, IMAGE, "sleep", "1"),
    "waiting": ("--restart-delay", "1h", IMAGE, "sh", "-c", "sleep 1; exit 3"),
    "updated": (*QUICK, *IDLE),
    "rolledback": (*QUICK, "--rollback-monitor", "1s", *IDLE),
    "paused": ("--init", *ONCE, *IDLE),
}
STACK = f"""
services:
  web: {{image: "{IMAGE}", command: sleep 100000, deploy: {{update_config: {{delay: 1s}}}}}}
"""
STATES = {
    **{name: ["running"] for name in (*BY_API, *BY_CLIENT, "app_web")},
    **{name: [name] for name in ("pending", "rejected", "failed", "complete")},
    **{name: ["complete"] for name in ("job", "globaljob")},
    "unstarted": ["failed"],
    "waiting": ["failed", "ready"],
}
UPDATED_STATES = {
    "updated": (["running", "shutdown"], "completed"),
    "rolledback": (["running", "shutdown", "shutdown"], "rollback_completed"),
    "paused": (["failed", "shutdown"], "paused"),
}


class Engine:
    """The manager of a swarm; `names` has a name for each ID that it has drawn."""

    def __init__(self, socket):
        self.host = f"unix://{socket}"
        self.api = docker.APIClient(self.host, version=API_VERSION, timeout=60)
        self.names = {}

    def call(self, method, path, body=None):
        """Send a request, and return the JSON of the response."""
        url = f"{self.api.base_url}/v{API_VERSION}{path}"
        response = self.api.request(method, url, json=body, timeout=60)
        assert response.ok, (path, response.text)
        return response.json()

    def get(self, path):
        """Send a GET request."""
        return self.call("GET", path)

    def docker(self, *arguments, data=""):
        """Run the stock client."""
        command = ["env", f"DOCKER_API_VERSION={API_VERSION}", "docker", "-H", self.host]
        done = subprocess.run(
            [*command, *arguments], input=data, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, (arguments, done.stderr)

    def tasks(self, service):
        """Return the tasks of a service, the oldest first."""
        found = self.get(f"/tasks?filters={quote(json.dumps({'service': [service]}))}")
        return sorted(found, key=lambda task: task["CreatedAt"])

    def wait(self, service, states, update=None):
        """Wait until a service has tasks in these states, and its update has this one."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            tasks = self.tasks(service)
            status = self.get(f"/services/{service}").get("UpdateStatus", {})
            found = sorted(task["Status"]["State"] for task in tasks), status.get("State")
            if found == (states, update) or (service, found[0]) == ("unstarted", ["rejected"]):
                return
            assert time.monotonic() < deadline, (service, found, [t["Status"] for t in tasks])
            time.sleep(0.3)

    def inspect_container(self, reference):
        """Inspect a container once its health log is full, and between two health checks.

        dockerd lists a running check in `ExecIDs`.
        """
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            found = self.get(f"/containers/{reference}/json")
            health = found["State"].get("Health")
            if not health or (len(health["Log"]) == HEALTH_LOG_ENTRIES and not found["ExecIDs"]):
                return found
            assert time.monotonic() < deadline, (reference, health, found["ExecIDs"])
            time.sleep(0.1)


def create(engine):
    """Create all objects, wait until each is in its state, and return the responses."""
    responses = {}
    engine.docker("network", "create", "-d", "overlay", "--label", "a=b", "back")
    engine.docker(
        *("network", "create", "-d", "overlay", "--attachable", "--internal"),
        *("--subnet", "10.99.0.0/24", "-o", "com.docker.network.driver.mtu=1400", "unused"),
    )
    for kind, name in (("secret", "key"), ("config", "conf")):
        body = {"Name": name, "Data": "eA=="}
        responses[f"{kind}.create"] = engine.call("POST", f"/{kind}s/create", body)
    for name, spec in BY_API.items():
        responses["service.create"] = engine.call(
            "POST", "/services/create", {"Name": name, **spec}
        )
    for name, arguments in BY_CLIENT.items():
        engine.docker("service", "create", "-d", "--no-resolve-image", "--name", name, *arguments)
    engine.docker("stack", "deploy", "--resolve-image", "never", "-c", "-", "app", data=STACK)
    for name, states in STATES.items():
        engine.wait(name, states)
    for name in ("updated", "rolledback"):
        engine.docker("service", "update", "-d", "--env-add", "A=1", name)
    engine.docker("service", "update", "-d", "--args", "false", "paused")
    engine.wait("rolledback", *UPDATED_STATES["updated"])
    engine.docker("service", "rollback", "-d", "rolledback")
    for name, (states, update) in UPDATED_STATES.items():
        engine.wait(name, states, update)
    service = engine.get("/services/host")
    path = f"/services/host/update?version={service['Version']['Index']}"
    responses["service.update"] = engine.call(
        "POST", path, service["Spec"] | {"Labels": {"a": "b"}}
    )
    engine.docker("create", "--name", "created", IMAGE, "true")
    engine.docker("run", "--name", "exited", IMAGE, "true")
    engine.docker("run", "-d", "--name", "running", "-p", "8082:80", "-v", "/v", *IDLE)
    return {f"response.{name}": value for name, value in responses.items()}


def collect(engine):
    """Return the JSON of each object, in lists and alone."""
    found = {"swarm": engine.get("/swarm"), "info": engine.get("/info")}
    found["version"] = engine.get("/version")
    listed = {
        "node": ("/nodes", lambda node: node["Spec"]["Role"]),
        "service": ("/services?status=true", _name),
        "secret": ("/secrets", _name),
        "config": ("/configs", _name),
        "network": ("/networks", lambda network: network["Name"]),
    }
    for kind, (path, name_of) in listed.items():
        for row in engine.get(path):
            identifier, name = row.get("ID") or row["Id"], name_of(row)
            engine.names[identifier] = name
            found[f"{kind}.{name}.list"] = row
            found[f"{kind}.{name}.inspect"] = engine.get(f"/{kind}s/{identifier}")
    containers = {name: name for name in ("created", "exited", "running")}
    for name in STATES:
        found[f"service.{name}.defaults"] = engine.get(f"/services/{name}?insertDefaults=true")
        for number, task in enumerate(engine.tasks(name)):
            engine.names[task["ID"]] = "TASK"
            found[f"task.{name}{number}.list"] = task
            found[f"task.{name}{number}.inspect"] = engine.get(f"/tasks/{task['ID']}")
            if name in {"bare", "rich", "host", "failed"}:
                containers[name] = task["Status"]["ContainerStatus"]["ContainerID"]
    rows = {row["Id"]: row for row in engine.get("/containers/json?all=1")}
    for identifier, row in rows.items():
        engine.names[identifier] = "container-" + row["Names"][0][1:].partition(".")[0]
    for name, reference in containers.items():
        inspected = found[f"container.{name}.inspect"] = engine.inspect_container(reference)
        found[f"container.{name}.list"] = rows[inspected["Id"]]
    found["network.back.verbose"] = engine.get("/networks/back?verbose=true")
    (found["image.list"],) = engine.get("/images/json")
    found["image.inspect"] = engine.get(f"/images/{IMAGE}/json")
    (found["image.history"],) = engine.get(f"/images/{IMAGE}/history")
    found["volume.inspect"] = engine.get("/volumes/data")
    volumes = engine.get("/volumes")
    found["volume.list"] = volumes | {
        "Volumes": [v for v in volumes["Volumes"] if v["Name"] == "data"]
    }
    return found


def events(engine):
    """Return one event of each type and action."""
    found = {}
    for event in engine.api.events(since=1, until=int(time.time()) + 1, decode=True):
        name = event["Actor"]["Attributes"].get("name")
        if name in {"plain", "back", "key", "conf", "exited"}:
            found.setdefault(f"event.{event['Type']}.{event['Action']}", event)
    return found


def _name(row):
    return row["Spec"]["Name"]
