"""Turns the flags of `service create` into the Engine's ServiceSpec.

Pure. The caller finds the IDs of networks, secrets and configs (`References`), and reads env files.
A setting that the user did not give is not in the spec, so that the manager's default applies.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cli.parsing.flags import Flags
from cli.parsing.keyvalues import as_mapping
from cli.parsing.values import (
    FileReference,
    NetworkAttachment,
    generic_resources,
    hosts_line,
    merged_environment,
)
from cli.specs.autoscale import apply_autoscale
from cli.specs.hostaccess import apply_host_access
from cli.specs.routes import apply_routes
from proto.errors import InvalidError
from proto.services.choices import (
    AFFINITY,
    CANARY,
    CLIENT_SOURCE,
    DRAIN_DELAY,
    DRAIN_TIMEOUT,
    FILE_SIGNAL,
    FILE_UPDATE,
    OVERLAP,
    PRIORITY,
    PUBLISH_ADDRESS,
    SCHEDULE,
    SPECS_KEPT,
    STARTING_DEADLINE,
    STRATEGY,
    TIME_ZONE,
    UPDATE_ON_PUSH,
    UPDATE_POLL,
    UPDATE_TIMEOUT,
    Choice,
    Count,
    HostAddress,
    Period,
    SignalName,
)
from proto.services.dependencies import DEPENDS_ON
from proto.services.updatesteps import UPDATE_STEPS
from stack.conversion.capabilities import effective_capabilities
from stack.conversion.order import ROLLBACK, UPDATE, choose_orders
from stack.schema.ports import Port, common_address

type Spec = dict[str, Any]

SECOND = 1_000_000_000
REPLICATED_ONLY = "can only be used with replicated or replicated-job mode"

UPDATE_DEFAULTS: Mapping[str, object] = {
    "Parallelism": 1,
    "FailureAction": "pause",
    "Monitor": 5 * SECOND,
    "MaxFailureRatio": 0,
    "Order": "stop-first",
}
RESTART_DEFAULTS: Mapping[str, object] = {
    "Condition": "any",
    "Delay": 5 * SECOND,
    "MaxAttempts": 0,
}
_CONTAINER = ("TaskTemplate", "ContainerSpec")
_LIMITS = ("TaskTemplate", "Resources", "Limits")
_RESERVATIONS = ("TaskTemplate", "Resources", "Reservations")

SCALARS: Mapping[str, tuple[str, ...]] = {
    "image": (*_CONTAINER, "Image"),
    "args": (*_CONTAINER, "Args"),
    "entrypoint": (*_CONTAINER, "Command"),
    "hostname": (*_CONTAINER, "Hostname"),
    "workdir": (*_CONTAINER, "Dir"),
    "user": (*_CONTAINER, "User"),
    "init": (*_CONTAINER, "Init"),
    "isolation": (*_CONTAINER, "Isolation"),
    "tty": (*_CONTAINER, "TTY"),
    "read-only": (*_CONTAINER, "ReadOnly"),
    "no-new-privileges": (*_CONTAINER, "Privileges", "NoNewPrivileges"),
    "stop-signal": (*_CONTAINER, "StopSignal"),
    "stop-grace-period": (*_CONTAINER, "StopGracePeriod"),
    "oom-score-adj": (*_CONTAINER, "OomScoreAdj"),
    "limit-cpu": (*_LIMITS, "NanoCPUs"),
    "limit-memory": (*_LIMITS, "MemoryBytes"),
    "limit-pids": (*_LIMITS, "Pids"),
    "reserve-cpu": (*_RESERVATIONS, "NanoCPUs"),
    "reserve-memory": (*_RESERVATIONS, "MemoryBytes"),
    "reserve-swap": (*_RESERVATIONS, "SwapBytes"),
    "memory-swap": ("TaskTemplate", "Resources", "SwapBytes"),
    "memory-swappiness": ("TaskTemplate", "Resources", "MemorySwappiness"),
    "replicas-max-per-node": ("TaskTemplate", "Placement", "MaxReplicas"),
    "endpoint-mode": ("EndpointSpec", "Mode"),
}
"""The flags of `create` and `update` whose value goes to one place of the spec."""

_POLICIES: Sequence[tuple[str, tuple[str, ...], Mapping[str, object], Mapping[str, str]]] = (
    (
        "restart",
        ("TaskTemplate", "RestartPolicy"),
        RESTART_DEFAULTS,
        {
            "restart-condition": "Condition",
            "restart-delay": "Delay",
            "restart-max-attempts": "MaxAttempts",
            "restart-window": "Window",
        },
    ),
    *(
        (
            name,
            (field,),
            UPDATE_DEFAULTS,
            {
                f"{name}-parallelism": "Parallelism",
                f"{name}-delay": "Delay",
                f"{name}-failure-action": "FailureAction",
                f"{name}-monitor": "Monitor",
                f"{name}-max-failure-ratio": "MaxFailureRatio",
                f"{name}-order": "Order",
            },
        )
        for name, field in (("update", "UpdateConfig"), ("rollback", "RollbackConfig"))
    ),
)
HEALTH_FIELDS: Mapping[str, str] = {
    "health-interval": "Interval",
    "health-timeout": "Timeout",
    "health-retries": "Retries",
    "health-start-period": "StartPeriod",
    "health-start-interval": "StartInterval",
}


class References(NamedTuple):
    """The IDs of the networks, secrets and configs in the flags, by the names in the flags."""

    networks: Mapping[str, str] = {}
    secrets: Mapping[str, str] = {}
    configs: Mapping[str, str] = {}


def at(spec: Spec, *path: str) -> Spec:
    """Return an object inside a spec. If it is missing, it is added together with its parents."""
    for name in path:
        if spec.get(name) is None:
            spec[name] = {}
        spec = spec[name]
    return spec


def put(spec: Spec, path: Sequence[str], value: object) -> None:
    """Set the value at one place of a spec."""
    at(spec, *path[:-1])[path[-1]] = value


def apply_scalars(spec: Spec, flags: Flags) -> None:
    """Set the values of all given flags that are in `SCALARS`."""
    for name, path in SCALARS.items():
        if name in flags:
            put(spec, path, flags[name])


def apply_policies(spec: Spec, flags: Flags) -> None:
    """Set the restart, update and rollback policies. A policy that is missing gets defaults."""
    for _, path, defaults, fields in _POLICIES:
        given = {field: flags[name] for name, field in fields.items() if name in flags}
        if given:
            parent = at(spec, *path[:-1])
            parent[path[-1]] = {**(parent.get(path[-1]) or defaults), **given}


def apply_default_orders(spec: Spec, flags: Flags, former: Spec | None = None) -> None:
    """Choose the orders that no flag names. The spec has to be complete otherwise."""
    policies = {"update-order": UPDATE, "rollback-order": ROLLBACK}
    choose_orders(spec, [policy for flag, policy in policies.items() if flag in flags], former)


def health_command(command: str) -> list[str]:
    """Return the test of a health check. With an empty command, the image's test applies."""
    return ["CMD-SHELL", command] if command else []


