"""ssh with an SFTP server at its other end, which serves one directory as `/`.

Source: draft-ietf-secsh-filexfer-02.
"""

import asyncio
import io
import struct

HOST_KEY = "nas.example.com ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + "A" * 43
_OPEN, _CLOSE, _READ, _WRITE, _OPENDIR, _READDIR = 3, 4, 5, 6, 11, 12
_REMOVE, _MKDIR, _RMDIR, _STAT, _EXTENDED = 13, 14, 15, 17, 200
_STATUS, _HANDLE, _DATA, _NAME, _ATTRS = range(101, 106)
_EXTENSIONS = (b"posix-rename@openssh.com", b"1", b"fsync@openssh.com", b"1")


def _pack(*texts):
    return b"".join(len(text).to_bytes(4) + text for text in texts)


def _read_text(packet):
    return packet.read(int.from_bytes(packet.read(4)))


def _describe(path):
    found = path.stat()
    return struct.pack(">IQI", 5, found.st_size, found.st_mode)


def _report(code):
    return _STATUS, code.to_bytes(4) + _pack(b"Failure" if code else b"", b"")


async def serve_sftp(root, outage, process):
    """Run one connection."""
    session = _Session(root)
    while head := await process.input.read(4):
        packet = io.BytesIO(await process.input.readexactly(int.from_bytes(head)))
        if await outage.refuses():
            process.complain(b"Connection closed by remote host\n")
            return 255
        await asyncio.sleep(0)
        kind, number = packet.read(1)[0], packet.read(4)
        try:
            kind, body = (2, _pack(*_EXTENSIONS)) if kind == 1 else session.answer(kind, packet)
        except OSError as error:
            kind, body = _report(2 if isinstance(error, FileNotFoundError) else 4)
        process.write(_pack(bytes([kind]) + number + body))
    return 0


class _Session:
    """A handle is a path, after as many slashes as make it unique."""

    def __init__(self, root):
        self._root, self._unlisted = root, {}

    def _resolve(self, name):
        return self._root / name.decode().lstrip("/")

    def answer(self, kind, packet):
        path = self._resolve(name := _read_text(packet))
        if kind in {_OPEN, _OPENDIR}:
            if int.from_bytes(packet.read(4)) & 8:
                path.write_bytes(b"")
            path.stat()
            while name in self._unlisted:
                name = b"/" + name
            self._unlisted[name] = kind == _OPENDIR
            return _HANDLE, _pack(name)
        if kind == _READDIR:
            files = sorted(path.iterdir()) if self._unlisted[name] else []
            self._unlisted[name] = False
            rows = b"".join(_pack(file.name.encode(), b"") + _describe(file) for file in files)
            return (_NAME, len(files).to_bytes(4) + rows) if files else _report(1)
        if kind == _READ:
            offset, size = struct.unpack(">QI", packet.read())
            return _DATA, _pack(path.read_bytes()[offset:][:size])
        if kind == _STAT:
            return _ATTRS, _describe(path)
        self._change(kind, name, path, packet)
        return _report(0)

    def _change(self, kind, name, path, packet):
        if kind == _WRITE:
            with path.open("r+b") as file:
                file.seek(int.from_bytes(packet.read(8)))
                file.write(_read_text(packet))
        elif kind == _CLOSE:
            del self._unlisted[name]
        elif kind != _EXTENDED:
            {_REMOVE: path.unlink, _MKDIR: path.mkdir, _RMDIR: path.rmdir}[kind]()
        elif name == _EXTENSIONS[0]:
            self._resolve(_read_text(packet)).replace(self._resolve(_read_text(packet)))
