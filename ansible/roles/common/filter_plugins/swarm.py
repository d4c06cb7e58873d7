"""The decisions of the playbooks that are too long for a template. Pure."""

import ipaddress
import json
import re

# Labels that Swarm and the playbooks set themselves.
_OWN_LABELS = ("swarm.", "ansible.")


def addresses(hosts, variables):
    """Return the IP addresses of the inventory's hosts."""
    found = []
    for host in hosts:
        address = variables[host].get("swarm_address", variables[host].get("ansible_host", host))
        try:
            found.append(str(ipaddress.ip_address(address)))
        except ValueError:
            raise ValueError(
                f"{address} is not an IP address; set swarm_address for {host}"
            ) from None
    return found


def problems(lines):
    """Say what is wrong, from the lines of JSON that `node ls` and `service ls` print."""
    found = []
    for row in map(json.loads, lines):
        if "Hostname" in row:
            if row["Status"] != "Ready":
                found.append(f"node {row['Hostname']} is {row['Status']}")
            elif row["ManagerStatus"] not in {"", "Leader", "Reachable"}:
                found.append(f"manager {row['Hostname']} is {row['ManagerStatus']}")
        elif row["Mode"] in {"replicated", "global"}:
            counts = re.match(r"(\d+)/(\d+)", row["Replicas"])
            if counts and int(counts[1]) < int(counts[2]):
                found.append(f"service {row['Name']} has {counts[0]} tasks")
    return found


def node_changes(spec, role, labels):
    """Return the options of `swarm node update` that give a node a role and labels."""
    options = [] if spec["Role"] == role else [f"--role={role}"]
    if labels is None:
        return options
    present = spec.get("Labels") or {}
    for key, value in sorted(labels.items()):
        text = value if isinstance(value, str) else json.dumps(value)
        if present.get(key) != text:
            options.append(f"--label-add={key}={text}")
    others = sorted(present.keys() - labels.keys())
    return options + [f"--label-rm={key}" for key in others if not key.startswith(_OWN_LABELS)]


def standing(result):
    """Say what a host is, from the result of a task that ran `swarm info` there."""
    if result.get("rc") != 0:
        return "silent"
    node = json.loads(result["stdout"])
    if node["LocalNodeState"] != "active":
        return node["LocalNodeState"]
    if not node["ControlAvailable"]:
        return "worker"
    return "without a majority" if node["Error"] else "manager"


def toml(value):
    """Write a value of TOML."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{toml(key)} = {toml(one)}" for key, one in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(toml, value))}]"
    return json.dumps(value, ensure_ascii=False)


class FilterModule:
    """What Ansible looks for in this file."""

    def filters(self):
        """Return the filters by name."""
        functions = (addresses, problems, node_changes, standing, toml)
        return {f"swarm_{function.__name__}": function for function in functions}
