"""The rules for single texts that are written into a file or passed to the kernel. Pure.

Each function raises an `InvalidError`, to which `fields` adds the name of the field.
"""

from __future__ import annotations

import ipaddress
import re

from proto.errors import InvalidError
from proto.text import quoted

HOST_GATEWAY = "host-gateway"
# Sources: execve(2), MAX_ARG_STRLEN; PATH_MAX, NAME_MAX and NGROUPS_MAX of Linux; RFC 1035. The
# kernel's lengths of arguments and paths include a final NUL.
ARGUMENT_BYTES_MAX = 131_071
PATH_BYTES_MAX = 4_095
FILE_NAME_BYTES_MAX = 255
GROUPS_MAX = 65_536
DNS_NAME_BYTES_MAX = 255

# All control characters but the tab, which separates words as a space does.
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_UNENCODABLE = re.compile(r"[\x00\ud800-\udfff]")
_SYSCTL_NAME = re.compile(r"[^\s./]+(?:[./][^\s./]+)+")


def check_plain(text: str) -> None:
    """Reject a text that cannot be stored or passed to a program."""
    if _UNENCODABLE.search(text):
        raise InvalidError("a text contains a NUL character or is not valid Unicode")


def check_line(text: str) -> None:
    """Reject a text that would not stay within its line of a file."""
    if _CONTROL.search(text):
        raise InvalidError(f"{text[:100]!r} contains a line break or another control character")


def check_length(what: str, text: str, bytes_max: int) -> None:
    """Reject a text that is too long, without repeating it."""
    if (size := len(text.encode())) > bytes_max:
        raise InvalidError(f"{what} has {size} bytes: the limit is {bytes_max}")


def check_argument(text: str) -> None:
    """Reject an argument or environment variable with which no program can be executed."""
    check_length("an entry", text, ARGUMENT_BYTES_MAX)


def check_path(text: str) -> None:
    """Reject a path that no file can have."""
    check_length("a path", text, PATH_BYTES_MAX)
    if "{{" not in text:  # A template is longer than its result.
        for name in text.split("/"):
            check_length("a name in a path", name, FILE_NAME_BYTES_MAX)


def check_address(text: str) -> None:
    """Reject a text that is not an IP address."""
    check_line(text)
    try:
        ipaddress.ip_address(text.strip())
    except ValueError:
        raise InvalidError(f"{quoted(text)} is not a valid IP address") from None


def check_nameserver(text: str) -> None:
    """Reject a name server that is not an IP address; some clients send "" for none."""
    if text:
        check_address(text)


def check_dns_words(text: str) -> None:
    """Reject search domains or host names, separated by spaces, that cannot be looked up."""
    check_line(text)
    for name in text.split():
        check_length("a name", name, DNS_NAME_BYTES_MAX)


def check_alias(text: str) -> None:
    """Reject a name of a container on a network that DNS cannot carry."""
    check_line(text)
    check_length("an alias", text, DNS_NAME_BYTES_MAX)


def check_hosts_line(text: str) -> None:
    """Reject a service's entry for /etc/hosts unless it is `ADDRESS NAME…`."""
    check_dns_words(text)
    match text.split():
        case [address, _, *_]:
            if address != HOST_GATEWAY:
                check_address(without_brackets(address))
        case _:
            raise InvalidError(f"{quoted(text)} is not an IP address followed by host names")


def without_brackets(address: str) -> str:
    """Return the address of an extra host, which Compose files may have in brackets."""
    return address[1:-1] if address.startswith("[") and address.endswith("]") else address


def split_extra_host(text: str) -> tuple[str, str]:
    """Split a container's `NAME:ADDRESS` for /etc/hosts."""
    name, _, address = text.partition(":")
    return name, without_brackets(address)


def check_extra_host(text: str) -> None:
    """Reject a container's entry for /etc/hosts unless it is `NAME:ADDRESS`."""
    check_line(text)
    name, address = split_extra_host(text)
    if not name.strip() or not address:
        raise InvalidError(f"invalid extra-host format: {quoted(text)}; use NAME:ADDRESS")
    check_dns_words(name)
    if address != HOST_GATEWAY:
        check_address(address)


def check_sysctl(entry: tuple[str, str]) -> None:
    """Reject a sysctl unless its name is a path below /proc/sys, and its value one line."""
    name, value = entry
    check_line(name)
    check_length("a name", name, PATH_BYTES_MAX)
    if not _SYSCTL_NAME.fullmatch(name):
        raise InvalidError(
            f"{quoted(name)} is not the name of a sysctl, such as net.core.somaxconn"
        )
    check_line(value.strip())
