"""The packets of SFTP version 3. Pure.

Source: draft-ietf-secsh-filexfer-02; the file PROTOCOL of OpenSSH, section 4, for the extensions.
"""

from __future__ import annotations

import errno
import stat
from enum import IntEnum
from typing import NamedTuple

VERSION = 3
FSYNC, POSIX_RENAME = b"fsync@openssh.com", b"posix-rename@openssh.com"
FOR_READING, FOR_CREATING = 0x01, 0x02 | 0x08 | 0x10
NO_ATTRIBUTES = 0
DATA_BYTES = 32768
"""The size of reads and writes that every server supports."""
_HAS_SIZE, _HAS_OWNER, _HAS_MODE, _HAS_TIMES, _HAS_EXTENSIONS = 1, 2, 4, 8, 1 << 31
_END, _FAILURE = 1, 4
_ERRORS = {
    _END: (errno.ENODATA, "unexpected end of file"),
    2: (errno.ENOENT, "no such file or directory"),
    3: (errno.EACCES, "permission denied"),
    8: (errno.ENOTSUP, "operation not supported"),
}


class Kind(IntEnum):
    """The type of a packet."""

    INIT = 1
    VERSION = 2
    OPEN = 3
    CLOSE = 4
    READ = 5
    WRITE = 6
    OPENDIR = 11
    READDIR = 12
    REMOVE = 13
    MKDIR = 14
    RMDIR = 15
    REALPATH = 16
    STAT = 17
    RENAME = 18
    STATUS = 101
    HANDLE = 102
    DATA = 103
    NAME = 104
    ATTRS = 105
    EXTENDED = 200


class Offset(int):
    """A number that takes 64 bits in a packet; others take 32."""


Field = int | bytes | str


class Attributes(NamedTuple):
    """What a server says about a file."""

    size: int
    is_directory: bool


def encode_packet(kind: Kind, *fields: Field) -> bytes:
    """Return a packet with its length."""
    parts = [kind.to_bytes()]
    for field in fields:
        if isinstance(field, int):
            parts.append(field.to_bytes(8 if isinstance(field, Offset) else 4))
        else:
            data = field.encode(errors="surrogateescape") if isinstance(field, str) else field
            parts += (len(data).to_bytes(4), data)
    return b"".join((sum(map(len, parts)).to_bytes(4), *parts))


class Reply:
    """A packet of the server, read from front to back; a malformed one raises `OSError`."""

    def __init__(self, packet: bytes) -> None:
        """Read the type and the number of the request; `packet` is without its length."""
        self._packet, self._position = packet, 0
        self._kind, self.number = self._read_number(1), self._read_number()

    def _take(self, count: int) -> bytes:
        start, self._position = self._position, self._position + count
        if self._position > len(self._packet):
            raise OSError(errno.EPROTO, "the SFTP server has sent a truncated packet")
        return self._packet[start : self._position]

    def _read_number(self, size: int = 4) -> int:
        return int.from_bytes(self._take(size))

    @property
    def is_end(self) -> bool:
        """Whether it reports the end of a file or of a directory."""
        code = int.from_bytes(self._packet[5:9])
        return self._kind == Kind.STATUS and code == _END

    def expect(self, kind: Kind = Kind.STATUS) -> Reply:
        """Return the reply if it has this type, or raise the `OSError` that it reports."""
        if self._kind == Kind.STATUS and (code := self._read_number()):
            if code in _ERRORS:
                raise OSError(*_ERRORS[code])
            said = self.read_bytes().decode(errors="replace")
            hint = ": its disk may be full" if code == _FAILURE else ""
            raise OSError(errno.EREMOTEIO, f'the SFTP server reports "{said}"{hint}')
        if self._kind != kind:
            raise OSError(errno.EPROTO, "the SFTP server has sent an unexpected packet")
        return self

    def read_bytes(self) -> bytes:
        """Return the next string."""
        return self._take(self._read_number())

    def read_absolute_path(self) -> str:
        """Return the result of REALPATH; "" if the server refuses, or has paths of another form."""
        if self._kind != Kind.NAME or not self._read_number():
            return ""
        path = self.read_bytes().decode(errors="surrogateescape")
        return path if path.startswith("/") else ""

    def read_extensions(self) -> set[bytes]:
        """Return the names of the extensions in the server's first packet."""
        names = set()
        while self._position < len(self._packet):
            names.add(self.read_bytes())
            self.read_bytes()
        return names

    def read_attributes(self) -> Attributes:
        """Return the next attributes."""
        flags = self._read_number()
        size = self._read_number(8) if flags & _HAS_SIZE else 0
        self._take(8 if flags & _HAS_OWNER else 0)
        mode = self._read_number() if flags & _HAS_MODE else 0
        self._take(8 if flags & _HAS_TIMES else 0)
        for _ in range(2 * self._read_number() if flags & _HAS_EXTENSIONS else 0):
            self.read_bytes()
        return Attributes(size, stat.S_ISDIR(mode))

    def read_names(self) -> dict[str, int]:
        """Return sizes by name; the names of directories end with a slash."""
        sizes = {}
        for _ in range(self._read_number()):
            name, _line = self.read_bytes().decode(errors="surrogateescape"), self.read_bytes()
            size, is_directory = self.read_attributes()
            if name not in {"", ".", ".."} and "/" not in name:
                sizes[name + "/" * is_directory] = size
        return sizes
