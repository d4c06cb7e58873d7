"""What differs on a node that is itself a container, such as one of LXC.

Source: user_namespaces(7); systemd's "Container Interface"; Linux, filesystems/overlayfs.rst.
"""

from __future__ import annotations

from pathlib import Path

_ALL_IDS = ["0", "0", "4294967295"]


def _read_words(path: str) -> list[str]:
    try:
        return Path(path).read_text().split()
    except FileNotFoundError:
        return []


IS_UNPRIVILEGED = _read_words("/proc/self/uid_map") not in ([], _ALL_IDS)
"""Whether this process is in a user namespace, so that its root is not the machine's."""

OVERLAY_PREFIX = "user.overlay." if IS_UNPRIVILEGED else "trusted.overlay."
"""How the extended attributes of overlayfs begin. Only the machine's root has `trusted` ones."""


def is_lxc() -> bool:
    """Tell whether the node is an LXC container."""
    return _read_words("/run/systemd/container") == ["lxc"] or Path("/dev/.lxc-boot-id").exists()


def lacks_nesting() -> bool:
    """Tell whether the node is an LXC container without the second /proc that nesting gives it."""
    return is_lxc() and not Path("/dev/.lxc/proc").exists()


def read_memory_bytes() -> int:
    """Return the node's memory. In LXC, sysconf(3) would give that of the whole machine."""
    words = _read_words("/proc/meminfo")
    return int(words[words.index("MemTotal:") + 1]) << 10
