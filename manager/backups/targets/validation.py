"""Checks a target, and describes it for rclone, through which version 0.2 reaches it. Pure.

Source: rclone's manual for the backends s3 and sftp, and "Environment Variables"; version 1.60.
"""

from __future__ import annotations

import base64
import hashlib
import posixpath
import re
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from proto.errors import InvalidError
from proto.images.bucket import check_key_is_permanent
from proto.objects import BackupTarget
from proto.objects.storage import Bucket
from proto.volumes.backupwire import TargetAccess

S3, SFTP, DIRECTORY = "s3", "sftp", "directory"
URL_CHARACTERS_MAX = 1024
CREDENTIAL_CHARACTERS_MAX = 64 * 1024
_FORMS = "use s3://BUCKET/PREFIX, sftp://USER@HOST/PATH, or the absolute path of a directory"
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:@-]*")
_SSH_PORT = 22
# rclone lets the server choose the type of its host key, so the known ones must have each type.
_GIVE_HOST_KEYS = "give all its host keys with --known-hosts, as ssh-keyscan prints them"
_EXPLANATIONS = {
    "knownhosts: key mismatch": (
        "the SSH server shows another host key than the known ones: if it is the right server, "
        + _GIVE_HOST_KEYS
    ),
    "knownhosts: key is unknown": f"the host keys are for another host or port: {_GIVE_HOST_KEYS}",
    "parse known_hosts_file": f"the server's host keys cannot be read: {_GIVE_HOST_KEYS}",
    "ssh: unable to authenticate": "the SSH server rejects the user or the --ssh-key",
    "private key is passphrase protected": "the --ssh-key has a passphrase: use one without",
    "SSH_FX_FAILURE": "the SFTP server gives no reason (SSH_FX_FAILURE): its disk may be full",
    "SignatureDoesNotMatch": "the S3 server rejects the secret key (SignatureDoesNotMatch)",
    "InvalidAccessKeyId": "the S3 server rejects the access key (InvalidAccessKeyId)",
}
_NOISE = re.compile(
    r"NewFs: |last error was: |RequestError: send request failed caused by: [A-Za-z]+ \S+: "
    r'|Failed to create file system for "[^"]*": |,? request id: .*'
)


class Location(NamedTuple):
    """A target's URL; `path` begins with the bucket for S3."""

    kind: str
    path: str
    host: str = ""
    port: int = _SSH_PORT
    user: str = ""


def parse_location(url: str) -> Location:
    """Read the URL of a target. Errors do not repeat it, since it may have a password."""
    if len(url) > URL_CHARACTERS_MAX or not url.isprintable():
        raise InvalidError(f"the backup target is too long or has control characters: {_FORMS}")
    if url.startswith("/"):
        return _parse_directory(url)
    try:
        parts = urlsplit(url)
        host, port, path = parts.hostname or "", parts.port, unquote(parts.path)
    except ValueError:
        raise InvalidError(f"the backup target is not a valid URL: {_FORMS}") from None
    if parts.password is not None or parts.query or parts.fragment:
        raise InvalidError(
            "the backup target's URL must have no password and no options: see swarm "
            "backup-target set --help"
        )
    if ".." in path.split("/") or not path.isprintable():
        raise InvalidError("the path of the backup target must not contain .. or line breaks")
    if parts.scheme == "file" and not parts.netloc and path.startswith("/"):
        return _parse_directory(path)
    if parts.scheme == S3 and _NAME.fullmatch(host) and parts.netloc.lower() == host:
        return Location(S3, posixpath.normpath(f"{parts.netloc}/{path.lstrip('/')}"))
    user = unquote(parts.username or "")
    if parts.scheme == SFTP and _NAME.fullmatch(host.lstrip(":")) and _NAME.fullmatch(user):
        # As in git, `/~/` is the user's home directory.
        path = path.removeprefix("/~").lstrip("/") if f"{path}/".startswith("/~/") else path
        return Location(SFTP, posixpath.normpath(path), host, port or _SSH_PORT, user)
    raise InvalidError(f"unknown kind of backup target: {_FORMS}")


def _parse_directory(path: str) -> Location:
    path = posixpath.normpath("/" + path.lstrip("/"))
    if path == "/":
        raise InvalidError("the backup target must be a directory of its own, not /")
    return Location(DIRECTORY, path)


def build_target(access: TargetAccess, former: BackupTarget | None) -> BackupTarget:
    """Return a target's row; with the same URL, it keeps the credentials that are not given.

    Raises:
        InvalidError: a credential is missing, or belongs to another kind of target.
    """
    location = parse_location(access.url)
    if former is None or parse_location(former.url) != location:
        former = BackupTarget()
    old = former.bucket
    bucket = Bucket(
        endpoint=access.endpoint.strip() or old.endpoint,
        region=access.region.strip() or old.region,
        access_key=access.access_key.strip() or old.access_key,
        secret_key=access.secret_key.strip() or old.secret_key,
        is_virtual_hosted=access.virtual_hosted or old.is_virtual_hosted,
        ca_pem=access.certificate_authority.strip() or old.ca_pem,
    )
    target = BackupTarget(
        url=access.url,
        bucket=bucket,
        ssh_key=access.ssh_key.strip() or former.ssh_key,
        host_keys=access.host_key.strip() or former.host_keys,
    )
    _check_credentials(location, target)
    return target


def _check_credentials(location: Location, target: BackupTarget) -> None:
    bucket = target.bucket
    words = (bucket.endpoint, bucket.region, bucket.access_key, bucket.secret_key)
    for text in (*words, bucket.ca_pem, target.ssh_key, target.host_keys):
        if len(text) > CREDENTIAL_CHARACTERS_MAX or "\0" in text:
            raise InvalidError("a credential of the backup target is too long, or is not text")
    if location.kind != S3 and bucket != Bucket():
        raise InvalidError("an endpoint, a region and access keys are only for an s3:// target")
    if location.kind != SFTP and (target.ssh_key or target.host_keys):
        raise InvalidError("SSH keys are only for an sftp:// target")
    if location.kind == S3 and not (bucket.access_key and bucket.secret_key):
        raise InvalidError("an s3:// target needs --access-key and --secret-key-stdin")
    if not all(word.isprintable() for word in words):
        raise InvalidError("the endpoint, the region and each key must be one line of text")
    if bucket.endpoint and not re.fullmatch(r"https?://[^\s/@?#]+/?", bucket.endpoint):
        raise InvalidError("the endpoint must have the form https://HOST[:PORT]")
    check_key_is_permanent(bucket)
    if location.kind == SFTP and "PRIVATE KEY-----" not in target.ssh_key:
        raise InvalidError("an sftp:// target needs --ssh-key, a private key without a passphrase")


def explain_error(text: str) -> str:
    """Reduce an error of rclone to its cause, and say what to do about the common ones."""
    known = (explanation for part, explanation in _EXPLANATIONS.items() if part in text)
    return next(known, None) or _NOISE.sub("", text)


def list_fingerprints(host_keys: str) -> tuple[str, ...]:
    """Return the keys in lines of known_hosts as `ssh-keygen -l` shows them."""
    found = re.findall(
        r"((?:ssh|ecdsa)-[a-z0-9-]+) ((?:[A-Za-z0-9+/]{4})+[A-Za-z0-9+/=]{4})", host_keys
    )
    digests = ((kind, hashlib.sha256(base64.b64decode(f"{key}==")).digest()) for kind, key in found)
    return tuple(
        sorted(f"{kind} SHA256:{base64.b64encode(d).decode().rstrip('=')}" for kind, d in digests)
    )