def attachments(
    networks: Iterable[NetworkAttachment], identifiers: Mapping[str, str]
) -> list[Spec]:
    """Return the network attachments in the Engine's JSON."""
    found = []
    for network in networks:
        attachment: Spec = {"Target": identifiers[network.target]}
        if network.aliases:
            attachment["Aliases"] = list(network.aliases)
        if network.driver_options:
            attachment["DriverOpts"] = dict(network.driver_options)
        found.append(attachment)
    return found


def file_references(
    kind: str, references: Sequence[FileReference], identifiers: Mapping[str, str]
) -> list[Spec]:
    """Return references to secrets or configs in the Engine's JSON. `kind` is "Secret" or "Config".

    Raises:
        InvalidError: a secret or config does not exist, or two have the same target.
    """
    targets: set[str] = set()
    for reference in references:
        if reference.target in targets:
            lower = kind.lower()
            raise InvalidError(f"duplicate {lower} target for {reference.source} not allowed")
        targets.add(reference.target)
        if reference.source not in identifiers:
            raise InvalidError(f"{kind.lower()} not found: {reference.source}")
    return [item.engine(kind, identifiers[item.source]) for item in references]


def create_spec(
    flags: Flags,
    image: str,
    arguments: Sequence[str],
    references: References,
    file_environment: Sequence[str] = (),
) -> Spec:
    """Return the spec of a new service.

    Args:
        flags: the flags of `service create`.
        image: the image, already with a tag.
        arguments: the container's command line after its entry point.
        references: the IDs of networks, secrets and configs.
        file_environment: the variables from env files.

    Raises:
        InvalidError: flags contradict each other.
    """
    health = _health(flags)
    mode = _mode(flags)
    is_job = "ReplicatedJob" in mode or "GlobalJob" in mode
    container: Spec = {"Image": image, "Init": False, "DNSConfig": _dns(flags)}
    container |= given(
        {
            "Args": list(arguments),
            "Env": merged_environment(file_environment, flags.many("env")),
            "Labels": as_mapping(flags.many("container-label")),
            "Groups": flags.many("group"),
            "Mounts": flags.many("mount"),
            "Hosts": list(map(hosts_line, flags.many("host"))),
            "Healthcheck": health,
            "Sysctls": as_mapping(flags.many("sysctl")),
            "Ulimits": [limit.engine() for limit in flags.many("ulimit")],
            "Secrets": file_references("Secret", flags.many("secret"), references.secrets),
            "Configs": file_references("Config", flags.many("config"), references.configs),
        }
    )
    adds, drops = effective_capabilities(flags.many("cap-add"), flags.many("cap-drop"))
    container |= given({"CapabilityAdd": adds, "CapabilityDrop": drops})
    networks = attachments(flags.many("network"), references.networks)
    preferences = [
        {"Spread": {"SpreadDescriptor": label}} for label in flags.many("placement-pref")
    ]
    task: Spec = {
        "ContainerSpec": container,
        "Resources": {"Limits": {}, "Reservations": {}},
        "Placement": given({"Constraints": flags.many("constraint"), "Preferences": preferences}),
        "ForceUpdate": 0,
    }
    task |= given({"Networks": sorted(networks, key=lambda network: str(network["Target"]))})
    resources = generic_resources(flags.many("generic-resource"))
    if resources:
        task["Resources"]["Reservations"]["GenericResources"] = resources
    if flags.has_any("log-driver", "log-opt"):
        task["LogDriver"] = log_driver(flags)
    spec: Spec = {
        **given({"Name": flags.text("name")}),
        "Labels": as_mapping(flags.many("label")),
        "TaskTemplate": task,
        "Mode": mode,
        "EndpointSpec": {"Mode": "vip"},
    }
    apply_scalars(spec, flags)
    apply_policies(spec, flags)
    apply_choices(spec, flags)
    apply_autoscale(spec, flags)
    apply_routes(spec, flags)
    if is_job and ("UpdateConfig" in spec or "RollbackConfig" in spec):
        raise InvalidError("update and rollback configuration is not supported for jobs")
    spec["EndpointSpec"]["Mode"] = spec["EndpointSpec"]["Mode"].lower()
    published = ports(flags, "publish")
    spec["EndpointSpec"] |= given({"Ports": [port.engine() for port in published]})
    if address := _address_of(published):
        spec["Labels"] = {**spec["Labels"], PUBLISH_ADDRESS.label: address}
    apply_default_orders(spec, flags)
    return spec


