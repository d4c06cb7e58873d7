"""Plans how the objects of a running Docker Swarm are made in this one. Pure.

Objects are matched by name, and nothing that exists here is changed, apart from labels that nodes
get in addition. So a second run makes only what the first one could not.
"""

from __future__ import annotations

import base64
import copy
import ipaddress
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple, override

from cli.connection.endpoint import DEFAULT_HOST

Json = dict[str, Any]
Kind = Literal["node", "network", "config", "secret", "service"]
KINDS: tuple[Kind, ...] = ("node", "network", "config", "secret", "service")
"""In the order in which they are made: services refer to all the others."""

Inventory = Mapping[Kind, Sequence[Json]]
"""The objects of a swarm, as its Engine API lists them."""

_VNI_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
_DOCKER_SOCKETS = frozenset({"/run/docker.sock", "/var/run/docker.sock"})


class Adoption(NamedTuple):
    """What becomes of one object.

    Attributes:
        action: "make" creates it or adds labels to a node, "keep" uses what is here, and "cannot"
            leaves it behind.
        notes: why it is left behind, or what differs from Docker's.
        body: the request that makes it; a service names its secrets and configs without IDs.
    """

    kind: Kind
    name: str
    action: Literal["make", "keep", "cannot"]
    notes: tuple[str, ...] = ()
    body: Mapping[str, Any] = {}

    @override
    def __repr__(self) -> str:
        """Hide the body, which may hold a secret."""
        return f"Adoption({self.action} {self.kind} {self.name})"


def name_of(kind: Kind, found: Json) -> str:
    """Return the name by which an object is matched."""
    if kind == "node":
        return str(found.get("Description", {}).get("Hostname") or found["ID"])
    return str(found["Name"] if kind == "network" else found["Spec"]["Name"])


def by_name(kind: Kind, inventory: Inventory) -> dict[str, Json]:
    """Return the objects of one kind in the order of their names.

    Of nodes with the same host name it is the one that has joined last.
    """
    ordered = sorted(
        inventory[kind], key=lambda one: (name_of(kind, one), one.get("CreatedAt", ""))
    )
    return {name_of(kind, one): one for one in ordered}


def plan_adoption(
    source: Inventory, here: Inventory, contents: Mapping[str, bytes], *, runs_jobs: bool = False
) -> list[Adoption]:
    """Return what becomes of each object, in the order in which they are made.

    Args:
        source: Docker's objects.
        here: this swarm's.
        contents: those of secrets, by name, since Docker tells them to nobody.
        runs_jobs: whether jobs are made, which runs them once more.
    """
    nodes = by_name("node", here)
    plan = [
        _node(name, one, nodes.get(name))
        for name, one in by_name("node", source).items()
        if one["Spec"].get("Labels")
    ]
    for kind in KINDS[1:]:
        existing = by_name(kind, here)
        for name, one in by_name(kind, source).items():
            if kind == "network" and one["Scope"] != "swarm":
                continue
            if one.get("Ingress"):
                plan += _ingress(one)
            elif name in existing:
                plan.append(_existing(kind, name, existing[name]))
            elif kind == "network":
                plan.append(_network(one, here))
            elif kind == "service":
                plan.append(_service(one, source, nodes, runs_jobs=runs_jobs))
            else:
                plan.append(_file(kind, one["Spec"], contents))
    # A network that gets any free subnet must not take the one that a later network keeps.
    plan.sort(key=lambda one: (KINDS.index(one.kind), one.kind == "network" and bool(one.notes)))
    return without_dependents(plan)


def without_dependents(plan: Sequence[Adoption]) -> list[Adoption]:
    """Leave all services behind that need something which is left behind."""
    missing = {(one.kind, one.name) for one in plan if one.action == "cannot"}
    return [without_missing(one, missing) for one in plan]


def file_references(spec: Mapping[str, Any]) -> Iterator[tuple[Kind, Json]]:
    """Yield a service's references to secrets and configs."""
    container = spec["TaskTemplate"].get("ContainerSpec", {})
    yield from (("secret", one) for one in container.get("Secrets") or ())
    yield from (("config", one) for one in container.get("Configs") or ())


def without_missing(step: Adoption, missing: set[tuple[Kind, str]]) -> Adoption:
    """Leave a service behind if something that it needs is missing."""
    if step.kind != "service" or step.action != "make":
        return step
    needed = {(kind, one[f"{kind.title()}Name"]) for kind, one in file_references(step.body)}
    needed |= {
        ("network", one["Target"]) for one in step.body["TaskTemplate"].get("Networks") or ()
    }
    notes = tuple(f"it depends on the {kind} {name}" for kind, name in sorted(needed & missing))
    return Adoption("service", step.name, "cannot", notes) if notes else step


def _existing(kind: Kind, name: str, ours: Json) -> Adoption:
    if kind == "network" and ours["Scope"] != "swarm":
        note = "a local network on this node has the same name: remove it"
        return Adoption(kind, name, "cannot", (note,))
    return Adoption(kind, name, "keep", ("it already exists in this swarm",))


def _ingress(theirs: Json) -> Iterator[Adoption]:
    """Say which options of Docker's ingress network, such as its encryption, stay behind."""
    if options := sorted((theirs.get("Options") or {}).keys() - {_VNI_OPTION}):
        note = (
            "this swarm has its own ingress network; these options are not copied: "
            f"{', '.join(options)}"
        )
        yield Adoption("network", theirs["Name"], "keep", (note,))


