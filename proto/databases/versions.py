"""Reads the version of a database from its image's tag, and says where its data is. Pure.

Source: the tags and the Dockerfiles of the official images, and of those named here.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from proto.databases.detection import name_program
from proto.objects import ContainerSpec, Mount
from proto.parsing.names import clean_target

POSTGRES = "PostgreSQL"
POSTGRES_HOME = "/var/lib/postgresql"
FORMER_DATA_PATH = f"{POSTGRES_HOME}/data"
_FIRST_WITH_NEW_PATH = 18

_LEADING = r"([1-9][0-9]{0,2})(?![0-9])"
_AFTER_PG = r"(?:.*-)?pg([1-9][0-9])(?![0-9])"
_SERIES = r"([1-9][0-9]?)(?:\.([0-9]{1,2}))?(?![0-9])"
_TAGS = {
    **dict.fromkeys(("postgres", "postgis"), (POSTGRES, _LEADING)),
    **dict.fromkeys(("pgvector", "timescaledb"), (POSTGRES, _AFTER_PG)),
    "mariadb": ("MariaDB", _SERIES),
    "mysql": ("MySQL", _SERIES),
}


class Version(NamedTuple):
    """A major version. That of MariaDB or MySQL has two numbers, of which a tag may lack one."""

    engine: str
    numbers: tuple[int, ...]

    def is_before(self, other: Version) -> bool:
        """Tell whether this is certainly an earlier version of the same engine."""
        known = min(len(self.numbers), len(other.numbers))
        return self.engine == other.engine and self.numbers[:known] < other.numbers[:known]

    def describe(self) -> str:
        """Return it as in `MariaDB 11.4`."""
        return f"{self.engine} {'.'.join(map(str, self.numbers))}"


def read_version(container: ContainerSpec) -> Version | None:
    """Return the major version that an image's tag names; None for any other, such as `latest`."""
    engine, pattern = _TAGS.get(name_program(container), ("", ""))
    tag = container.image.partition("@")[0].rpartition("/")[2].partition(":")[2]
    found = re.match(pattern, tag) if engine else None
    return found and Version(engine, tuple(int(number) for number in found.groups() if number))


def read_variable(env: Iterable[str], name: str) -> str:
    """Return the last value of a variable; "" if there is none."""
    return dict(text.partition("=")[::2] for text in env).get(name, "")


def name_mount_path(major: int) -> str:
    """Return where the official image of a version wants its volume."""
    return POSTGRES_HOME if major >= _FIRST_WITH_NEW_PATH else FORMER_DATA_PATH


def is_inside(path: str, directory: str) -> bool:
    """Tell whether a path of a container is a directory, or below it."""
    return f"{clean_target(path)}/".startswith(f"{clean_target(directory)}/")


def find_data_mount(container: ContainerSpec) -> Mount | None:
    """Return the mount with PostgreSQL's data. Without a version, either layout counts."""
    version, path = read_version(container), FORMER_DATA_PATH
    if version and version.engine == POSTGRES and version.numbers[0] >= _FIRST_WITH_NEW_PATH:
        path = f"{POSTGRES_HOME}/{version.numbers[0]}/docker"
    path = read_variable(container.env, "PGDATA") or path
    around = (mount for mount in container.mounts if is_inside(path, mount.target))
    mount = max(around, key=lambda mount: len(clean_target(mount.target)), default=None)
    return mount if mount is not None and mount.may_keep_writes and mount.source else None


def read_server_major(argv: Sequence[str], env: Sequence[str]) -> int:
    """Return the version of PostgreSQL that a container starts; 0 if it runs something else.

    An image with `PGTARGET` is pgautoupgrade, which converts the data itself.
    """
    major, words = read_variable(env, "PG_MAJOR"), [word.rpartition("/")[2] for word in argv[:2]]
    has_options = words[:1] == ["docker-entrypoint.sh"] and argv[1:2] and argv[1].startswith("-")
    is_server = words[:1] == ["postgres"] or words == ["docker-entrypoint.sh", "postgres"]
    is_known = re.fullmatch("[0-9]{1,3}", major) and not read_variable(env, "PGTARGET")
    return int(major) if is_known and (is_server or has_options) else 0


def describe_mismatch(data: int, image: int) -> str:
    """Say why a server does not start on some data, and what to do."""
    start = f"the data is of {POSTGRES} {data}, which version {image} cannot read"
    if data > image:
        return f"{start}: keep version {data}, or restore a backup of version {image}"
    return (
        f"{start}: to upgrade it, change the image of the service that runs version {data}, with "
        f"--accept upgrade-database and the volume at {name_mount_path(image)}"
    )
