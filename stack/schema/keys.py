"""The keys of compose files, with the function that reads the values of each. Pure.

Source: the schema 3.13 of docker/cli, by which Docker's client checks files, and the Compose
specification. Keys for single containers are in `containerkeys`, ports in `portkeys`.
"""

from __future__ import annotations

import re
from typing import Any

from proto.containers.signals import is_signal
from proto.errors import InvalidError
from proto.services.choices import FILE_SIGNAL, FILE_UPDATE, PRIORITY
from proto.services.updatesteps import UPDATE_STEPS, check_update_steps
from proto.text import printable, quoted
from stack.compose_mode import PROJECT_MOUNT
from stack.schema.buildkey import checked_build, long_form
from stack.schema.containerkeys import CONTAINER_KEYS, RESERVED_DEVICE, device
from stack.schema.dependencies import CONDITIONS
from stack.schema.mounts import ignored_options, is_relative, parse_volume
from stack.schema.portkeys import ports
from stack.schema.tmpfs import parse_tmpfs
from stack.schema.values import (
    Reader,
    Spot,
    anything,
    by_meaning,
    choice,
    command,
    cpus,
    duration,
    fields,
    file_mode,
    flag,
    ignored,
    items,
    key_name,
    limit,
    mapping,
    named,
    natural,
    one_or_more,
    pairs,
    ratio,
    size,
    text,
    text_or_none,
    texts,
    whole,
    word,
    word_or_none,
)

_ODD_VARIABLE = re.compile(r"[^:\s]*(?::|\s$)")
_LIMIT_NAME = re.compile(r"[a-z]+")
_NOT_FOR_SERVICES = "services do not support it"
_ORDERS = choice("start-first", "stop-first")


def _volume(value: Any, spot: Spot) -> dict[str, Any]:
    if not isinstance(value, str):
        is_own = isinstance(value, dict) and is_relative(str(value.get("source")))
        if spot.is_compose and is_own and isinstance(value.get("bind"), dict):
            value = value | {"bind": value["bind"] | {"create_host_path": False}}  # It is implied.
        found: dict[str, Any] = _LONG_VOLUME(value, spot)
        if found.get("type") == PROJECT_MOUNT:
            raise spot.at("type").wrong("must be volume, bind or tmpfs")
        return found
    for option in ignored_options(value):
        spot.ignore(f"the volume option {printable(option, 40)}", _NOT_FOR_SERVICES)
    try:
        return parse_volume(value)
    except InvalidError as error:
        raise spot.wrong(f"is not a valid volume: {error.message}") from None


def _open_fields(table: dict[str, Reader]) -> Reader:
    """Return the reader of a mapping with these keys; others are ignored with a warning."""

    def read(value: Any, spot: Spot) -> dict[str, Any]:
        known = {k: v for k, v in value.items() if k in table} if isinstance(value, dict) else value
        found: dict[str, Any] = fields(table)(known, spot)
        for key, item in value.items():
            if key not in table and item and not key.startswith("x-"):
                spot.ignore(printable(key_name((*spot.path, key)), 100), _NOT_FOR_SERVICES)
        return found

    return read


def _read_tmpfs_size(value: Any, spot: Spot) -> int:
    return int(size(value, spot) or 0)


_LONG_VOLUME = fields(
    {
        "type": text,
        "source": text,
        "target": text,
        "read_only": flag,
        "consistency": text,
        "bind": _open_fields(
            {
                "propagation": text,
                "recursive": choice("enabled", "disabled", "writable", "readonly"),
                "create_host_path": ignored(flag, "the path must exist on each node"),
            }
        ),
        "volume": _open_fields({"nocopy": flag, "subpath": text}),
        "tmpfs": _open_fields({"size": _read_tmpfs_size, "mode": file_mode}),
        "image": ignored(anything, _NOT_FOR_SERVICES),
    },
    required=("type",),
)
_FILE_USE = _open_fields(
    {"source": text, "target": text, "uid": text, "gid": text, "mode": file_mode}
)


def _file_use(value: Any, spot: Spot) -> dict[str, Any]:
    found: dict[str, Any] = {"source": value} if isinstance(value, str) else _FILE_USE(value, spot)
    return found


def _attachment(value: Any, spot: Spot) -> dict[str, Any] | None:
    return None if value is None else _ATTACHMENT(value, spot)


