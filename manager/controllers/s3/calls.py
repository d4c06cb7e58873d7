"""The messages between the daemon and its S3 process, each on one line of JSON."""

from __future__ import annotations

from typing import Literal

import msgspec

from proto.objects import ImageBlob
from proto.objects.storage import Bucket


class Upload(msgspec.Struct, frozen=True, tag=True):
    """Store a file."""

    key: str
    path: str


class Download(msgspec.Struct, frozen=True, tag=True):
    """Write an object to an existing file, and verify it."""

    key: str
    path: str
    blob: ImageBlob


class Put(msgspec.Struct, frozen=True, tag=True):
    """Store an open file of the daemon in one request, with Content-MD5 as Object Lock requires.

    `identity` is its device and inode: after a cancellation, `path` may lead to another file.
    """

    key: str
    path: str
    identity: tuple[int, int]


class ReadRange(msgspec.Struct, frozen=True, tag=True):
    """Return a range of an object, and the object's size."""

    key: str
    offset: int
    length: int


class Size(msgspec.Struct, frozen=True, tag=True):
    """Return the size of an object."""

    key: str


class ReadText(msgspec.Struct, frozen=True, tag=True):
    """Return a short object."""

    key: str


class WriteText(msgspec.Struct, frozen=True, tag=True):
    """Store a short object."""

    key: str
    text: str


class Delete(msgspec.Struct, frozen=True, tag=True):
    """Delete an object, if it exists."""

    key: str


class ListObjects(msgspec.Struct, frozen=True, tag=True):
    """Return a page of keys with their sizes, and the token for the next one."""

    prefix: str
    token: str = ""
    delimiter: str = ""


class ListUploads(msgspec.Struct, frozen=True, tag=True):
    """Return a page of unfinished multipart uploads."""

    prefix: str


class AbortUpload(msgspec.Struct, frozen=True, tag=True):
    """Delete the parts of an unfinished upload."""

    key: str
    upload_id: str


Operation = (
    Upload
    | Download
    | Put
    | ReadRange
    | Size
    | ReadText
    | WriteText
    | Delete
    | ListObjects
    | ListUploads
    | AbortUpload
)


class Call(msgspec.Struct, frozen=True):
    """A request; without an operation it cancels the earlier one with this number.

    Attributes:
        proxy: the URL of the proxy for the endpoint; "" for none.
        is_quick: whether somebody waits for the result, so that it is not tried again.
        is_patient: whether the server may be slow, and the call reports its progress.
    """

    number: int
    operation: Operation | None = None
    bucket: Bucket = Bucket()
    proxy: str = ""
    is_quick: bool = False
    is_patient: bool = False


Failure = Literal["", "missing", "damaged", "disk full", "unavailable"]


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a call.

    Attributes:
        text: the content, the token of the next page, or the reason of a failure.
        sizes: the sizes of objects, by key.
        uploads: the key and the ID of each multipart upload.
        status: the HTTP status of an error response; `code` is its name in S3.
        is_partial: whether it only reports progress, with the next piece of `data`.
    """

    number: int = 0
    failure: Failure = ""
    text: str = ""
    sizes: dict[str, int] = {}
    uploads: list[tuple[str, str]] = []
    data: bytes = b""
    status: int = 0
    code: str = ""
    is_partial: bool = False
