"""What managers tell the leader about the bucket, and the rules for its settings. Pure."""

from __future__ import annotations

import re
from typing import override
from urllib.parse import urlsplit

import msgspec

from proto.errors import InvalidError
from proto.objects.storage import Bucket
from proto.text import quoted

CACHE_BYTES_DEFAULT = 1 << 30
"""How much of the bucket a manager keeps on its disk, unless that is set."""

REGION_DEFAULT = "us-east-1"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]")
_REGION = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_PREFIX_PART = re.compile(r"[A-Za-z0-9_=-][A-Za-z0-9._=-]*")
_PREFIX_CHARACTERS_MAX = 500
_ACCESS_KEY = re.compile(r"[!-+\--.0-~]{1,256}")
_SECRET_KEY = re.compile(r"[ -~]{1,1024}")
# Source: AWS, "IAM identifiers": the IDs of the keys that STS issues begin with ASIA.
_TEMPORARY_KEY = re.compile(r"ASIA[A-Z0-9]{12,}")
_AMAZON = re.compile(r"(https?://[^/]*\.amazonaws\.com(\.cn)?(:[0-9]+)?/?)?")
TEMPORARY_KEY_REMEDY = (
    "temporary keys expire within hours, and the cluster keeps using its key: use a permanent one, "
    "such as that of an IAM user"
)
_HOST = re.compile(r"[A-Za-z0-9._:-]{1,253}")


class BucketChange(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """New settings of the bucket. What is left out stays as it is.

    Attributes:
        endpoint: the URL of the S3 service.
        virtual_hosted: whether the bucket's name goes into the host of URLs.
        certificate_authority: the CAs of the endpoint, as PEM; "" for the machine's.
        cache_size: how many bytes of the bucket each manager keeps on its disk.
    """

    endpoint: str | None = None
    bucket: str | None = None
    region: str | None = None
    prefix: str | None = None
    access_key: str | None = None
    secret_key: str | None = None
    virtual_hosted: bool | None = None
    certificate_authority: str | None = None
    cache_size: int | None = None

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return f"BucketChange(bucket={self.bucket!r}, hidden)"


class ImageStored(msgspec.Struct, frozen=True, tag=True):
    """The bucket has all blobs of an image.

    Attributes:
        created_at: that of the image's row, which has kept the objects from being deleted.
        began_in: the generation of the bucket when the upload began.
    """

    digest: str
    created_at: float
    began_in: int
    generations: tuple[int, ...]


class ObjectLost(msgspec.Struct, frozen=True, tag=True):
    """The object of a blob is missing or damaged."""

    digest: str
    generation: int


BucketReport = ImageStored | ObjectLost


def checked_endpoint(text: str) -> str:
    """Return the URL of an S3 service without a slash at its end."""
    try:
        parts = urlsplit(text)
        is_valid = parts.port != 0 and bool(_HOST.fullmatch(parts.hostname or ""))
    except ValueError:
        parts, is_valid = urlsplit(""), False
    endpoint = f"{parts.scheme}://{parts.netloc}"
    is_plain = text.rstrip("/") == endpoint and "@" not in text
    if not is_valid or not is_plain or parts.scheme not in {"http", "https"}:
        # The text is not repeated, since it may have a password.
        raise InvalidError(
            "invalid endpoint: expected https://HOST[:PORT] or http://HOST[:PORT], without a user, "
            "a bucket or a path"
        )
    return endpoint


def checked_prefix(text: str) -> str:
    """Return the beginning of keys without slashes around it."""
    prefix = text.strip("/")
    is_short = len(prefix) <= _PREFIX_CHARACTERS_MAX
    if prefix and not (is_short and all(map(_PREFIX_PART.fullmatch, prefix.split("/")))):
        raise InvalidError(
            f"invalid prefix {quoted(text)}: use at most {_PREFIX_CHARACTERS_MAX} letters, digits "
            "and the characters . _ - = /"
        )
    return prefix


def check_key_is_permanent(bucket: Bucket) -> None:
    """Refuse a key of Amazon that works only with a session token."""
    if _AMAZON.fullmatch(bucket.endpoint) and _TEMPORARY_KEY.fullmatch(bucket.access_key):
        raise InvalidError(f"the access key needs a session token; {TEMPORARY_KEY_REMEDY}")


def check_bucket(bucket: Bucket) -> None:
    """Refuse settings that are incomplete or malformed. No message repeats a key."""
    needed = {
        "an endpoint (--endpoint)": bucket.endpoint,
        "a name (--bucket)": bucket.name,
        "an access key (--access-key)": bucket.access_key,
        "a secret key (--secret-key-stdin or --secret-key-file)": bucket.secret_key,
    }
    if missing := [what for what, value in needed.items() if not value]:
        raise InvalidError(f"the bucket needs {', '.join(missing)}")
    if not _NAME.fullmatch(bucket.name):
        raise InvalidError(
            f"invalid bucket name {quoted(bucket.name)}: use 3 to 255 letters, digits, dots and "
            "hyphens"
        )
    if not _REGION.fullmatch(bucket.region):
        raise InvalidError(f"invalid region {quoted(bucket.region)}: use a name such as eu-west-1")
    if not _ACCESS_KEY.fullmatch(bucket.access_key):
        raise InvalidError("invalid access key: use up to 256 ASCII characters, no spaces, / or ,")
    if not _SECRET_KEY.fullmatch(bucket.secret_key):
        raise InvalidError("invalid secret key: expected one line of up to 1024 ASCII characters")
    check_key_is_permanent(bucket)