_ATTACHMENT = fields(
    {
        "aliases": texts,
        "driver_opts": mapping(word),
        "interface_name": text,
        "ipv4_address": text,
        "ipv6_address": text,
        **dict.fromkeys(
            ("gw_priority", "link_local_ips", "mac_address", "priority"),
            ignored(anything, _NOT_FOR_SERVICES),
        ),
    }
)


def _networks(value: Any, spot: Spot) -> dict[str, Any]:
    if isinstance(value, list):
        return dict.fromkeys(texts(value, spot))
    found: dict[str, Any] = named(_attachment)(value, spot)
    return found


def _hosts(value: Any, spot: Spot) -> list[str]:
    if isinstance(value, dict):
        addresses = mapping(_addresses)(value, spot)
        return [f"{name}:{address}" for name, found in addresses.items() for address in found]
    found = []
    for i, item in enumerate(texts(value, spot)):
        name, mark, address = item.partition("=" if "=" in item else ":")
        if not mark or not name or not address:
            raise spot.at(i).wrong("must be a name and an address, such as db:10.0.0.5")
        found.append(f"{name}:{address}")
    return found


def _addresses(value: Any, spot: Spot) -> list[str]:
    return one_or_more(value, spot) if isinstance(value, list) else [word(value, spot)]


def _environment(value: Any, spot: Spot) -> dict[str, str | None]:
    found: dict[str, str | None] = pairs("=", word_or_none, missing=None)(value, spot)
    for name in found:
        # What follows a colon may be a password.
        if odd := _ODD_VARIABLE.match(name):
            spot.warn(f"has a name that begins with {quoted(odd[0])}: write NAME=value")
    return found


def _tmpfs(value: Any, spot: Spot) -> list[str]:
    found = one_or_more(value, spot)
    try:
        for item in found:
            parse_tmpfs(item)
    except InvalidError as error:
        raise spot.wrong(f"is not valid: {error.message}") from None
    return found


def _read_entrypoint(value: Any, spot: Spot) -> list[str]:
    """For Compose an empty one removes that of the image, as one empty word does in the API."""
    found = command(value, spot)
    return [""] if spot.is_compose and value is not None and not found else found


def _test(value: Any, spot: Spot) -> list[str]:
    if isinstance(value, str):
        return ["CMD-SHELL", str(value)]
    found: list[str] = items(text)(value, spot)
    return found


def _ulimit(value: Any, spot: Spot) -> Any:
    if not isinstance(value, dict):
        return limit(value, spot)
    return {"soft": 0, "hard": 0} | _ULIMIT(value, spot)  # An invalid one has been reported.


_ULIMIT = fields({"soft": limit, "hard": limit}, required=("soft", "hard"))


def _depends_on(value: Any, spot: Spot) -> dict[str, str]:
    """Return the condition that each other service has to meet before this one is created.

    The condition is "" in a list, which only gives an order.
    """
    if isinstance(value, list):
        return dict.fromkeys(texts(value, spot), "")
    found: dict[str, dict[str, str]] = named(_DEPENDENCY)(value, spot)
    return {name: item.get("condition", "") for name, item in found.items()}


_DEPENDENCY = fields(
    {
        "condition": choice(*CONDITIONS),
        "restart": ignored(flag, "an update of one service does not restart others"),
        "required": flag,
    }
)


def _env_files(value: Any, spot: Spot) -> list[dict[str, Any]]:
    listed = value if isinstance(value, list) else [value]
    return [
        _ENV_FILE(item, spot.at(i)) if isinstance(item, dict) else {"path": text(item, spot.at(i))}
        for i, item in enumerate(listed)
    ]


def _unless_true(value: Any, spot: Spot) -> str:
    """Return a boolean that is true by default as a text, since `false` would be omitted."""
    return "" if flag(value, spot) else "no"