def _address_of(published: Sequence[Port]) -> str:
    """Return the address at which the ports are to answer; "" means all.

    Raises:
        InvalidError: they name different ones, or one that is not of IPv4.
    """
    for port in published:
        try:
            PUBLISH_ADDRESS.check({PUBLISH_ADDRESS.label: port.address})
        except InvalidError:
            raise InvalidError(
                f"invalid host IP {port.address[:60]!r} in --publish: use an IPv4 address such as "
                "127.0.0.1"
            ) from None
    address = common_address(port.address for port in published)
    if address is None:
        raise InvalidError(
            "all published ports of a service must use the same host IP: specify the same address "
            "for each, or create one service per address"
        )
    return address


_CHOICES: Mapping[str, Choice | Count | HostAddress | Period | SignalName] = {
    "drain-delay": DRAIN_DELAY,
    "drain-timeout": DRAIN_TIMEOUT,
    "endpoint-affinity": AFFINITY,
    "file-signal": FILE_SIGNAL,
    "file-update": FILE_UPDATE,
    "keep-versions": SPECS_KEPT,
    "publish-address": PUBLISH_ADDRESS,
    "placement-strategy": STRATEGY,
    "priority": PRIORITY,
    "publish-source": CLIENT_SOURCE,
    "schedule-deadline": STARTING_DEADLINE,
    "schedule-overlap": OVERLAP,
    "update-poll": UPDATE_POLL,
    "update-timeout": UPDATE_TIMEOUT,
}


