"""Decides which files `swarmd --install-units` writes. Pure.

The texts are those of the Debian package, in `files/`, with the paths of this installation.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple

from proto.errors import InvalidError

UNITS = (
    "swarmd.service",
    "swarmd.socket",
    "swarm-shutdown.service",
    "swarm-backup.service",
    "swarm-backup.timer",
)
SCRIPTS = ("scheduled-backup", "docker")
SCRIPTS_DIRECTORY = "/usr/local/lib/swarm"
CONFIG_FILE = "/etc/swarm/swarmd.toml"
MARK = "# Written by `swarmd --install-units`, which overwrites changes.\n"
_PLAIN_PATH = re.compile(r"/[A-Za-z0-9_./+=,-]*")
# What ProtectHome and PrivateTmp hide from the backup's unit; see systemd.exec(5).
_HIDDEN_DIRECTORIES = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108


class PlannedFile(NamedTuple):
    """A file to write. One that `is_setting` belongs to the operator as soon as it exists."""

    path: str
    text: str
    mode: int = 0o644
    is_setting: bool = False


def planned_files(
    texts: Mapping[str, str], programs: str, environment: Sequence[str], config_text: str
) -> list[PlannedFile]:
    """List the files of an installation.

    Args:
        texts: the contents of `files/` by name.
        programs: the directory with `swarm` and `swarmd`.
        environment: the directories of the virtual environment and of its Python.
        config_text: the default configuration file.

    Raises:
        InvalidError: a path cannot be written in a unit or a script without quoting.
    """
    for path in (programs, *environment):
        if not _PLAIN_PATH.fullmatch(path):
            raise InvalidError(
                f"the path {path!r} has spaces or special characters; install Swarm elsewhere, "
                "for example with PIPX_HOME=/opt/pipx"
            )

    def adapted(name: str) -> str:
        text = texts[name].replace("/usr/lib/swarm/bin", SCRIPTS_DIRECTORY)
        text = text.replace("/usr/bin/swarm", f"{programs}/swarm")
        # pipx installs no man pages, and the backup's unit hides home and temporary directories.
        text = re.sub(r"(?m)^Documentation=man:.*\n", "", text)
        hidden = [path for path in environment if _is_hidden(path)]
        shown = "".join(f"BindReadOnlyPaths={path}\n" for path in hidden)
        return text.replace("ProtectHome=tmpfs\n", f"ProtectHome=tmpfs\n{shown}")

    return [
        *(PlannedFile(f"/etc/systemd/system/{name}", MARK + adapted(name)) for name in UNITS),
        *(
            PlannedFile(
                f"{SCRIPTS_DIRECTORY}/{name}", adapted(name).replace("\n", f"\n{MARK}", 1), 0o755
            )
            for name in SCRIPTS
        ),
        *(
            PlannedFile(f"/etc/default/{name}", adapted(f"{name}.default"), is_setting=True)
            for name in ("swarmd", "swarm-backup")
        ),
        PlannedFile(CONFIG_FILE, config_text, is_setting=True),
    ]


def planned_links(programs: str) -> dict[str, str]:
    """Return the links for SSH sessions, by path; each is created only where nothing exists.

    `docker` is in /usr/bin so that Docker's packages replace it; in /usr/local it hides theirs.
    """
    return {
        "/usr/local/bin/swarm": f"{programs}/swarm",
        "/usr/bin/docker": f"{SCRIPTS_DIRECTORY}/docker",
    }


def _is_hidden(path: str) -> bool:
    return any(PurePosixPath(path).is_relative_to(hidden) for hidden in _HIDDEN_DIRECTORIES)