_ENV_FILE = fields({"path": text, "required": _unless_true, "format": text}, required=("path",))
_CHANGE = fields(
    {
        "parallelism": natural,
        "delay": duration,
        "failure_action": text,
        "monitor": duration,
        "max_failure_ratio": ratio,
        "order": _ORDERS,
    }
)
_GENERIC = fields({"discrete_resource_spec": fields({"kind": text, "value": natural})})
_DEPLOY = fields(
    {
        "mode": text,
        "endpoint_mode": text,
        "replicas": natural,
        "labels": pairs("="),
        "update_config": _CHANGE,
        "rollback_config": _CHANGE,
        "resources": fields(
            {
                "limits": fields({"cpus": cpus, "memory": size, "pids": limit}),
                "reservations": fields(
                    {
                        "cpus": cpus,
                        "memory": size,
                        "generic_resources": items(_GENERIC),
                        "devices": items(RESERVED_DEVICE),
                    }
                ),
            }
        ),
        "restart_policy": fields(
            {"condition": text, "delay": duration, "max_attempts": natural, "window": duration}
        ),
        "placement": fields(
            {
                "constraints": items(text),
                "preferences": items(fields({"spread": text})),
                "max_replicas_per_node": natural,
            }
        ),
    }
)


def _deploy(value: Any, spot: Spot) -> dict[str, Any]:
    found: dict[str, Any] = {} if value is None else _DEPLOY(value, spot)
    return found


HEALTHCHECK = fields(
    {
        "disable": flag,
        "interval": duration,
        "retries": natural,
        "test": _test,
        "timeout": duration,
        "start_period": duration,
        "start_interval": duration,
    }
)
BUILD = checked_build(_hosts)
SERVICE_KEYS: dict[str, Reader] = {
    "build": long_form,
    "cap_add": texts,
    "cap_drop": texts,
    "cgroup_parent": text,
    "cgroupns_mode": text,
    "command": command,
    "configs": items(_file_use),
    "container_name": text,
    "credential_spec": fields({"config": text, "file": text, "registry": text}),
    "depends_on": _depends_on,
    "deploy": _deploy,
    "develop": anything,
    "devices": items(device, is_unique=True),
    "dns": one_or_more,
    "dns_search": one_or_more,
    "domainname": text,
    "entrypoint": _read_entrypoint,
    "env_file": _env_files,
    "environment": _environment,
    "expose": items(word, is_unique=True),
    "external_links": texts,
    "extra_hosts": _hosts,
    "healthcheck": HEALTHCHECK,
    "hostname": text,
    "image": text,
    "init": flag,
    "ipc": text,
    "isolation": text,
    "labels": pairs("="),
    "links": texts,
    "logging": fields({"driver": text, "options": mapping(word)}),
    "mac_address": text,
    "network_mode": text,
    "networks": _networks,
    "oom_score_adj": whole,
    "pid": text_or_none,
    "ports": ports,
    "privileged": flag,
    "profiles": texts,
    "read_only": flag,
    "restart": text,
    "secrets": items(_file_use),
    "security_opt": texts,
    "shm_size": by_meaning(stack=word, compose=size),
    "stdin_open": flag,
    "stop_grace_period": duration,
    "stop_signal": text,
    "sysctls": pairs("="),
    "tmpfs": _tmpfs,
    "tty": flag,
    "ulimits": mapping(_ulimit, names=_LIMIT_NAME),
    "user": text,
    "userns_mode": text,
    "volumes": items(_volume, is_unique=True),
    "working_dir": text,
    **CONTAINER_KEYS,
}


def _signal(value: Any, spot: Spot) -> str:
    name = word(value, spot)
    if not is_signal(name):
        raise spot.wrong(f"is {name!r}: use a signal such as SIGHUP")
    return name


def _steps(value: Any, spot: Spot) -> str:
    found = ",".join(map(str, value)) if isinstance(value, list) else word(value, spot)
    try:
        check_update_steps({UPDATE_STEPS: found})
    except InvalidError:
        raise spot.wrong(f"is {found!r}: use steps such as 1,pause,10%,10m,50%") from None
    return found


def _priority(value: Any, spot: Spot) -> str:
    try:
        PRIORITY.check({PRIORITY.label: str(value)})
    except InvalidError:
        message = f"is {value!r}: use a number from {PRIORITY.least} to {PRIORITY.most}"
        raise spot.wrong(message) from None
    return str(value)


CHOICE_KEYS: dict[str, tuple[str, Reader]] = {
    "x-file-signal": (FILE_SIGNAL.label, _signal),
    "x-file-update": (FILE_UPDATE.label, choice(*FILE_UPDATE.words)),
    "x-priority": (PRIORITY.label, _priority),
    "x-update-steps": (UPDATE_STEPS, _steps),
}
"""Keys of our own, which Docker's client ignores, with the labels of the service that they set."""