def apply_choices(spec: Spec, flags: Flags) -> None:
    """Set the labels by which a service chooses (`proto/services/choices.py`)."""
    chosen: dict[str, str] = {}
    for name, switch in (("update-canary", CANARY), ("update-on-push", UPDATE_ON_PUSH)):
        if name in flags:
            chosen[switch.label] = "true" if flags.is_on(name) else "false"
    for name, choice in _CHOICES.items():
        if name in flags:
            chosen[choice.label] = flags.text(name)
    if "schedule" in flags:
        chosen[SCHEDULE] = flags.text("schedule")
    if "time-zone" in flags:
        chosen[TIME_ZONE] = flags.text("time-zone")
    if "update-steps" in flags:
        chosen[UPDATE_STEPS] = flags.text("update-steps")
    if "depends-on" in flags:
        chosen[DEPENDS_ON] = flags.text("depends-on")
    if chosen:
        spec["Labels"] = {**(spec.get("Labels") or {}), **chosen}
    apply_host_access(at(spec, *_CONTAINER), flags)


def given(fields: Mapping[str, object]) -> Spec:
    """Return only the fields that have a value, since the Engine's JSON has no empty fields."""
    return {name: value for name, value in fields.items() if value}


def ports(flags: Flags, name: str) -> list[Port]:
    """Return the ports in all values of a flag. A value may have a range of ports."""
    return [port for several in flags.many(name) for port in several]


def log_driver(flags: Flags, current: str = "") -> Spec:
    """Return the log driver in the Engine's JSON.

    Options without a driver are for the `current` one, which is the node's default if it is "".
    Docker's client drops such options silently.
    """
    options = as_mapping(flags.many("log-opt"))
    return {"Name": flags.text("log-driver") or current, **given({"Options": options})}


def _dns(flags: Flags) -> Spec:
    return given(
        {
            "Nameservers": flags.many("dns"),
            "Search": flags.many("dns-search"),
            "Options": flags.many("dns-option"),
        }
    )


def _health(flags: Flags) -> Spec:
    fields = {field: flags[name] for name, field in HEALTH_FIELDS.items() if name in flags}
    command = flags.text("health-cmd")
    if flags.is_on("no-healthcheck"):
        if command or any(fields.values()):
            raise InvalidError("--no-healthcheck conflicts with --health-* options")
        return {"Test": ["NONE"]}
    return given({"Test": health_command(command), **fields})


def _mode_word(flags: Flags) -> str:
    """Return the Engine's word for the mode; a service with a schedule is a job."""
    mode = flags.text("mode") or ("cron" if "schedule" in flags else "replicated")
    if mode != "cron":
        return mode
    if "schedule" not in flags:
        raise InvalidError("mode cron needs a schedule, such as --schedule '*/5 * * * *'")
    return "replicated-job"


def _mode(flags: Flags) -> Spec:
    mode = _mode_word(flags)
    replicas = {"Replicas": flags["replicas"]} if "replicas" in flags else {}
    if mode in {"global", "global-job"}:
        if "replicas" in flags:
            raise InvalidError(f"replicas {REPLICATED_ONLY}")
        if flags.get("replicas-max-per-node"):
            raise InvalidError(f"replicas-max-per-node {REPLICATED_ONLY}")
    if mode != "replicated-job" and "max-concurrent" in flags:
        raise InvalidError("max-concurrent can only be used with replicated-job mode")
    match mode:
        case "replicated":
            return {"Replicated": replicas}
        case "global":
            return {"Global": {}}
        case "global-job":
            return {"GlobalJob": {}}
        case "replicated-job":
            total = flags.get("replicas")
            concurrent = flags.get("max-concurrent", total)
            fields = {"MaxConcurrent": concurrent, "TotalCompletions": total}
            return {"ReplicatedJob": {k: v for k, v in fields.items() if v is not None}}
        case _:
            raise InvalidError(
                f"unknown mode: {mode}, only replicated, global, replicated-job, global-job and "
                "cron are supported"
            )
