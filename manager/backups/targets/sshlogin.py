"""How OpenSSH's client signs in to an SFTP target, and what its errors mean. Pure.

Source: ssh(1) and ssh_config(5).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import override

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from manager.backups.targets.validation import Location, list_fingerprints, parse_location
from proto.errors import InvalidError
from proto.objects import BackupTarget

_OPTIONS = (
    *("BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none"),
    *("GlobalKnownHostsFile=/dev/null", "CheckHostIP=no", "UpdateHostKeys=no", "LogLevel=ERROR"),
    *("ConnectTimeout=15", "ServerAliveInterval=30"),
    # An older NAS has nothing else.
    *("HostKeyAlgorithms=+ssh-rsa", "PubkeyAcceptedKeyTypes=+ssh-rsa"),
    "KexAlgorithms=+diffie-hellman-group14-sha1",
)
_GIVE_HOST_KEYS = "give its host keys with --known-hosts, as ssh-keyscan prints them"
_EXPLANATIONS = {
    "IDENTIFICATION HAS CHANGED": (
        "the SSH server shows another host key than the known ones: if it is the right server, "
        + _GIVE_HOST_KEYS
    ),
    "host key is known for": f"the host keys are for another host or port: {_GIVE_HOST_KEYS}",
    "Load key": "the --ssh-key is no valid private key",
    "Permission denied (": "the SSH server rejects the user or the --ssh-key",
    "subsystem request failed": "the SSH server has no SFTP: turn it on for this user",
    "exchange_identification": "the SSH server has closed the connection: it may have too many",
}
_REFUSALS = (*_EXPLANATIONS.keys() - {"exchange_identification"}, "Unable to negotiate")
# "openssh-key-v1" and the cipher "none", in Base64.
_UNENCRYPTED = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU"


class Login(msgspec.Struct, frozen=True):
    """A server, with the private key for it and its lines of known_hosts.

    With `is_learning` there are no such lines yet, and ssh accepts the key that the server shows.
    """

    location: Location
    key: str
    host_keys: str
    is_learning: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"Login({self.location})"


def build_login(target: BackupTarget) -> Login:
    """Return the login for a target, or raise `InvalidError` if ssh cannot use its key."""
    return Login(parse_location(target.url), _convert_key(target.ssh_key), target.host_keys)


@lru_cache(4)  # The format has random bytes, and only equal logins share a connection.
def _convert_key(text: str) -> str:
    key = "\n".join(line.strip() for line in text[text.find("-----BEGIN") :].splitlines())
    if "ENCRYPTED" in key or ("BEGIN OPENSSH" in key and _UNENCRYPTED not in key):
        raise InvalidError("the --ssh-key has a passphrase: use one without")
    if "BEGIN PRIVATE KEY" in key:  # OpenSSH before 9.6 reads no Ed25519 key in this format.
        form = serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH
        try:
            loaded = serialization.load_pem_private_key(key.encode(), None)
            key = loaded.private_bytes(*form, serialization.NoEncryption()).decode()
        except ValueError, UnsupportedAlgorithm:
            raise InvalidError(_EXPLANATIONS["Load key"]) from None
    return key


def build_ssh_command(login: Login, key_path: str, host_keys_path: str) -> list[str]:
    """Return the command that speaks SFTP on its standard input and output."""
    options = (
        *(*_OPTIONS, f"IdentityFile={key_path}", f"UserKnownHostsFile={host_keys_path}"),
        f"StrictHostKeyChecking={'accept-new' if login.is_learning else 'yes'}",
    )
    where = login.location
    return [
        *("ssh", "-F", "/dev/null", *(f"-o{option}" for option in options)),
        *("-p", str(where.port), "-l", where.user, "-s", "--", where.host, "sftp"),
    ]


def is_ssh_outage(lines: Sequence[str]) -> bool:
    """Tell whether another attempt may succeed. Repeating a rejected login could get us banned."""
    return not any(part in line for part in _REFUSALS for line in lines)


def explain_ssh_error(login: Login, lines: Sequence[str]) -> str:
    """Say why ssh has ended, given its error output."""
    if not (login.is_learning or list_fingerprints(login.host_keys)):
        return f"the server's host keys cannot be read: {_GIVE_HOST_KEYS}"
    if lines and lines[-1].startswith("ssh: connect to host "):
        where, reason = login.location, lines[-1].rpartition(": ")[2].lower()
        return f"no SSH server responds at {where.host}, port {where.port}: {reason}"
    known = (text for part, text in _EXPLANATIONS.items() if any(part in line for line in lines))
    return next(known, lines[-1] if lines else "the SSH server has closed the connection")