def _node(name: str, theirs: Json, ours: Json | None) -> Adoption:
    labels = theirs["Spec"]["Labels"]
    shown = ", ".join(f"{key}={value}" for key, value in sorted(labels.items()))
    if ours is None:
        note = (
            "no node in this swarm has this hostname: join it, or add these labels to another "
            f"node: {shown}"
        )
        return Adoption("node", name, "cannot", (note,))
    if labels.keys() <= (ours["Spec"].get("Labels") or {}).keys():
        return Adoption("node", name, "keep", ("it already has labels with these keys",))
    return Adoption(
        "node", name, "make", (f"labels {shown}",), {"ID": ours["ID"], "Labels": labels}
    )


def _ranges(network: Json) -> list[Json]:
    return [one for one in (network.get("IPAM") or {}).get("Config") or () if one.get("Subnet")]


def _network(theirs: Json, here: Inventory) -> Adoption:
    name = theirs["Name"]
    if theirs["Driver"] != "overlay":
        note = f"the driver {theirs['Driver']} needs per-node settings: create the network manually"
        return Adoption("network", name, "cannot", (note,))
    taken = [
        ipaddress.ip_network(one["Subnet"], strict=False)
        for network in here["network"]
        for one in _ranges(network)
    ]
    kept, notes = [], []
    for one in _ranges(theirs):
        if any(map(ipaddress.ip_network(one["Subnet"], strict=False).overlaps, taken)):
            notes.append(
                f"it gets a different subnet because {one['Subnet']} is already in use in this "
                "swarm"
            )
        else:
            kept.append(one)
    members = ("Name", "Driver", "Attachable", "Internal", "EnableIPv6", "Labels")
    body = {member: theirs[member] for member in members if theirs.get(member)}
    body["Options"] = {k: v for k, v in (theirs.get("Options") or {}).items() if k != _VNI_OPTION}
    body["IPAM"] = {"Config": kept}
    return Adoption("network", name, "make", tuple(notes), body)


def _file(kind: Kind, spec: Json, contents: Mapping[str, bytes]) -> Adoption:
    name = spec["Name"]
    if kind == "config":
        return Adoption(kind, name, "make", (), spec)
    if name not in contents:
        note = (
            "Docker does not expose secret data: provide it with --secrets DIR, or create the "
            "secret in this swarm"
        )
        return Adoption(kind, name, "cannot", (note,))
    if not contents[name]:
        return Adoption(kind, name, "cannot", ("its file in the --secrets directory is empty",))
    body = {key: value for key, value in spec.items() if key != "Driver"}
    return Adoption(
        kind, name, "make", (), {**body, "Data": base64.b64encode(contents[name]).decode()}
    )


def _service(
    theirs: Json, source: Inventory, nodes: Mapping[str, Json], *, runs_jobs: bool
) -> Adoption:
    spec = copy.deepcopy(theirs["Spec"])
    name, task = spec["Name"], spec["TaskTemplate"]
    if "ContainerSpec" not in task:
        return Adoption("service", name, "cannot", ("plugin services are not supported",))
    if _is_job(theirs) and not runs_jobs:
        return Adoption(
            "service", name, "cannot", ("the job would run again: allow this with --jobs",)
        )
    networks = {one["Id"]: one["Name"] for one in source["network"]}
    # Clients of old versions have put the networks beside the task.
    attachments, remarks = spec.pop("Networks", None), []
    if attachments := task.get("Networks") or attachments:
        named = [
            {**one, "Target": networks.get(one["Target"], one["Target"])} for one in attachments
        ]
        task["Networks"] = [one for one in named if one["Target"] != "bridge"]
        if task["Networks"] != named:
            remarks.append(
                "it is not attached to the bridge network, but still has external connectivity"
            )
    # Clients know the ports that Docker has chosen.
    if ports := theirs.get("Endpoint", {}).get("Ports"):
        spec.setdefault("EndpointSpec", {})["Ports"] = ports
    constraints = (task.get("Placement") or {}).get("Constraints") or []
    for node in source["node"]:
        if any(node["ID"] in one for one in constraints):
            host = name_of("node", node)
            if host not in nodes:
                note = f"a constraint refers to the ID of node {host}: join that node first"
                return Adoption("service", name, "cannot", (note,))
            constraints[:] = [one.replace(node["ID"], nodes[host]["ID"]) for one in constraints]
    mounts = task["ContainerSpec"].get("Mounts") or ()
    remarks += [_adopt_mount(one) for one in mounts if one.get("Source")]
    if (theirs.get("UpdateStatus") or {}).get("State") in {"updating", "paused"}:
        remarks.append(
            "its update is incomplete in Docker; in this swarm all tasks use the new spec"
        )
    return Adoption("service", name, "make", tuple(remarks), spec)


def _is_job(service: Json) -> bool:
    """Tell whether a service is a job, or is used as one: its tasks have ended, and stay so."""
    spec, counts = service["Spec"], service.get("ServiceStatus") or {}
    mode = spec.get("Mode", {})
    if mode.keys() & {"ReplicatedJob", "GlobalJob"}:
        return True
    condition = (spec["TaskTemplate"].get("RestartPolicy") or {}).get("Condition")
    wants_tasks = mode.get("Replicated", {}).get("Replicas") != 0
    return condition in {"none", "on-failure"} and wants_tasks and counts.get("RunningTasks") == 0


def _adopt_mount(mount: Json) -> str:
    """Change a mount for this swarm where it has to, and say what its user needs to know."""
    source = mount["Source"]
    if source in _DOCKER_SOCKETS:
        # Docker's is missing here, or would let the service steer the former cluster.
        mount["Source"] = DEFAULT_HOST.removeprefix("unix://")
        return f"it mounts {mount['Source']} instead of {source}"
    driver = (mount.get("VolumeOptions") or {}).get("DriverConfig") or {}
    if driver.get("Options") or driver.get("Name", "local") != "local":
        return (
            f"if the data in {source} is on shared storage, both swarms will use it at the same "
            "time"
        )
    return f"the data in {source} is not copied"
