"""This node's certificate, its private key and the root certificates it trusts.

`NodeCredentials` keeps the three on disk and in memory, and calls its subscribers when they change.
It uses `pki.pair_files`, which replaces the files together, and `pki.sealing`, which encrypts the
key. Invariant: the key belongs to the certificate, and the certificate leads to one of the roots,
on disk as well as in memory; a change that would break this is refused before anything is written.
The certificate's dates are not checked, because a node whose certificate has expired must still be
able to start and to explain that.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import override

import msgspec
import structlog

from disk.files import Files, RealFiles
from pki.chain import check_chain, check_key, load_certificates, load_signing_key
from pki.identity import CertificateIdentity, Credentials, read_identity
from pki.kek import Kek
from pki.pair_files import (
    CERTIFICATE_NAME,
    KEY_NAME,
    PairFiles,
    read_files,
    remove_files,
    settle,
    write_next,
)
from pki.sealing import is_sealed, seal_key, unseal_key
from proto.errors import (
    CorruptError,
    InvalidError,
    SwarmError,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_NODE = "the node's certificate"


class NodeCredentials:
    """The credentials of this node.

    Methods that change them block for the disk. They can be called in any thread.
    """

    def __init__(
        self, directory: Path, files: Files, credentials: Credentials, kek: Kek | None
    ) -> None:
        """Keep the credentials; callers use `save_new` or `open`."""
        self._directory = directory
        self._files = files
        self._credentials = credentials
        self._identity = read_identity(credentials.certificate_pem)
        self._valid_from = _begin_of(credentials.certificate_pem)
        self._kek = kek
        # Renewal, a change of roots and one of the unlock key come from different tasks.
        self._mutex = threading.Lock()
        self._subscribers: list[tuple[Callable[[], None], asyncio.AbstractEventLoop | None]] = []

    @classmethod
    def save_new(
        cls,
        directory: Path,
        *,
        certificate_pem: bytes,
        key_pem: bytes,
        roots_pem: bytes,
        kek: Kek | None,
        files: Files | None = None,
    ) -> NodeCredentials:
        """Store a node's first certificate; credentials that are there already are replaced.

        Args:
            directory: where the files are stored; it is created if it is missing.
            certificate_pem: the node's certificate, followed by intermediate ones.
            key_pem: the certificate's private key, unencrypted.
            roots_pem: the root certificates to trust.
            kek: the unlock key that seals the private key on disk; None to store it in the clear.
            files: the file system; the machine's own if not given.

        Raises:
            InvalidError: certificate, key and roots do not fit each other.
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        credentials = Credentials(
            certificate_pem=certificate_pem, key_pem=key_pem, roots_pem=roots_pem
        )
        check_fit(credentials)
        made = cls(directory, files or RealFiles(), credentials, kek)
        with made._mutex:
            made._save(credentials, kek)
        return made

    @classmethod
    def open(
        cls,
        directory: Path,
        kek: Kek | None,
        *,
        other_kek: Kek | None = None,
        files: Files | None = None,
    ) -> NodeCredentials:
        """Open the stored credentials, and finish a change that a crash interrupted.

        Args:
            directory: where the files are stored.
            kek: the unlock key; needed only if the private key is sealed.
            other_kek: a second unlock key to try; after a crash during a change of the unlock key
                either the old or the new one may seal the private key.
            files: the file system; the machine's own if not given.

        Raises:
            NotFoundError: no certificate is stored.
            LockedError: the private key is sealed and no unlock key was given.
            InvalidError: the given unlock keys did not seal the private key.
            CorruptError: a file is missing, damaged, or does not fit the others.
        """
        files = files or RealFiles()
        stored = read_files(files, directory)
        key_pem, used = stored.key, None
        if is_sealed(stored.key):
            keks = [one for one in (kek, other_kek) if one is not None]
            key_pem, used = unseal_key(stored.key, keks, str(directory / KEY_NAME))
        credentials = Credentials(
            certificate_pem=stored.certificate, key_pem=key_pem, roots_pem=stored.roots
        )
        name = KEY_NAME
        try:
            load_signing_key(key_pem, "the file")
            name = CERTIFICATE_NAME
            check_fit(credentials)
        except InvalidError as error:
            raise CorruptError(str(directory / name), 0, error.message) from error
        return cls(directory, files, credentials, used)

    def source(self) -> Credentials:
        """Return the present credentials, at once and from any thread: a `CredentialsSource`."""
        return self._credentials

    @property
    def identity(self) -> CertificateIdentity:
        """This node's ID, role and cluster according to its certificate."""
        return self._identity

    @property
    def valid_from(self) -> float:
        """When the certificate begins, in seconds since the epoch."""
        return self._valid_from

    def is_valid_at(self, now: float) -> bool:
        """Tell whether the certificate is valid at a moment, in seconds since the epoch."""
        return self._valid_from <= now < self._identity.valid_until

    @property
    def is_sealed(self) -> bool:
        """Whether the private key on disk can be read only with an unlock key."""
        return self._kek is not None

    def is_sealed_by(self, kek: Kek) -> bool:
        """Tell whether this unlock key seals the private key on disk."""
        return self._kek is not None and self._kek == kek

    def replace(self, *, certificate_pem: bytes, key_pem: bytes, roots_pem: bytes) -> None:
        """Store and use a renewed certificate with its key and roots, then call the subscribers.

        Raises:
            InvalidError: certificate, key and roots do not fit each other, or the certificate is
                that of another node.
            ResourceExhaustedError, UnavailableError: the disk failed; the old credentials stay.
        """
        self._change(
            lambda _: Credentials(
                certificate_pem=certificate_pem, key_pem=key_pem, roots_pem=roots_pem
            )
        )

    def set_roots(self, roots_pem: bytes) -> None:
        """Trust these root certificates from now on; do nothing if they are trusted already.

        Raises:
            InvalidError: the roots cannot be read, or this node's own certificate does not lead to
                one of them, so that the other nodes would refuse it.
            ResourceExhaustedError, UnavailableError: the disk failed; the old roots stay.
        """
        if roots_pem != self._credentials.roots_pem:
            self._change(lambda now: msgspec.structs.replace(now, roots_pem=roots_pem))

    def seal(self, kek: Kek | None) -> None:
        """Seal the private key on disk by another unlock key, or store it in the clear (None).

        After a crash the private key is sealed by either the old or the new unlock key, and `open`
        accepts both.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed, and the key may still be
                stored as before; the call is to be repeated.
        """
        with self._mutex:
            settled = self._save(self._credentials, kek)
        if settled is not None:
            raise settled

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Call a function after each change of the certificate or the roots.

        If `subscribe` is called in an event loop, so is the function; otherwise it is called in the
        thread that makes the change.
        """
        self._subscribers.append((changed, _running_loop()))

    @staticmethod
    def remove(directory: Path, *, files: Files | None = None) -> None:
        """Remove the files that `save_new` wrote, if there are any.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        remove_files(files or RealFiles(), directory)

    def _change(self, changed: Callable[[Credentials], Credentials]) -> None:
        with self._mutex:
            credentials = changed(self._credentials)
            check_fit(credentials)
            identity = read_identity(credentials.certificate_pem)
            if (identity.node_id, identity.cluster_id) != (
                self._identity.node_id,
                self._identity.cluster_id,
            ):
                raise InvalidError(
                    f"the certificate belongs to node {identity.node_id} of cluster "
                    f"{identity.cluster_id}, but this is node {self._identity.node_id} of cluster "
                    f"{self._identity.cluster_id}"
                )
            self._save(credentials, self._kek)
            self._credentials, self._identity = credentials, identity
            self._valid_from = _begin_of(credentials.certificate_pem)
        self._tell()

    def _save(self, credentials: Credentials, kek: Kek | None) -> SwarmError | None:
        """Store the credentials durably, with the private key sealed by `kek` if there is one.

        Returns:
            The error that kept `settle` from replacing the single files, if there was one. The
            change is durable nevertheless, and the next `open` or `_save` replaces the files.
        """
        key = credentials.key_pem if kek is None else seal_key(credentials.key_pem, kek)
        content = PairFiles(
            certificate=credentials.certificate_pem, key=key, roots=credentials.roots_pem
        )
        write_next(self._files, self._directory, content)
        self._kek = kek
        return settle(self._files, self._directory, content)

    def _tell(self) -> None:
        current = _running_loop()
        for changed, loop in self._subscribers:
            if loop is None or loop is current:
                changed()
            elif not loop.is_closed():
                loop.call_soon_threadsafe(changed)

    @override
    def __repr__(self) -> str:
        """Name the node, show no key."""
        return f"NodeCredentials({self._identity.node_id!r}, hidden)"


def _begin_of(certificate_pem: bytes) -> float:
    leaf = load_certificates(certificate_pem, _NODE)[0]
    return leaf.not_valid_before_utc.timestamp()


def check_fit(credentials: Credentials) -> None:
    """Refuse credentials whose key or roots do not fit the certificate.

    Raises:
        InvalidError: the message says what does not fit.
    """
    leaf = load_certificates(credentials.certificate_pem, _NODE)[0]
    check_key(leaf, credentials.key_pem, _NODE)
    check_chain(credentials.certificate_pem, credentials.roots_pem, _NODE)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
