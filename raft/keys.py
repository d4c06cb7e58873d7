"""The key ring of a manager: its encryption keys, in one file that is itself encrypted.

The *ring* (`keys.ring`) has the data keys, which encrypt the log and the snapshots, and other
secrets of the node. One key-encryption key (KEK) seals the whole ring, so that changing the KEK
replaces a single file. While autolock is off, the KEK is stored beside the ring (`keys.kek`, 0600).
While it is on, only the operator and the replicated state have the KEK, and the ring cannot be
opened without it.

The KEK is changed in steps, and a crash may come after any of them:

| before | after | steps |
|---|---|---|
| any | stored | write `keys.kek.next`; write the ring; rename `keys.kek.next` to `keys.kek` |
| any | autolock | write the ring; remove `keys.kek` and `keys.kek.next` |

The ring has the identifier of its KEK. Whoever opens the ring thus knows which of the stored keys
fits, if any, and finishes an interrupted change. Invariant: the KEK that opens the ring is always
either stored or known to the caller, who has the old and the new one during a change.
"""

from __future__ import annotations

import hmac
import struct
import threading
import zlib
from collections.abc import Collection
from pathlib import Path
from typing import override

import msgspec
from cryptography.exceptions import InvalidTag

from disk.files import Files, Lock, RealFiles, disk_error
from disk.replace import replace_file
from pki.kek import KEK_FILE_BYTES, KEY_BYTES, Kek, RandomBytes
from proto.errors import (
    ConflictError,
    CorruptError,
    InvalidError,
    LockedError,
    NotFoundError,
)
from proto.world import draw_secret

__all__ = ["Kek", "KeyRing", "RandomBytes", "is_locked"]

SECRET_BYTES_MAX = 64 << 10
SECRETS_MAX = 64
RING_NAME = "keys.ring"
KEK_NAME = "keys.kek"
NEXT_KEK_NAME = "keys.kek.next"
LOCK_NAME = "keys.lock"

_ALGORITHM_AES_256_GCM = 1
_VERSION = 1
_NONCE_BYTES = 12
_RING_HEADER = struct.Struct(">4sBBH8s12sI")
_CRC = struct.Struct(">I")
_RING_MAGIC = b"SWMR"
_RING_BYTES_MAX = SECRETS_MAX * SECRET_BYTES_MAX * 2


class _Content(msgspec.Struct, frozen=True):
    """The content of the ring, which is stored encrypted.

    A key or secret is *exposed* if it was in the ring while the KEK was stored beside it, before
    autolock was turned on. Whoever copied the disk then can read it, so it has to be replaced.

    Attributes:
        current_id: the ID of the data key for new files.
        data_keys: the data keys by ID.
        secrets: the other secrets by name.
        exposed_id: data keys up to this ID are exposed.
        exposed_names: the names of the other secrets that are exposed.
    """

    current_id: int
    data_keys: dict[int, bytes]
    secrets: dict[str, bytes]
    exposed_id: int = 0
    exposed_names: tuple[str, ...] = ()

    @override
    def __repr__(self) -> str:
        return f"_Content(current_id={self.current_id}, hidden)"


