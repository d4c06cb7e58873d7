"""The upload of a project's data folder into a new volume: its JSON and its stream. Pure.

The stream has a `Header` for each entry, parents first, and `END` after the last. A header names
no path, only a name in the folder that is open at its depth, so no entry can be below a link.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

UPLOAD_PATH = "/volumes/v1/{name}/upload"
DEPTH_MAX = 200
RESUMED_FILES_MAX = 200_000
"""Of an interrupted upload, this many of the largest files need not be sent again."""
KEPT_SECONDS = 24 * 3600
"""How long a node keeps an upload that nobody continues."""
LENGTH_BYTES: Final = 2
END = bytes(LENGTH_BYTES)
CLIENT = -1
"""The owner or group of what belongs to the person who uploads. The container's user gets it."""

_Size = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_Owner = Annotated[int, msgspec.Meta(ge=CLIENT, lt=(1 << 32) - 1)]


class Header(msgspec.Struct, frozen=True, array_like=True):
    """A folder, link or file. The content of a file follows, from `offset` on.

    Attributes:
        depth: 0 for the volume itself, which comes first.
        stamp: changes whenever the file does; the names of one file have the same.
        offset: how much the node has under this stamp already.
    """

    depth: Annotated[int, msgspec.Meta(ge=0, le=DEPTH_MAX)]
    name: bytes
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o177777)]
    uid: _Owner = CLIENT
    gid: _Owner = CLIENT
    modified_ns: Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)] = 0
    link: bytes = b""
    size: _Size = 0
    stamp: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{0,64}\Z")] = ""
    offset: _Size = 0


def encode_header(header: Header) -> bytes:
    """Return a header as it is in the stream, after its length."""
    data = msgspec.msgpack.encode(header)
    return len(data).to_bytes(LENGTH_BYTES) + data


class UploadRequest(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """Begins or resumes an upload of `Size` bytes. With `DryRun` the node changes nothing."""

    size: _Size
    dry_run: bool = False


class WireUpload(msgspec.Struct, frozen=True, rename="pascal"):
    """What a node has of an upload: `Received` bytes, with those of each file by its stamp.

    `Attempt` goes into the further requests. It ends all earlier attempts.
    """

    received: int
    has_room: bool
    attempt: str = ""
    files: dict[str, int] = {}


class UploadFinish(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """Makes a complete upload a volume with some labels."""

    attempt: str
    labels: dict[str, str] = {}


class WireUploadGroup(msgspec.Struct, frozen=True, rename="pascal"):
    """Volumes that belong on one node, with their labels, and the nodes that could have them.

    `Nodes` has their names by their IDs, the best first.
    """

    volumes: dict[str, dict[str, str]]
    collection: str
    nodes: dict[str, str]
