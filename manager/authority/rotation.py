"""The shell of `rootchange`: the leader's part in a rotation of the root certificate.

`RootRotator` chooses the nodes that are to renew, and ends the rotation. Each leadership runs it
anew; it keeps nothing that the next leader would need. `prepare_rotation` comes before a rotation:
if an external authority has the present root's key, it has the new root signed there.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import structlog
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from manager.authority.external import cross_sign_externally
from manager.authority.root import create_root
from manager.authority.rootchange import (
    RETRY_SECONDS,
    Batches,
    NewRoot,
    begin_rotation,
    check_can_sign,
    check_root,
    finish_rotation,
    is_finished,
    is_rotation_wanted,
    pending_nodes,
    progress,
)
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from pki.chain import check_key, load_signing_key
from pki.identity import Credentials
from proto.clock import Clock
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.objects import Cluster, Node
from proto.world import SecureRandom, get_world

__all__ = [
    "NewRoot",
    "RootRotator",
    "begin_rotation",
    "check_can_sign",
    "is_rotation_wanted",
    "prepare_rotation",
    "progress",
]

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class RootRotator:
    """Brings a rotation of the root certificate to its end while this manager leads."""

    def __init__(self, store: Store, clock: Clock, *, rng: SecureRandom | None = None) -> None:
        """Follow the rotation in `store`; `rng` draws join tokens, by default the system's."""
        self._store = store
        self._clock = clock
        self._rng = rng or get_world().secure_rng
        self._batch: frozenset[NodeID] = frozenset()
        self._subscribers: list[Callable[[], None]] = []

    def must_renew(self, node: Node) -> bool:
        """Tell whether the node is to renew its certificate now."""
        return node.id in self._batch

    def renewing(self) -> frozenset[NodeID]:
        """Return the nodes that are to renew their certificates now."""
        return self._batch

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Call `changed` whenever other nodes are to renew."""
        self._subscribers.append(changed)

    async def run(self) -> None:
        """Run until cancelled, or until the store is closed."""
        batches = Batches()

        async def reconcile() -> Result:
            nonlocal batches
            batches = self._tell(batches)
            await self._finish()
            return IDLE if _rotating(self._store.view()) is None else RETRY_SECONDS

        loop = Reconciler(reconcile, Retry("root_rotation_not_finished", RETRY_SECONDS))
        try:
            await loop.run(self._store.watch(Node, Cluster))
        finally:
            self._set_batch(())

    def _tell(self, batches: Batches) -> Batches:
        """Choose the nodes that are to renew; return the batches, new ones without a rotation."""
        view = self._store.view()
        cluster = _rotating(view)
        if cluster is None:
            self._set_batch(())
            return Batches()
        pending = pending_nodes(cluster, view.nodes)
        self._set_batch(batches.choose(pending, self._clock.monotonic()))
        return batches

    async def _finish(self) -> None:
        """Remove the old root if no node needs it any more."""
        view = self._store.view()
        cluster = _rotating(view)
        if cluster is None or not is_finished(cluster, view.nodes):
            return

        def finish(tx: Transaction) -> bool:
            # Since the committed state a node may have joined, or another rotation begun.
            row = tx.require_cluster()
            if not is_finished(row, tx.nodes):
                return False
            tx.update(finish_rotation(row, self._rng))
            return True

        if await self._store.update_without_barrier(finish):
            log.info("root_rotation_finished", nodes=len(view.nodes))

    def _set_batch(self, batch: tuple[NodeID, ...]) -> None:
        if self._batch == frozenset(batch):
            return
        if batch:
            log.info("nodes_asked_to_renew", count=len(batch))
        self._batch = frozenset(batch)
        for changed in self._subscribers:
            changed()


def _rotating(view: View) -> Cluster | None:
    cluster = view.cluster
    return cluster if cluster is not None and cluster.root_rotation is not None else None


async def prepare_rotation(
    cluster: Cluster, now: float, new: NewRoot, credentials: Credentials | None
) -> NewRoot:
    """Have a new root cross-signed by an external authority, if that has the present root's key.

    This takes time, so it comes before the transaction in which `begin_rotation` is called. If the
    cluster has the present root's key itself, there is nothing to do.

    Args:
        cluster: the cluster's row, with its new spec.
        now: seconds since the epoch.
        new: the root to bring in; if it is empty, one is created.
        credentials: this manager's own, by which the authority knows it.

    Returns:
        The root to bring in, with its cross-signed certificate.

    Raises:
        InvalidError: the new root is not allowed, lacks a key that is needed, or has no external
            authority that could sign it.
        UnavailableError: no external authority signed.
    """
    if cluster.root_ca_key_pem or (new.key_pem and not new.certificate_pem):
        return new
    if new.certificate_pem:
        certificate = check_root(new.certificate_pem, now)
        known = [cluster.root_ca_certificate_pem]
        if cluster.root_rotation is not None:
            known.append(cluster.root_rotation.certificate_pem)
        if any(x509.load_pem_x509_certificate(pem.encode()) == certificate for pem in known):
            return new
        if not new.key_pem:
            raise InvalidError(
                "cannot rotate directly from one external CA to another: specify the key of the "
                "new root (--ca-key), at least until the rotation is complete"
            )
        check_key(certificate, new.key_pem.encode(), "the new root certificate")
    else:
        made = create_root(now)
        new = NewRoot(certificate_pem=made.certificate_pem, key_pem=made.key_pem)
        certificate = check_root(new.certificate_pem, now)
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(certificate.subject)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(load_signing_key(new.key_pem.encode(), "the new root CA key"), hashes.SHA256())
    )
    signed = await cross_sign_externally(
        cluster,
        certificate,
        request.public_bytes(serialization.Encoding.PEM),
        credentials=credentials,
        now=now,
    )
    return msgspec.structs.replace(new, cross_signed_pem=signed)
