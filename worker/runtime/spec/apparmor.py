"""The AppArmor profile of containers, for kernels with AppArmor.

The profile repeats the restrictions of namespaces, read-only mounts and masked paths, in case one
of them fails. It also has restrictions of its own: containers cannot mount anything, can only send
signals to and trace processes of containers, and cannot open sockets of two families by any system
call. `profile_text` is pure. `load_default` loads the profile into the kernel once, at the daemon's
start.

Source: what Docker's default profile allows (moby `profiles/apparmor`); apparmor.d(5).
"""

from __future__ import annotations

import functools
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import structlog

from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PROFILE = "swarm-default"
PARSER = "apparmor_parser"
PARSER_SECONDS_MAX = 30.0
_ENABLED = Path("/sys/module/apparmor/parameters/enabled")
_INTERFACE = Path("/sys/kernel/security/apparmor")
# The profile is in version 3 of the language: in later ones `network` does not include unix
# sockets.
_ABI = Path("/etc/apparmor.d/abi/3.0")

# The labels of the programs that start and stop containers: the daemon, the monitor, the runtime.
_LAUNCHERS = ("unconfined", "crun", "runc")
_DENIED_FAMILIES = ("alg", "vsock")
_UNREADABLE = (
    "/proc/kcore",
    "/proc/sysrq-trigger",
    "/sys/devices/virtual/powercap/**",
    "/sys/firmware/**",
    "/sys/kernel/security/**",
)
# In /proc, the directories of processes have numbers as names, and all others have words.
_UNWRITABLE = ("/proc/*", "/proc/[a-z]*/**")
_WRITABLE_OF_SYS = ("fs", "cgroup")


def profile_text(*, has_abi: bool = True) -> str:
    """Return the profile; `has_abi` says whether the parser supports version 3 of the language."""
    # With no-new-privileges, the profile may be stacked on the launcher's. The label of a stack has
    # both names, in an order that the kernel chooses.
    stacks = (pair for name in _LAUNCHERS for pair in ((PROFILE, name), (name, PROFILE)))
    own = [f'peer="{label}"' for label in (PROFILE, *map("//&".join, stacks))]
    rules = [
        *("capability", "file", "network", "umount", "deny mount"),
        *(f"deny network {family}" for family in _DENIED_FAMILIES),
        *(f"signal (receive) peer={peer}" for peer in _LAUNCHERS),
        *(f"signal (send,receive) {peer}" for peer in own),
        *(f"ptrace (trace,tracedby,read,readby) {peer}" for peer in own),
        *(f"deny {path} rwklx" for path in _UNREADABLE),
        *(f"deny {path} w" for path in _UNWRITABLE),
        *(f"deny {path}/** wklx" for path in _all_but("/sys", _WRITABLE_OF_SYS)),
    ]
    head = "abi <abi/3.0>,\n\n" if has_abi else ""
    body = "".join(f"  {rule},\n" for rule in rules)
    return f'{head}profile "{PROFILE}" flags=(attach_disconnected,mediate_deleted) {{\n{body}}}\n'


def _all_but(root: str, parts: tuple[str, ...]) -> Iterator[str]:
    """Yield patterns that match all directories below `root` except one with its content.

    The language cannot express "all except". So there is a pattern for each letter in which a name
    may differ, and one for longer names.
    """
    for part in parts:
        for at, letter in enumerate(part):
            yield f"{root}/{part[:at]}[^{letter}]*"
        yield f"{root}/{part}?*"
        root = f"{root}/{part}"


def is_enabled() -> bool:
    """Tell whether the kernel has AppArmor, and takes profiles from this process."""
    try:
        return _ENABLED.read_text().strip() == "Y" and _INTERFACE.is_dir()
    except OSError:
        return False


@functools.cache
def load_default() -> str:
    """Load the profile into the kernel, and return its name; "" if there is no AppArmor."""
    if not is_enabled():
        return ""
    parser = shutil.which(PARSER)
    if parser is None:
        log.warning("apparmor_not_used", reason=f"{PARSER} is missing", remedy="install apparmor")
        return ""
    try:
        subprocess.run(
            [parser, "--skip-cache", "--replace"],
            input=profile_text(has_abi=_ABI.exists()),
            text=True,
            capture_output=True,
            check=True,
            timeout=PARSER_SECONDS_MAX,
        )
    except subprocess.CalledProcessError as error:
        log.warning("apparmor_not_used", reason=error.stderr.strip()[-500:])
    except (OSError, subprocess.TimeoutExpired) as error:
        log.warning("apparmor_not_used", reason=reason_of(error))
    else:
        return PROFILE
    return ""
