"""A backup with images, as a stream of frames. Each frame is its length in 8 bytes, and its data.

The first frame is the encrypted state (`manager/store/backup_file.py`). Each further one is a nonce
and an AES-256-GCM message, which is bound to the first frame and to its own position:

    B, size, digest     a blob begins
    D, data             a piece of it
    E                   the end, without which the backup counts as truncated

Without a key, these have neither nonce nor encryption; a backup target encrypts them as a whole.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import struct
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from manager.controllers.images.copies import Copies
from manager.store import View
from manager.store.images.bucket import images_with, storage_of
from proto.errors import InvalidError, SwarmError, UnavailableError, with_message
from proto.images.references import is_digest
from proto.objects import ClusterImage, ImageBlob
from proto.volumes.backups import BACKUP_BYTES_MAX, NONCE_BYTES
from proto.world import SecureRandom
from worker.diskspace import check_reserve
from worker.images.blobs.verify import in_blob_thread, read_file

if TYPE_CHECKING:
    from manager.controllers.host import Manager

_PIECE_BYTES = 1 << 20
_FRAME_BYTES_MAX = _PIECE_BYTES + 1024
_NUMBER = struct.Struct(">Q")
_PURPOSE = b"swarm backup images 1"
_BLOB, _DATA, _END = b"B", b"D", b"E"


def _corrupt() -> InvalidError:
    return InvalidError("the backup is corrupt or incomplete: use another copy")


class _Cipher:
    """Encrypts or decrypts the frames after the state, in their order."""

    def __init__(self, key: bytes, state: bytes | bytearray) -> None:
        self._cipher = AESGCM(key)
        self._context = _PURPOSE + bytes(state[:NONCE_BYTES])
        self._count = 0

    def _next_context(self) -> bytes:
        self._count += 1
        return self._context + _NUMBER.pack(self._count)

    def seal(self, nonce: bytes, plain: bytes) -> bytes:
        sealed = self._cipher.encrypt(nonce, plain, self._next_context())
        return b"".join((_NUMBER.pack(len(nonce) + len(sealed)), nonce, sealed))

    def open(self, frame: bytearray) -> bytes:
        data = memoryview(frame)
        try:
            return self._cipher.decrypt(
                data[:NONCE_BYTES], data[NONCE_BYTES:], self._next_context()
            )
        except InvalidTag, ValueError:
            raise _corrupt() from None


class _Plain:
    """Leaves the frames after the state as they are, for restic, which finds what it has."""

    def seal(self, _nonce: bytes, plain: bytes) -> bytes:
        return _NUMBER.pack(len(plain)) + plain

    def open(self, frame: bytearray) -> bytes:
        return bytes(frame)


def _choose_cipher(key: bytes | None, state: bytes | bytearray) -> _Cipher | _Plain:
    return _Plain() if key is None else _Cipher(key, state)


@contextlib.asynccontextmanager
async def held_blobs(
    manager: Manager, copies: Copies, view: View
) -> AsyncIterator[list[ImageBlob]]:
    """Provide the verified blobs of a state's images, and keep them from being collected.

    Of an image that no manager has, and of an unfinished upload, only what is here is included.
    The blobs of images in the bucket may not all fit on the disk, so `frames` fetches each in turn.

    Raises:
        SwarmError: this manager has no intact copy of another image, and cannot get one.
    """
    in_bucket = {blob for image in view.images if image.is_in_bucket for blob in image.blobs}
    images = {blob for image in view.images for blob in image.blobs} - in_bucket
    needed = {
        blob: image
        for image in view.images
        if image.holders and not image.leased_until
        for blob in image.blobs
    }
    with copies.directory.lease(blob.digest for blob in images):
        await copies.directory.scan()
        for blob in images:
            if not await copies.verify(blob.digest) and blob in needed:
                await _fetch(manager, copies, needed[blob], blob)
        # Once the response has begun, the client cannot be told why the bucket fails.
        absent = [blob for blob in in_bucket if not copies.directory.has(blob)]
        if absent and not await _bucket_has(manager, copies, min(absent, key=lambda b: b.size)):
            for blob in absent:  # Other nodes may have them all.
                await _is_here(manager, copies, blob)
        found = in_bucket.union(filter(copies.directory.has, images))
        yield sorted(found, key=lambda blob: blob.digest)


async def _bucket_has(manager: Manager, copies: Copies, blob: ImageBlob) -> bool:
    """Tell whether the bucket sends a blob."""
    if storage_of(manager.store.view()) is None:
        return False
    async with copies.directory.temporary() as file:
        try:
            await copies.bucket.download(manager, blob, file)
        except UnavailableError:
            return False
    return True


async def _fetch(manager: Manager, copies: Copies, image: ClusterImage, blob: ImageBlob) -> None:
    try:
        await copies.ensure(manager, image, blob)
    except SwarmError as error:
        message = f"cannot back up the image {image.name or image.id}: {error.message}"
        raise with_message(error, message) from error


async def _is_here(manager: Manager, copies: Copies, blob: ImageBlob) -> bool:
    """Bring a blob of the bucket to the disk; return False if its images were deleted meanwhile."""
    view = manager.store.view()
    is_cached = storage_of(view) is not None or not copies.directory.has(blob)
    if not is_cached or await copies.verify(blob.digest):
        return True
    image = next(images_with(view, blob.digest), None)
    if image is not None:
        await _fetch(manager, copies, image, blob)
    return image is not None


async def frames(
    copies: Copies,
    state: bytes,
    blobs: list[ImageBlob],
    key: bytes | None,
    rng: SecureRandom,
    *,
    manager: Manager | None = None,
) -> AsyncGenerator[bytes]:
    """Yield a whole backup; `state` is the encrypted state, and `manager` has the bucket."""
    cipher, root = _choose_cipher(key, state), copies.directory.root

    def pieces(blob: ImageBlob) -> Generator[bytes]:
        with copies.directory.reading(blob) as source:
            for _ in range(0, blob.size, _PIECE_BYTES):
                piece = b""
                while data := source.read(_PIECE_BYTES - len(piece)):
                    piece += data
                yield cipher.seal(rng.randbytes(NONCE_BYTES), _DATA + piece)

    def next_frame(sealed: Generator[bytes], _stop: object) -> bytes:
        return next(sealed, b"")

    yield _NUMBER.pack(len(state))
    yield state
    for blob in blobs:
        with copies.directory.lease([blob.digest]):
            if manager is not None and not await _is_here(manager, copies, blob):
                continue
            head = _BLOB + _NUMBER.pack(blob.size) + blob.digest.encode()
            yield cipher.seal(rng.randbytes(NONCE_BYTES), head)
            with contextlib.closing(pieces(blob)) as sealed:
                while frame := await in_blob_thread(partial(next_frame, sealed), root):
                    yield frame
    yield cipher.seal(rng.randbytes(NONCE_BYTES), _END)


def frame_state(state: bytes) -> bytes:
    """Return a whole backup that has no key and no blobs."""
    return _NUMBER.pack(len(state)) + state + _Plain().seal(b"", _END)


async def read_framed_state(stream: AsyncIterator[bytes]) -> bytes:
    """Return the encrypted state at the start of a stream, and read no further piece."""
    data = bytearray()
    async for piece in stream:
        data += piece
        length = int.from_bytes(data[: _NUMBER.size])
        if length > BACKUP_BYTES_MAX:
            break
        if len(data) >= _NUMBER.size + length:
            return bytes(data[_NUMBER.size : _NUMBER.size + length])
    raise _corrupt()


class ReceivedBlobs(NamedTuple):
    """The blobs that a restore has stored; `added` are those that this node did not have."""

    copies: Copies
    leases: contextlib.ExitStack
    digests: set[str]
    added: list[str]


@contextlib.asynccontextmanager
async def receive_blobs(copies: Copies) -> AsyncIterator[ReceivedBlobs]:
    """Keep blobs during a block that restores the cluster; if that fails, delete them again."""
    await copies.directory.scan()
    with contextlib.ExitStack() as leases:
        received = ReceivedBlobs(copies, leases, set(), [])
        try:
            yield received
        except SwarmError:
            # After a cancellation the restore may go on, so the blobs are collected later.
            for digest in received.added:
                await copies.directory.remove(digest)
            raise


class BackupReader:
    """Reads a backup with images: first `state`, and then `restored_blobs`."""

    def __init__(self, copies: Copies, stream: AsyncIterator[bytes], key: bytes | None) -> None:
        """Read from `stream`, and store the blobs in `copies`."""
        self._copies = copies
        self._stream = stream
        self._key = key
        self._buffer = bytearray()
        self._cipher: _Cipher | _Plain | None = None

    async def _take(self, count: int) -> bytearray:
        while len(self._buffer) < count:
            piece = await anext(self._stream, b"")
            if not piece:
                raise _corrupt()
            self._buffer += piece
        taken, self._buffer = self._buffer, self._buffer[count:]
        del taken[count:]
        return taken

    async def _frame(self, bytes_max: int) -> bytearray:
        (length,) = _NUMBER.unpack(await self._take(_NUMBER.size))
        if length > bytes_max:
            raise _corrupt()
        return await self._take(length)

    async def _message(self) -> tuple[bytes, memoryview]:
        assert self._cipher is not None
        plain = await asyncio.to_thread(self._cipher.open, await self._frame(_FRAME_BYTES_MAX))
        return plain[:1], memoryview(plain)[1:]

    async def state(self) -> bytearray:
        """Return the encrypted state."""
        state = await self._frame(BACKUP_BYTES_MAX)
        self._cipher = _choose_cipher(self._key, state)
        return state

    @contextlib.asynccontextmanager
    async def restored_blobs(self) -> AsyncIterator[None]:
        """Store all blobs for a block that restores the cluster; if that fails, delete them again.

        Raises:
            InvalidError: the backup is damaged or truncated.
            ResourceExhaustedError: the blobs would take the disk's reserve.
        """
        async with receive_blobs(self._copies) as received:
            await self.store_blobs(received)
            yield

    async def store_blobs(self, received: ReceivedBlobs) -> None:
        """Store the blobs; raises as `restored_blobs`, but those before an error stay."""
        directory = self._copies.directory
        while (blob := await self._next_blob()) is not None:
            received.leases.enter_context(directory.lease([blob.digest]))
            if not directory.has(blob):
                received.added.append(blob.digest)
            async with directory.lock(blob.digest), directory.temporary() as file:
                await self._receive(blob, file)
                await self._copies.add(blob.digest, file)
            received.digests.add(blob.digest)

    async def verify_blobs(self) -> None:
        """Compare each blob with its digest, and store none; raises as `restored_blobs`."""
        while (blob := await self._next_blob()) is not None:
            algorithm, _, expected = blob.digest.partition(":")
            digest = hashlib.new(algorithm)
            for _offset in range(0, blob.size, _PIECE_BYTES):
                await asyncio.to_thread(digest.update, (await self._message())[1])
            if digest.hexdigest() != expected:
                raise _corrupt()

    async def _next_blob(self) -> ImageBlob | None:
        kind, rest = await self._message()
        if kind == _END:
            return None
        digest = bytes(rest[_NUMBER.size :]).decode(errors="replace")
        if kind != _BLOB or not is_digest(digest):
            raise _corrupt()
        return ImageBlob(digest=digest, size=_NUMBER.unpack_from(rest)[0])

    async def _receive(self, blob: ImageBlob, path: Path) -> None:
        root = self._copies.directory.root
        check_reserve(root, blob.size)

        def append(data: memoryview, _stop: object) -> None:
            with path.open("ab") as file:
                file.write(data)

        await in_blob_thread(lambda _: path.touch(), root)
        for _ in range(0, blob.size, _PIECE_BYTES):
            kind, data = await self._message()
            if kind != _DATA:
                raise _corrupt()
            await in_blob_thread(partial(append, data), root)
        await read_file(path, blob)