class KeyRing:
    """The open key ring of one manager.

    Methods that change the ring block for the disk. They can be called in any thread. The ring
    holds a lock on its directory until `close`, unless it was opened by `read`.

    Attributes:
        is_unfinished: whether the last step of a change of the KEK failed, so that `finish_change`
            has to be repeated.
    """

    def __init__(
        self,
        directory: Path,
        files: Files,
        rng_bytes: RandomBytes,
        *,
        kek: Kek,
        content: _Content,
        is_stored: bool,
        lock: Lock | None,
    ) -> None:
        """Keep the content; callers use `create`, `open` or `read`."""
        self._directory = directory
        self._files = files
        self._rng_bytes = rng_bytes
        self._kek = kek
        self._content = content
        self._is_stored = is_stored
        self._lock = lock
        # The log changes data keys in its own thread, while the manager may change the KEK.
        self._mutex = threading.RLock()
        # Whether writing the ring failed: either the old or the new KEK may seal the file.
        self._is_unsure = False
        self.is_unfinished = False

    @classmethod
    def create(
        cls,
        directory: Path,
        rng_bytes: RandomBytes = draw_secret,
        kek: Kek | None = None,
        *,
        files: Files | None = None,
    ) -> KeyRing:
        """Make a key ring with one data key.

        Args:
            directory: where the ring is stored; it is created if it is missing.
            rng_bytes: makes keys and nonces.
            kek: the key that seals the ring, with autolock on; None for a new key that is stored.
            files: the file system; the machine's own if not given.

        Raises:
            ConflictError: the directory has a ring already.
            InUseError: another process has the directory open.
            ResourceExhaustedError: the disk is full.
        """
        files = files or RealFiles()
        lock = _lock(files, directory)
        try:
            _refuse_existing(files, directory)
            is_stored = kek is None
            kek = kek or Kek.generate(rng_bytes)
            content = _Content(current_id=1, data_keys={1: rng_bytes(KEY_BYTES)}, secrets={})
            ring = cls(
                directory,
                files,
                rng_bytes,
                kek=kek,
                content=content,
                is_stored=is_stored,
                lock=lock,
            )
            if is_stored:
                ring._replace(KEK_NAME, kek.encode_file())
            ring._save(kek, content)
        except BaseException:
            lock.close()
            raise
        return ring

    @classmethod
    def open(
        cls,
        directory: Path,
        kek: Kek | None = None,
        *,
        rng_bytes: RandomBytes = draw_secret,
        files: Files | None = None,
    ) -> KeyRing:
        """Open the ring, and finish a change of the KEK that a crash interrupted.

        Args:
            directory: where the ring is stored.
            kek: the operator's unlock key; needed only with autolock on.
            rng_bytes: makes keys and nonces.
            files: the file system; the machine's own if not given.

        Raises:
            NotFoundError: there is no ring.
            LockedError: autolock is on and no unlock key was given.
            InvalidError: another key than the given one seals the ring.
            CorruptError: a file is damaged.
            InUseError: another process has the directory open.
        """
        files = files or RealFiles()
        if not files.exists(directory / RING_NAME):
            raise NotFoundError("key ring", str(directory))
        lock = _lock(files, directory)
        try:
            ring = cls._unseal(directory, kek, rng_bytes, files, lock)
            ring.sync()
            ring.finish_change()
        except BaseException:
            lock.close()
            raise
        return ring

    @classmethod
    def read(
        cls, directory: Path, kek: Kek | None = None, *, files: Files | None = None
    ) -> KeyRing:
        """Open the ring for reading only, without a lock; its manager may be running.

        Raises:
            NotFoundError, LockedError, InvalidError, CorruptError: as for `open`.
        """
        files = files or RealFiles()
        if not files.exists(directory / RING_NAME):
            raise NotFoundError("key ring", str(directory))
        return cls._unseal(directory, kek, draw_secret, files, None)

    @classmethod
    def _unseal(
        cls,
        directory: Path,
        kek: Kek | None,
        rng_bytes: RandomBytes,
        files: Files,
        lock: Lock | None,
    ) -> KeyRing:
        path = directory / RING_NAME
        header, sealed = _read_ring(files, path)
        kek_id = _ring_kek_id(header)
        if kek is not None and not hmac.compare_digest(kek.identifier, kek_id):
            raise InvalidError("swarm could not be unlocked: invalid key provided")
        try:
            stored = _stored_kek(files, directory, kek_id)
        except CorruptError:
            # With the right key from the caller the damaged file is not needed, and is removed.
            if kek is None:
                raise
            stored = None
        used = kek or stored
        if used is None:
            raise LockedError
        nonce = header[-_NONCE_BYTES - 8 : -8]
        try:
            plain = used.cipher().decrypt(nonce, sealed, header)
        except InvalidTag:
            raise CorruptError(
                str(path), len(header), "the key ring failed authentication"
            ) from None
        content = msgspec.msgpack.decode(plain, type=_Content)
        assert content.current_id in content.data_keys
        return cls(
            directory,
            files,
            rng_bytes,
            kek=used,
            content=content,
            is_stored=stored is not None,
            lock=lock,
        )

    @property
    def kek(self) -> Kek:
        """The key-encryption key that seals the ring at present."""
        return self._kek

    @property
    def is_autolocked(self) -> bool:
        """Whether autolock is on: the ring can be opened only with the unlock key."""
        return not self._is_stored

    @property
    def current_id(self) -> int:
        """The ID of the data key for new files; later data keys have higher IDs."""
        return self._content.current_id

    @property
    def ids(self) -> tuple[int, ...]:
        """The IDs of all data keys, ascending."""
        return tuple(sorted(self._content.data_keys))

    @property
    def is_data_key_exposed(self) -> bool:
        """Whether the current data key has to be replaced: it is exposed, see `rotate_kek`."""
        return self.is_autolocked and self.current_id <= self._content.exposed_id

    def is_exposed(self, name: str) -> bool:
        """Tell whether a secret has to be replaced because it is exposed; see `rotate_kek`."""
        return self.is_autolocked and name in self._content.exposed_names

    def data_key(self, key_id: int) -> bytes | None:
        """Return a data key; None if the ring does not have it."""
        return self._content.data_keys.get(key_id)

    def add_data_key(self) -> int:
        """Make a new data key for new files, durably; the older ones stay for reading.

        Returns:
            The ID of the new data key.
        """
        with self._mutex:
            key_id = self.current_id + 1
            keys = {**self._content.data_keys, key_id: self._rng_bytes(KEY_BYTES)}
            self._change(msgspec.structs.replace(self._content, current_id=key_id, data_keys=keys))
            return key_id

    def retain_data_keys(self, key_ids: Collection[int]) -> None:
        """Remove all data keys but these and the current one; no file may need the removed ones."""
        with self._mutex:
            keys = {
                key_id: key
                for key_id, key in self._content.data_keys.items()
                if key_id in key_ids or key_id == self.current_id
            }
            if len(keys) != len(self._content.data_keys):
                self._change(msgspec.structs.replace(self._content, data_keys=keys))

    def seal(self, name: str, secret: bytes) -> None:
        """Store a secret of the node in the ring, durably, in place of one with the same name.

        Raises:
            InvalidError: the secret is larger than 64 KiB, or the ring has 64 secrets already.
        """
        if len(secret) > SECRET_BYTES_MAX:
            raise InvalidError(f"secret {name} is larger than {SECRET_BYTES_MAX} bytes")
        with self._mutex:
            content = self._content
            secrets = {**content.secrets, name: bytes(secret)}
            if len(secrets) > SECRETS_MAX:
                raise InvalidError(f"the key ring of this node already holds {SECRETS_MAX} secrets")
            exposed = content.exposed_names
            if all(content.secrets.get(each) != secret for each in exposed):
                exposed = tuple(each for each in exposed if each != name)
            self._change(msgspec.structs.replace(content, secrets=secrets, exposed_names=exposed))

    def unseal(self, name: str) -> bytes:
        """Return a secret that `seal` stored.

        Raises:
            NotFoundError: there is no secret with this name.
        """
        try:
            return self._content.secrets[name]
        except KeyError:
            raise NotFoundError("sealed secret", name) from None

    def forget(self, name: str) -> None:
        """Remove a secret that `seal` stored, durably, if there is one with this name."""
        with self._mutex:
            secrets = {key: value for key, value in self._content.secrets.items() if key != name}
            if len(secrets) != len(self._content.secrets):
                self._change(msgspec.structs.replace(self._content, secrets=secrets))

    def rotate_kek(self, new: Kek | None) -> None:
        """Seal the ring by another key-encryption key.

        The caller must have stored `new` elsewhere, durably, and must keep the old key until this
        method has returned: after a crash in between, one of the two opens the ring.

        Whoever copied the old ring together with its stored key can still read all that the ring
        had then. Therefore turning autolock on marks every key and secret in the ring as exposed,
        in the same step. The manager replaces them afterwards: the data key by
        `RaftNode.rotate_data_key` if `is_data_key_exposed`, other secrets if `is_exposed`.

        Args:
            new: the new key, which turns autolock on; None for a new key that is stored beside the
                ring, which turns autolock off.

        Raises:
            ResourceExhaustedError: the disk is full. The old key still seals the ring, or, if only
                the last step failed, the new one; `kek` is the one that does.
        """
        with self._mutex:
            if self._is_unsure:
                self._save(self._kek, self._content)
            # If the last step of an earlier change failed, the key is stored in `keys.kek.next`
            # only.
            self.finish_change()
            key = new or Kek.generate(self._rng_bytes)
            if new is None:
                self._replace(NEXT_KEK_NAME, key.encode_file())
            content = self._content
            if self._is_stored and new is not None:
                content = msgspec.structs.replace(
                    content,
                    exposed_id=content.current_id,
                    exposed_names=tuple(sorted(content.secrets)),
                )
            self._save(key, content)
            self._is_stored = new is None
            self.finish_change()

    def close(self) -> None:
        """Release the lock on the directory."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    @override
    def __repr__(self) -> str:
        return f"KeyRing({str(self._directory)!r}, ids={self.ids}, keys hidden)"

    def sync(self) -> None:
        """Make the ring that was read durable, before files are encrypted with its keys.

        The former process may have ended between the ring's rename and the directory's sync.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        try:
            self._files.sync_directory(self._directory)
        except OSError as error:
            raise disk_error(self._directory, error) from error

    def finish_change(self) -> None:
        """Replace or remove the stored KEK so that it fits the ring: the last step of a change.

        `open` and `rotate_kek` call this at their end.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        stored, following = self._directory / KEK_NAME, self._directory / NEXT_KEK_NAME
        self.is_unfinished = True
        try:
            if not self._is_stored:
                stale = [path for path in (stored, following) if self._files.exists(path)]
                for path in stale:
                    self._files.remove(path)
                if stale:
                    self._files.sync_directory(self._directory)
            elif self._files.exists(following):
                if _content(self._files, following) == self._kek.encode_file():
                    self._files.rename(following, stored)
                else:
                    self._files.remove(following)
                self._files.sync_directory(self._directory)
        except OSError as error:
            raise disk_error(self._directory, error) from error
        self.is_unfinished = False

    def _change(self, content: _Content) -> None:
        self._save(self._kek, content)

    def _save(self, kek: Kek, content: _Content) -> None:
        """Write the ring; the object changes only if that has succeeded."""
        assert self._lock is not None, "a ring that was opened for reading is not changed"
        nonce = self._rng_bytes(_NONCE_BYTES)
        plain = msgspec.msgpack.encode(content)
        sealed_bytes = len(plain) + 16
        header = _RING_HEADER.pack(
            _RING_MAGIC, _ALGORITHM_AES_256_GCM, _VERSION, 0, kek.identifier, nonce, sealed_bytes
        )
        header += _CRC.pack(zlib.crc32(header))
        self._is_unsure = True
        self._replace(RING_NAME, header + kek.cipher().encrypt(nonce, plain, header))
        self._is_unsure = False
        self._kek = kek
        self._content = content

    def _replace(self, name: str, data: bytes) -> None:
        try:
            replace_file(self._directory / name, data, files=self._files)
        except OSError as error:
            raise disk_error(self._directory, error) from error


def _lock(files: Files, directory: Path) -> Lock:
    try:
        files.make_directory(directory)
        return files.lock(directory / LOCK_NAME)
    except OSError as error:
        raise disk_error(directory, error) from error


def _refuse_existing(files: Files, directory: Path) -> None:
    if files.exists(directory / RING_NAME):
        raise ConflictError(f"{directory} already contains a key ring")


def _read_ring(files: Files, path: Path) -> tuple[bytes, bytes]:
    """Return the header and the encrypted part of a ring's file, after checking the header."""
    with files.read(path) as stream:
        data = stream.read(_RING_BYTES_MAX)
    size = _RING_HEADER.size + _CRC.size
    header = data[:size]
    if len(header) < size or header[-4:] != _CRC.pack(zlib.crc32(header[:-4])):
        raise CorruptError(str(path), 0, "the key ring's header checksum does not match")
    magic, algorithm, version, _, _, _, sealed_bytes = _RING_HEADER.unpack(header[:-4])
    if (magic, algorithm, version) != (_RING_MAGIC, _ALGORITHM_AES_256_GCM, _VERSION):
        raise CorruptError(str(path), 0, "the key ring file has an unknown format")
    if len(data) != size + sealed_bytes:
        raise CorruptError(str(path), size, "the key ring's length does not match its header")
    return header, data[size:]