_SERVICE = fields(
    SERVICE_KEYS | {key: reader for key, (_, reader) in CHOICE_KEYS.items()}, has_extensions=True
)


def _service(value: Any, spot: Spot) -> dict[str, Any]:
    """Read a service, and warn of our own extensions that are misspelled or misplaced."""
    found: dict[str, Any] = _SERVICE(value, spot)
    for key in value.keys() - CHOICE_KEYS.keys():
        for meant in CHOICE_KEYS if key.startswith("x-") else ():
            if meant in {key[:-1], key.replace("_", "-")} or key == meant[:-1]:
                spot.at(key).warn(f"is ignored; did you mean {meant}?")
    deploy = value.get("deploy")
    for key in sorted(CHOICE_KEYS.keys() & deploy.keys()) if isinstance(deploy, dict) else ():
        spot.at("deploy").at(key).warn("is ignored: put it beside deploy")
    return found


SERVICE: Reader = _service


def _external(value: Any, spot: Spot) -> Any:
    """Return whether an object is external, or its name if that is given in the old form."""
    return fields({"name": text})(value, spot) if isinstance(value, dict) else flag(value, spot)


_OPTIONS = mapping(word)
_SUBNET = fields({"subnet": text, "gateway": text, "ip_range": text, "aux_addresses": _OPTIONS})


_NETWORK = fields(
    {
        "name": text,
        "driver": text,
        "driver_opts": _OPTIONS,
        "ipam": fields(
            {
                "driver": text,
                "config": items(_SUBNET),
                "options": ignored(_OPTIONS, "the default IPAM driver has none"),
            }
        ),
        "external": _external,
        "internal": flag,
        "attachable": flag,
        "enable_ipv4": _unless_true,
        "enable_ipv6": flag,
        "labels": pairs("="),
    },
    has_extensions=True,
)
_VOLUME = fields(
    {
        "name": text,
        "driver": text,
        "driver_opts": _OPTIONS,
        "external": _external,
        "labels": pairs("="),
        "x-cluster-spec": ignored(anything, "cluster volumes are not supported"),
    },
    has_extensions=True,
)
_FILE_KEYS: dict[str, Reader] = {
    "name": text,
    "file": text,
    "external": _external,
    "labels": pairs("="),
    "template_driver": text,
    "environment": text,
}


def _or_nothing(reader: Reader) -> Reader:
    """Return a reader that takes a missing value as an empty mapping."""
    return lambda value, spot: {} if value is None else reader(value, spot)


NETWORK = _or_nothing(_NETWORK)
VOLUME = _or_nothing(_VOLUME)
SECRET = fields({**_FILE_KEYS, "driver": text, "driver_opts": _OPTIONS}, has_extensions=True)
CONFIG = fields({**_FILE_KEYS, "content": text}, has_extensions=True)


def named_objects(reader: Reader, *, is_any: bool) -> Reader:
    """Return the reader of a section, which has objects by name; with `is_any`, by any name."""
    return mapping(reader) if is_any else named(reader)


def includes(value: Any, spot: Spot) -> list[tuple[dict[str, Any], Spot]]:
    """Return the items of `include` in their long form, each with its spot."""
    listed = value if isinstance(value, list) else [] if value is None else [value]
    found = []
    for i, item in enumerate(listed):
        include = _INCLUDE({"path": item} if isinstance(item, str) else item, spot.at(i))
        if "path" not in include:
            raise spot.at(i).wrong("needs the path of a file")
        found.append((include, spot.at(i)))
    return found


_INCLUDE = fields(
    {"path": one_or_more, "env_file": one_or_more, "project_directory": text}, required=("path",)
)


def extends(value: Any, spot: Spot) -> dict[str, str]:
    """Return the value of `extends` in its long form."""
    found: dict[str, str] = _EXTENDS({"service": value} if isinstance(value, str) else value, spot)
    if "service" not in found:
        raise spot.wrong("needs the name of a service")
    return found


_EXTENDS = fields({"service": text, "file": text}, required=("service",))


def raw_service(value: Any, spot: Spot) -> dict[str, Any]:
    """Return a service as it is written, without checking its keys."""
    if not isinstance(value, dict):
        raise spot.wrong("must be a mapping with at least the key image")
    return value
