"""Finds what a container gets with devices that a vendor has described (`--device V/CLASS=NAME`).

The node has such descriptions, of the Container Device Interface, in files below `DIRECTORIES`.
Pure.

Source: the CDI specification, SPEC.md, and its Go package `pkg/cdi` (facts, not code).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from proto.errors import ConflictError, InvalidError
from proto.objects import DriverRequest, Mount
from proto.text import quoted
from worker.options.gpus import CDI_DRIVER
from worker.runtime.api import ContainerConfig, ContainerHook, ContainerMount, DeviceMapping

DIRECTORIES = ("/etc/cdi", "/var/run/cdi")
"""What is in a later one counts."""
SUFFIXES = frozenset({".json", ".yaml", ".yml"})
DRIVER = CDI_DRIVER
_NAME = re.compile(
    r"[A-Za-z][A-Za-z0-9_.-]*/[A-Za-z][A-Za-z0-9_-]*=[A-Za-z0-9][A-Za-z0-9_.:-]*", re.ASCII
)


class _DeviceNode(msgspec.Struct, frozen=True, rename="camel"):
    path: str
    host_path: str = ""
    permissions: str = ""


class _CdiMount(msgspec.Struct, frozen=True, rename="camel"):
    host_path: str
    container_path: str
    options: tuple[str, ...] = ()


class _CdiHook(msgspec.Struct, frozen=True, rename="camel"):
    hook_name: str
    path: str
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    timeout: int | None = None


class DeviceEdits(msgspec.Struct, frozen=True, rename="camel"):
    """What devices change of a container."""

    env: tuple[str, ...] = ()
    device_nodes: tuple[_DeviceNode, ...] = ()
    mounts: tuple[_CdiMount, ...] = ()
    hooks: tuple[_CdiHook, ...] = ()
    additional_gids: tuple[int, ...] = ()
    # Go reads keys without regard to case, so files have this spelling too.
    other_gids: tuple[int, ...] = msgspec.field(name="additionalGIDs", default=())


class _Device(msgspec.Struct, frozen=True, rename="camel"):
    name: str
    container_edits: DeviceEdits = DeviceEdits()


class _File(msgspec.Struct, frozen=True, rename="camel"):
    """The content of one file; `kind` is `VENDOR/CLASS`."""

    kind: str
    devices: tuple[_Device, ...] = ()
    container_edits: DeviceEdits = DeviceEdits()


def requested(requests: Iterable[DriverRequest]) -> tuple[str, ...]:
    """Return the full names of the devices that a container wants.

    Raises:
        InvalidError: one is not a full name.
    """
    names = tuple(name for one in requests if one.driver == DRIVER for name in one.device_ids)
    for name in names:
        if _NAME.fullmatch(name) is None:
            raise InvalidError(
                f"invalid CDI device name {quoted(name)}: use VENDOR/CLASS=NAME, such as "
                "vendor.com/gpu=0"
            )
    return names


def edits_of(files: Mapping[str, bytes], names: Sequence[str]) -> tuple[DeviceEdits, ...]:
    """Return the changes for some devices: for each file that has one, first those of the file.

    Args:
        files: the content of the files by their paths; those that count more come later.
        names: the devices.

    Raises:
        ConflictError: no file has one of them. The beginning of the message is Docker's.
    """
    found: dict[str, tuple[_File, DeviceEdits]] = {}
    malformed = ""
    for path, text in files.items():
        try:
            file = _read(path, text)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            malformed = f"; {path} cannot be read: {error}"
            continue
        found |= {f"{file.kind}={one.name}": (file, one.container_edits) for one in file.devices}
    missing = [name for name in names if name not in found]
    if missing:
        raise ConflictError(
            f"CDI device injection failed: unresolvable CDI devices {', '.join(missing)}: no file "
            f"in {' or '.join(DIRECTORIES)} describes them{malformed}"
        )
    edits: list[DeviceEdits] = []
    for name in dict.fromkeys(names):
        file, own = found[name]
        if file.container_edits not in edits:
            edits.append(file.container_edits)
        edits.append(own)
    return tuple(edits)


def _read(path: str, text: bytes) -> _File:
    if path.endswith(".json"):
        return msgspec.json.decode(text, type=_File)
    return msgspec.yaml.decode(text, type=_File, strict=False)


def with_devices(config: ContainerConfig, edits: Iterable[DeviceEdits]) -> ContainerConfig:
    """Return the configuration of a container with what its devices change."""
    for one in edits:
        # As in Docker, a device never adds root's group.
        gids = (*one.additional_gids, *one.other_gids)
        config = msgspec.structs.replace(
            config,
            env=(*config.env, *one.env),
            groups=(*config.groups, *(str(gid) for gid in gids if gid)),
            devices=(*config.devices, *map(_device, one.device_nodes)),
            mounts=(*config.mounts, *map(_mount, one.mounts)),
            hooks=(*config.hooks, *map(_hook, one.hooks)),
        )
    return config


def _device(node: _DeviceNode) -> DeviceMapping:
    return DeviceMapping(node.host_path or node.path, node.path, node.permissions or "rwm")


def _mount(mount: _CdiMount) -> ContainerMount:
    is_read_only = "ro" in mount.options
    asked = Mount(
        type="bind", source=mount.host_path, target=mount.container_path, read_only=is_read_only
    )
    return ContainerMount(
        type="bind",
        target=mount.container_path,
        source=mount.host_path,
        read_only=is_read_only,
        options=asked,
    )


def _hook(hook: _CdiHook) -> ContainerHook:
    return ContainerHook(hook.hook_name, hook.path, hook.args, hook.env, hook.timeout)
