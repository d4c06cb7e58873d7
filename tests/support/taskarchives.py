"""Packs the archives of tasks, including invalid ones."""

import io
import tarfile

from proto.containers.archives import Archive
from worker.task.archives import open_archives

FOLDER = {"type": tarfile.DIRTYPE, "mode": 0o755}


def link_to(target):
    """Return the attributes of a symbolic link."""
    return {"type": tarfile.SYMTYPE, "linkname": str(target)}


def pack_entries(*entries):
    """Return a tar.gz of pairs: a name, and a file's bytes or the attributes of any entry."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=1) as archive:
        for name, given in entries:
            attributes = {"data": given} if isinstance(given, bytes) else dict(given)
            member, data = tarfile.TarInfo(name), attributes.pop("data", b"")
            for key, value in {"size": len(data), **attributes}.items():
                setattr(member, key, value)
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


def pack_folder(entries):
    """Return a tar.gz whose top entry is a folder."""
    return pack_entries(("content", FOLDER), *((f"content/{k}", v) for k, v in entries.items()))


def open_archive(target, packed=b"", *, is_seed=False):
    """Return an archive for the runtime, read from two parts."""
    parts = {"a": packed[:20], "b": packed[20:]} if packed else {}
    return open_archives([Archive(target, tuple(parts), is_seed)], parts)[0]
