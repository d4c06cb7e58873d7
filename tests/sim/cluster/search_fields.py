"""For each field of a compose file, deploying A and then B must give what B alone gives."""

import difflib
import json
import re
import sys

import msgspec

from tests.sim.cluster.cluster import open_cluster
from tests.sim.cluster.run import fix_hash_seed

FIELDS = {
    "cap_add": (["NET_ADMIN"], ["SYS_TIME"]),
    "cap_drop": (["CHOWN"], ["ALL"]),
    "command": (["/web", "a"], ["/web", "b"]),
    "configs": (["a"], [{"source": "b", "target": "/a", "mode": 0o400}]),
    "deploy.endpoint_mode": ("dnsrr", "vip"),
    "deploy.labels": ({"a": "1"}, {"b": "2"}),
    "deploy.placement.constraints": (["node.role==manager"], ["node.hostname==n1"]),
    "deploy.placement.max_replicas_per_node": (1, 2),
    "deploy.placement.preferences": ([{"spread": "node.labels.a"}], [{"spread": "node.labels.b"}]),
    "deploy.resources.limits": ({"cpus": "0.5", "pids": 50}, {"memory": "64M"}),
    "deploy.resources.reservations": ({"cpus": "0.5"}, {"memory": "64M"}),
    "deploy.restart_policy": ({"condition": "on-failure", "max_attempts": 2}, {"delay": "1s"}),
    "deploy.rollback_config": ({"parallelism": 2}, {"order": "start-first"}),
    "deploy.update_config": ({"failure_action": "rollback"}, {"order": "start-first"}),
    "dns": (["192.0.2.53"], ["192.0.2.54"]),
    "dns_search": (["a.example"], ["b.example"]),
    "entrypoint": (["/web", "a"], ["/web", "b"]),
    "environment": ({"A": "1", "B": "1"}, {"B": "2"}),
    "extra_hosts": (["a:192.0.2.7"], ["b:192.0.2.8"]),
    "healthcheck": ({"test": ["CMD", "true"], "interval": "1s"}, {"disable": True}),
    "hostname": ("a", "b"),
    "image": ("web:2", "web:3"),
    "init": (False, True),
    "labels": ({"a": "1"}, {"b": "2"}),
    "logging": ({"driver": "json-file", "options": {"max-size": "1m"}}, {"driver": "none"}),
    "networks": (["a", "b"], {"b": {"aliases": ["other"]}}),
    "ports": (["80:80", "53:53/udp"], [{"published": 80, "target": 81, "mode": "host"}]),
    "read_only": (False, True),
    "secrets": (["a"], [{"source": "b", "target": "a", "uid": "7"}]),
    "stdin_open": (False, True),
    "stop_grace_period": ("1s", "3s"),
    "stop_signal": ("SIGINT", "SIGQUIT"),
    "sysctls": ({"net.core.somaxconn": 99}, {"net.ipv4.tcp_syncookies": 0}),
    "tmpfs": (["/a"], ["/b"]),
    "tty": (False, True),
    "ulimits": ({"nofile": 100}, {"nproc": 100}),
    "user": ("1", "2:2"),
    "volumes": (["one:/a"], ["two:/a:ro"]),
    "working_dir": ("/a", "/b"),
}
# IDs, addresses and times.
_VARYING = re.compile(
    r"\b([0-9a-z]{25}|[0-9a-f]{64}|[0-9a-f]{12}|(10|172)(\.\d+){3}|\d{10}\.\d+)\b"
)


def deploy(cluster, field, value):
    """Deploy a service with one field, or without it; return the spec and what the node runs."""
    service = place = {"image": "web:1"}
    if value is not None:
        *parents, key = field.split(".")
        for parent in parents:
            place = place.setdefault(parent, {})
        place[key] = value
    for name in "ab":
        (cluster.root / name).write_text(name)
    files, plain = {name: {"file": name} for name in "ab"}, {name: {} for name in "ab"}
    objects = {
        "secrets": files,
        "configs": files,
        "networks": plain,
        "volumes": {"one": {}, "two": {}},
    }
    (path := cluster.root / "compose.yml").write_text(
        json.dumps({"services": {"web": service}, **objects})
    )
    cluster.require("n1", f"stack deploy -d --resolve-image never -c {path} shop")
    cluster.wait(30)
    machine, (found,) = cluster.hosts["n1"].machine, cluster.inspect("n1", "service")
    ((container, config),) = machine.runtime.running().items()
    network = machine.network
    state = {
        "service": [found["Spec"], found["Endpoint"]],
        "container": [config, len(network.places[container])],
        "files": [[f.target, f.data.decode()] for f in machine.runtime.files[container]],
        "ports": [list(network.mesh_ports()), network.published[-1]],
    }
    text = json.dumps(msgspec.to_builtins(state, enc_hook=str), indent=1, sort_keys=True)
    return _VARYING.sub("…", text.replace("\\n", " ").replace(str(cluster.root), "")).splitlines()


def search(field):
    """Yield the differences after each change of a field: set it, change it, and remove it."""
    values = (*FIELDS[field], None)
    with open_cluster(1) as cluster:
        cluster.form(1, 0)
        deploy(cluster, field, None)
        updated = [deploy(cluster, field, value) for value in values]
    for value, found in zip(values, updated, strict=True):
        with open_cluster(1) as cluster:
            cluster.form(1, 0)
            wanted = deploy(cluster, field, value)
        yield from difflib.unified_diff(wanted, found, f"{field}: {value}", "updated", lineterm="")


if __name__ == "__main__":
    fix_hash_seed()
    sys.exit("\n".join(line for field in sys.argv[1:] or FIELDS for line in search(field)) or 0)
