"""GNU tar, for directories and plain files with their modes and times."""

import asyncio
import os
from pathlib import Path

import msgspec


async def run_tar(process):
    """Write `--directory` to the output, or fill it from the input."""
    (top,) = (Path(w.partition("=")[2]) for w in process.command if w.startswith("--directory="))
    await asyncio.sleep(0.1)
    try:
        if "--create" in process.command:
            process.write(msgspec.msgpack.encode(list(_pack(top))))
        else:
            _unpack(top, msgspec.msgpack.decode(await process.input.read()))
    except (OSError, msgspec.DecodeError) as error:
        process.complain(f"tar: {error}\n".encode())
        return 2
    return 0


def _pack(top):
    for path in (top, *sorted(top.rglob("*"))):
        found, data = path.stat(), None if path.is_dir() else path.read_bytes()
        yield str(path.relative_to(top)), data, found.st_mode, found.st_mtime_ns


def _unpack(top, entries):
    for name, data, _, _ in entries:
        if data is None:
            (top / name).mkdir(exist_ok=True)
        else:
            (top / name).write_bytes(data)
    for name, _, mode, time_ns in entries:
        (top / name).chmod(mode)
        os.utime(top / name, ns=(time_ns, time_ns))