def _ring_kek_id(header: bytes) -> bytes:
    identifier = _RING_HEADER.unpack(header[:-4])[4]
    assert isinstance(identifier, bytes)
    return identifier


def _content(files: Files, path: Path) -> bytes:
    with files.read(path) as stream:
        return stream.read(KEK_FILE_BYTES + 1)


def _stored_kek(files: Files, directory: Path, kek_id: bytes) -> Kek | None:
    """Return the stored KEK that seals the ring; None if it is not stored.

    Raises:
        CorruptError: no stored key fits, but one is damaged and may have been the right one.
    """
    damage: CorruptError | None = None
    for name in (KEK_NAME, NEXT_KEK_NAME):
        path = directory / name
        if not files.exists(path):
            continue
        try:
            kek = Kek.decode_file(path, _content(files, path))
        except CorruptError as error:
            damage = error
            continue
        if hmac.compare_digest(kek.identifier, kek_id):
            return kek
    if damage is not None:
        raise damage
    return None


def is_locked(directory: Path, files: Files | None = None) -> bool:
    """Tell whether the ring in a directory can be opened only with an unlock key.

    Raises:
        NotFoundError: there is no ring.
        CorruptError: a file is damaged.
    """
    files = files or RealFiles()
    path = directory / RING_NAME
    if not files.exists(path):
        raise NotFoundError("key ring", str(directory))
    header, _ = _read_ring(files, path)
    return _stored_kek(files, directory, _ring_kek_id(header)) is None
