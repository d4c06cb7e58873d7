"""The JSON about a stack that has Compose's meaning, and its limits. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Annotated, Final, Literal

import msgspec

FILES: Final = "files"
VOLUME: Final = "volume"
HOST: Final = "host"
PACKED_BYTES_MAX = 16 * 1024 * 1024
"""The compressed size of all files that one deployment takes from its project."""
MOUNTS_MAX = 500
PART_LABEL = "swarm.project.source"
"""The label of a secret that has a project's files. Its value is their path."""

_Text = Annotated[str, msgspec.Meta(max_length=4096)]
_Name = Annotated[str, msgspec.Meta(max_length=255)]
_FOLDER_VOLUME = re.compile(r"[a-z0-9-]+-[0-9a-f]{8}")
_REMOTE = re.compile(
    r"(?:\w+://)?(?:[^/]*@)?(?P<host>\[.*?\]|[^/:]+)(?::\d+/|[:/])(?P<path>[^?#]*)"
)


class WireMount(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """What becomes of a mounted path of a project, such as `./data`.

    It travels as `files` in the secrets `Parts`, is at `Subpath` of a `volume` whose first content
    they have, or stays a bind mount of `HostPath`. Files with a `Volume` are a working copy in it.
    `Note` says so in words.
    """

    source: _Text
    kind: Literal["files", "volume", "host"]
    volume: _Name = ""
    subpath: _Text = ""
    host_path: _Text = ""
    parts: Annotated[list[_Name], msgspec.Meta(max_length=100)] = []
    note: str = ""


class WireProject(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """Gives a deployment Compose's meaning.

    `Origin` is the project's repository or folder; "" keeps the stack's. A stack of the other
    meaning or of another project is changed only if that is `Confirmed`, and if it leaves no data
    behind but that of `ReplacedBinds`.
    """

    origin: _Text = ""
    mounts: Annotated[list[WireMount], msgspec.Meta(max_length=MOUNTS_MAX)] = []
    confirmed: bool = False
    replaced_binds: list[str] = []


class CopyState(msgspec.Struct, frozen=True, rename="pascal"):
    """What tasks have done to a working copy. Paths are relative, and "" is the top.

    `Files` has the digest of each delivered file, and `Changed` the present one of those that
    differ; "" if it is gone. `Created` has new files and folders, without what is in these.
    `Kept` are the delivered files that git ignores.
    All are empty unless the node has answered and the caller may use the volume.
    """

    volume: str = ""
    is_known: bool = False
    files: dict[str, str] = {}
    folders: list[str] = []
    changed: dict[str, str] = {}
    created: list[str] = []
    kept: list[str] = []


class WireStoredProject(msgspec.Struct, frozen=True, rename="pascal"):
    """What the next deployment of a stack has to respect. A new stack has no `Meaning`.

    `Volumes` are those with the stack's prefix. `Binds` has the paths to which tasks may have
    written, by service and target. `RemovedVolumes` are those of `Mounts` that do not exist.
    `FeatureLevel` is the cluster's. `ReadOnlyMounts` are files that
    stay read-only. `Copies` are the working copies with data, by their name without its last part,
    and `Unwritten` the others that have `Kept` files. `Uses` has the services and targets of each
    of `Mounts`, which outlive the stack; `Services` are those that exist. `Restorable` are the
    copies in the trash or in a backup, named like `Copies`, and `Mounted` has the full name of
    each that services have.
    """

    meaning: Literal["", "stack", "compose"] = ""
    origin: str = ""
    mounts: list[WireMount] = []
    volumes: list[str] = []
    binds: dict[str, dict[str, str]] = {}
    removed_volumes: list[str] = []
    read_only_mounts: list[str] = []
    copies: dict[str, CopyState] = {}
    feature_level: int = 0
    unwritten: dict[str, CopyState] = {}
    uses: dict[str, list[tuple[str, str]]] = {}
    services: list[str] = []
    restorable: list[str] = []
    mounted: dict[str, str] = {}


def is_same_project(stored: str, wanted: str, has_same_files: Callable[[], bool]) -> bool:
    """Tell whether the origin of a stack and that of some files are those of one project."""
    if wanted in {"", stored}:
        return True
    # A folder may have been moved or copied. Two repositories may come from one template.
    return any(origin[:1] in {"", "/"} for origin in (stored, wanted)) and has_same_files()


def contains_path(outer: str, inner: str) -> bool:
    """Tell whether a project's path, such as `./data`, is another one or a folder above it."""
    rest = f"{inner}/".removeprefix(f"{outer}/")
    return rest != f"{inner}/" and not rest.startswith("../")


def is_folder_volume(stack: str, name: str) -> bool:
    """Tell whether a volume is named as those of a stack's data folders and working copies are."""
    return name.startswith(f"{stack}_") and bool(_FOLDER_VOLUME.fullmatch(name[len(stack) + 1 :]))


def name_repository(url: str, directory: str = "") -> str:
    """Return the origin of a project in git: one for SSH and HTTPS, without a password."""
    found = _REMOTE.match(url)
    host, path = (found["host"].lower(), found["path"]) if found else ("", url)
    inner = "/".join(part for part in directory.split("/") if part not in {"", "."})
    return f"{host}/{path.strip('/').removesuffix('.git')}{'#' * bool(inner)}{inner}"
