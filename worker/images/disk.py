"""The directory of the image store, and the operations that change it safely.

    lock              held by the one process that has the store open
    state.json        all metadata (`state.State`); replaced at once, always last
    oci-layout        marks the directory as an OCI layout
    blobs/sha256/…    configurations, manifests and layers, named by their digests
    l/<12 digits>/    unpacked layers, as overlayfs takes them
    splits/…          in place of a layer's uncompressed blob, its headers (`tarsplit`)
    tmp/…             work in progress; emptied when the store is opened

Files that `state.json` does not name are left over from a crash, and are removed when the store is
opened. All functions block; the store calls them in threads.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import tempfile
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

import structlog

from disk.files import RealFiles
from disk.replace import replace_file
from proto.errors import CorruptError, InvalidError, reason_of
from proto.images.references import hex_of
from worker.diskspace import FULL_ERRNOS
from worker.files import kernel, tree
from worker.images import state as states
from worker.images.layers.tarsplit import ChunkReader, join_split
from worker.images.state import LayerRecord, StoreState
from worker.images.work import Reader

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PRIVATE = 0o700
_OCI_LAYOUT = b'{"imageLayoutVersion":"1.0.0"}'


class StoreDirectory:
    """The directory of one store, locked for this process."""

    def __init__(self, root: Path) -> None:
        """Create the directory if it is missing, lock it, and empty `tmp`.

        Raises:
            InUseError: another process uses the directory.
        """
        self.root = root
        self.layers = root / "l"
        self.blobs = root / "blobs" / "sha256"
        self.splits = root / "splits"
        self.scratch = root / "tmp"
        # Complete layers from interrupted pulls, by digest.
        self.kept = root / "kept"
        root.mkdir(mode=_PRIVATE, parents=True, exist_ok=True)
        self._lock = RealFiles().lock(root / "lock")
        try:
            for directory in (self.layers, self.blobs, self.scratch, self.kept):
                directory.mkdir(mode=_PRIVATE, parents=True, exist_ok=True)
            self._swept(self.scratch.iterdir())
            layout = root / "oci-layout"
            if not layout.exists():
                self._replace(layout, _OCI_LAYOUT)
        except BaseException:
            self._lock.close()
            raise

    def close(self) -> None:
        """Release the lock."""
        self._lock.close()

    def sync(self) -> None:
        """Write all data of the file system that contains the store to the disk."""
        directory = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            kernel.sync_filesystem(directory)
        finally:
            os.close(directory)

    def blob(self, digest: str) -> Path:
        """Return the path of a blob, whether it exists or not."""
        return self.blobs / hex_of(digest)

    def split(self, diff_id: str) -> Path:
        """Return the path of a layer's split, whether it exists or not."""
        return self.splits / hex_of(diff_id)

    def take_split(self, diff_id: str, source: Path) -> None:
        """Move a complete split from `tmp` to its place."""
        self.splits.mkdir(mode=_PRIVATE, exist_ok=True)
        source.replace(self.split(diff_id))

    @contextlib.contextmanager
    def reading(self, digest: str, layer: LayerRecord | None) -> Iterator[Reader]:
        """Provide a reader of a blob. That of `layer` may come from its split and its files."""
        with contextlib.ExitStack() as stack:
            try:
                source: Reader = stack.enter_context(self.blob(digest).open("rb"))
            except FileNotFoundError:
                if layer is None or not self.split(digest).exists():
                    raise
                chunks = join_split(self.split(digest), self.layer(layer.directory), digest)
                source = ChunkReader(stack.enter_context(contextlib.closing(chunks)))
            yield source

    def layer(self, directory: str) -> Path:
        """Return the path of an unpacked layer, whether it exists or not."""
        return self.layers / directory

    def new_scratch(self) -> Path:
        """Create a private temporary directory."""
        return Path(tempfile.mkdtemp(dir=self.scratch))

    def load(self) -> StoreState:
        """Read the metadata.

        Raises:
            CorruptError: the file cannot be read. It is never deleted automatically.
        """
        path = self.root / "state.json"
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            return StoreState()
        try:
            return states.decode(data)
        except InvalidError as error:
            raise CorruptError(
                str(path),
                0,
                f"{error.message}; restore it, or move {self.root} away to start with an empty "
                "image store",
            ) from error

    def store(self, state: StoreState) -> None:
        """Replace the metadata; the blobs and layers of new images must already be on the disk."""
        state.check()
        self._replace(self.root / "state.json", states.encode(state))

    def write_blob(self, digest: str, data: bytes) -> None:
        """Write a small blob if it does not exist."""
        path = self.blob(digest)
        if not path.exists():
            self._replace(path, data)

    def take_blob(self, digest: str, source: Path) -> None:
        """Move a complete file from `tmp` to the blobs."""
        source.chmod(0o600)
        source.replace(self.blob(digest))

    def keep(self, digest: str, source: Path) -> None:
        """Keep a complete layer for later pulls, by a hard link, which takes no disk space."""
        with contextlib.suppress(FileExistsError):
            os.link(source, self.kept / source.name)
        log.debug("layer_kept", digest=digest)

    def kept_blob(self, digest: str) -> Path:
        """Return the path of a layer kept from an interrupted pull, whether it exists or not."""
        return self.kept / hex_of(digest)

    def drop_kept(self, digests: Iterable[str]) -> None:
        """Remove some of the layers kept from interrupted pulls: they are not needed any more."""
        self.clear(self.kept_blob(digest) for digest in digests)

    def drop_all_kept(self, *, older_than: float = float("inf")) -> int:
        """Remove all layers kept from interrupted pulls; return how many bytes that frees.

        Args:
            older_than: remove only layers that were not used since this time, in seconds since the
                epoch.
        """
        freed = 0
        for path in list(self.kept.iterdir()):
            found = path.stat()
            if found.st_ctime < older_than:
                # A layer that belongs to an image has a second name, so its removal frees nothing.
                freed += found.st_size if found.st_nlink == 1 else 0
                path.unlink()
        return freed

    def take_layer(self, directory: str, source: Path) -> None:
        """Move an unpacked layer from `tmp` to its place."""
        target = self.layer(directory)
        if target.exists():
            # The old directory is left over from a crash: the metadata does not name it.
            self.clear(self.set_aside([target]))
        source.replace(target)

    def set_aside(self, paths: Iterable[Path]) -> list[Path]:
        """Rename files and trees into `tmp`, which is quick; return their new paths, for `clear`.

        So a partly deleted layer never has its old name. This creates no new directory, as a full
        disk may have no room for one. Paths that cannot be renamed stay where they are.
        """
        moved = []
        for path in paths:
            target = self.scratch / f"gone-{secrets.token_hex(8)}"
            try:
                path.rename(target)
            except FileNotFoundError:
                continue
            except OSError as error:
                if error.errno not in FULL_ERRNOS:
                    raise
                target = path
            moved.append(target)
        return moved

    def clear(self, paths: Iterable[Path]) -> None:
        """Remove files and whole trees."""
        for path in paths:
            tree.remove(path)

    def sweep(self, state: StoreState) -> list[str]:
        """Remove all blobs and layers that the metadata does not name; return their names."""
        directories = {layer.directory for layer in state.layers.values()}
        blobs = {hex_of(digest) for digest in states.needed_blobs(state)}
        removed = [*self._sweep(self.layers, directories), *self._sweep(self.blobs, blobs)]
        if self.splits.exists():
            removed += self._sweep(self.splits, set(map(hex_of, state.layers)))
        return removed

    def _sweep(self, directory: Path, needed: Collection[str]) -> list[str]:
        left_over = sorted(path for path in directory.iterdir() if path.name not in needed)
        if not left_over:
            return []
        try:
            aside = self.set_aside(left_over)
        except OSError as error:
            log.warning("image_rest_not_removed", path=str(directory), error=reason_of(error))
            return []
        self._swept(aside)
        return [path.name for path in left_over]

    def _swept(self, paths: Iterable[Path]) -> None:
        """Remove unused files. Failures are only logged, as the next start tries again."""
        for path in paths:
            try:
                self.clear([path])
            except OSError as error:
                log.warning("image_rest_not_removed", path=str(path), error=reason_of(error))

    def _replace(self, path: Path, data: bytes) -> None:
        # The temporary file is in the scratch directory, as every file among the blobs counts as a
        # blob.
        handle, name = tempfile.mkstemp(dir=self.scratch)
        os.close(handle)
        replace_file(path, data, temporary=Path(name))
