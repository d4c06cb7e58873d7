"""Reads the options of volumes of the driver `local`. Pure.

As in Docker, they are those of mount(8): `type`, `device`, and `o` for the rest. A directory of the
node (`o=bind`) is used as it is, and other file systems are mounted while containers use them.

Source: moby volume/local/local_unix.go (facts, not code); mount(2) for the numbers.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from proto.errors import InvalidError
from proto.text import quoted

_KNOWN = frozenset({"type", "o", "device"})
_BINDS = frozenset({"bind", "rbind"})
_SHARES = frozenset({"cifs", "smb3"})
_SHARE = re.compile(r"[/\\]{2}([^/\\]+)")
_FLAGS = {
    "ro": 0x1,
    "nosuid": 0x2,
    "nodev": 0x4,
    "noexec": 0x8,
    "sync": 0x10,
    "dirsync": 0x80,
    "noatime": 0x400,
    "nodiratime": 0x800,
    "relatime": 1 << 21,
    "strictatime": 1 << 24,
}
_DEFAULTS = frozenset({"defaults", "rw", "suid", "dev", "exec", "async", "atime", "diratime"})


class VolumeFilesystem(msgspec.Struct, frozen=True):
    """A file system to mount for a volume.

    `server` is the host in the option `addr`, or in the device of a CIFS share. The kernel only
    takes it as an IP address.
    """

    kind: str
    device: str
    flags: int = 0
    data: tuple[str, ...] = ()
    server: str = ""


def directory_of(options: Mapping[str, str]) -> str:
    """Return the directory of the node that a volume stands for; "" without one."""
    is_bind = options.get("type", "") in {"", "none", "bind"} and bool(_BINDS & _words(options))
    return options.get("device", "") if is_bind else ""


def filesystem_of(name: str, options: Mapping[str, str]) -> VolumeFilesystem | None:
    """Return the file system of a volume; None if it is a directory of the node.

    Raises:
        InvalidError: the options contradict each other, or are not supported.
    """
    for option in sorted(options.keys() - _KNOWN):
        raise InvalidError(f"volume {name}: invalid option {quoted(option)} for the local driver")
    if not options:
        return None
    kind, device, words = options.get("type", ""), options.get("device", ""), _words(options)
    if not device:
        raise InvalidError(f'volume {name}: missing required option: "device"')
    if words & _BINDS or kind in {"", "none", "bind"}:
        if not directory_of(options) or words - _BINDS - _DEFAULTS:
            raise InvalidError(
                f"volume {name}: a host directory requires exactly the options type=none, o=bind "
                "and device=/path; to make it read-only, set that on the mount"
            )
        return None
    flags, data, server = 0, [], ""
    for word in filter(None, options.get("o", "").split(",")):
        option, _, value = word.partition("=")
        if word in _FLAGS:
            flags |= _FLAGS[word]
        elif option == "addr":
            server = value
        elif word not in _DEFAULTS:
            data.append(word)
    server = server or _host_of_share(name, kind, device, data)
    return VolumeFilesystem(kind, device, flags, tuple(data), server)


def _host_of_share(name: str, kind: str, device: str, data: list[str]) -> str:
    """Return the host of a CIFS device `//HOST/SHARE`; "" if none has to be looked up."""
    match = _SHARE.match(device)
    if kind not in _SHARES or match is None or any(word.startswith("ip=") for word in data):
        return ""
    host = match[1]
    if host.count(":") == 1 or "]:" in host:
        raise InvalidError(
            f"volume {name}: port not allowed in CIFS device URL, include 'port' in 'o='"
        )
    return host.strip("[]")


def _words(options: Mapping[str, str]) -> frozenset[str]:
    return frozenset(filter(None, options.get("o", "").split(",")))
