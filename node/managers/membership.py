"""A manager's keys, log and store, opened and closed together.

`ManagerMembership.create` creates a cluster, and `ManagerMembership.open` opens one after a
restart. `close` closes all parts in the opposite order. Containers go on without them.

The cluster's row has the unlock key, and each manager encrypts its key ring with it. If a crash
comes between the change of the row and that of the ring, the next start makes up for it. Until then
the old unlock key opens the ring.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import threading
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import override

import msgspec
import structlog

from disk.files import Files, RealFiles
from engine.interfaces.backend import RestoreRequest
from manager.authority.issue import issue_certificate, tls_info_of
from manager.authority.root import create_root
from manager.store import Store, Transaction
from node.managers.restoring import refuse_living, restore
from node.managers.upgradecopy import UpgradeCopies
from node.stored.tlskey import TLS_KEY, open_credentials, replace_exposed, tls_key
from nodeport.admission import Admission
from pki.credentials import NodeCredentials
from pki.identity import MANAGER_ROLE, read_identity
from pki.kek import KEY_BYTES
from pki.tokens import new_join_token
from proto.access.csr import new_key_and_csr
from proto.clock import Clock
from proto.errors import SwarmError
from proto.ids import ClusterID, NodeID, new_id
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    NANOSECONDS,
    Cluster,
    ClusterSpec,
    JoinTokens,
    ManagerStatus,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    Reachability,
    root_certificates_pem,
)
from proto.parsing.address import node_port_address, split_port
from proto.world import SecureRandom, draw_secret, get_world
from raft.core import Member
from raft.keys import Kek, KeyRing
from raft.node import RaftNode, Settings

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


_CONVERSION_SECONDS_MAX = 10.0


class NewCluster(msgspec.Struct, frozen=True, kw_only=True):
    """The first objects of a new cluster; with `restored`, only its node is new."""

    spec: ClusterSpec
    availability: NodeAvailability
    description: NodeDescription
    advertise_addr: str
    default_address_pool: tuple[str, ...]
    subnet_size: int
    data_path_port: int
    restored: RestoreRequest | None = None


class Founding(msgspec.Struct, frozen=True):
    """The identity and certificate of a cluster's first node; the private key is in clear PEM."""

    cluster_id: ClusterID
    node_id: NodeID
    certificate_pem: bytes
    key_pem: bytes
    roots_pem: bytes

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"Founding(node_id={self.node_id!r})"


class ManagerMembership:
    """A manager's membership of the cluster: its open log and store, and their keys.

    Attributes:
        store: the replicated state.
        raft: the log below it.
        copies: those of the log from before an upgrade.
    """

    def __init__(self, copies: UpgradeCopies, keys: KeyRing, raft: RaftNode, store: Store) -> None:
        """Use `create`, `open` or `join`."""
        self.copies = copies
        self._keys = keys
        self.raft = raft
        self._sealing = asyncio.Lock()
        self._replacing = threading.Lock()
        self.store = store

    @classmethod
    async def create(
        cls,
        directory: Path,
        new: NewCluster,
        *,
        clock: Clock,
        rng: random.Random,
        settings: Settings = Settings(),  # noqa: B008 -- frozen
        files: Files | None = None,
    ) -> tuple[ManagerMembership, Founding]:
        """Create a cluster in an empty directory; its first node has a certificate already."""
        if new.restored is None:
            kek = Kek.generate(draw_secret) if new.spec.auto_lock_managers else None
        else:
            await refuse_living(new.restored)
            unlock_key = new.restored.view.require_cluster().unlock_key
            kek = Kek.parse(unlock_key) if unlock_key else None
        keys = await asyncio.to_thread(KeyRing.create, directory, draw_secret, kek, files=files)
        cluster_id, node_id = ClusterID(new_id(rng)), NodeID(new_id(rng))
        membership = await cls._take_up(
            UpgradeCopies(directory, files or RealFiles()),
            keys,
            RaftNode.create(
                directory,
                keys,
                node_id=node_id,
                address=node_port_address(new.advertise_addr),
                clock=clock,
                rng=rng,
                settings=settings,
                files=files,
            ),
            clock,
        )
        store, node = membership.store, _first_node(node_id, new)
        try:
            await asyncio.to_thread(keys.seal, TLS_KEY, draw_secret(KEY_BYTES))
            if new.restored is None:
                cluster = _first_cluster(
                    cluster_id, new, kek, now=clock.wall(), rng=get_world().secure_rng
                )
                founding = await store.update(lambda tx: _found(tx, cluster, node))
            else:
                own = await restore(store, new.restored, node, clock=clock, rng=rng)
                founding = Founding(
                    membership.cluster().id,
                    node_id,
                    own.certificate_pem,
                    own.key_pem,
                    own.roots_pem,
                )
        except BaseException:
            await membership.close()
            raise
        return membership, founding

    @classmethod
    async def join(
        cls,
        directory: Path,
        admission: Admission,
        *,
        node_id: NodeID,
        address: str,
        clock: Clock,
        rng: random.Random,
        settings: Settings = Settings(),  # noqa: B008 -- frozen
        files: Files | None = None,
    ) -> ManagerMembership:
        """Create an empty log, in an empty directory, for a learner that the leader has admitted.

        Args:
            directory: the log's.
            admission: the leader's answer.
            node_id: this node's.
            address: of its node port.
            clock: for ticks and times.
            rng: for timeouts.
            settings: the settings of the log.
            files: the disk.
        """
        kek = Kek.parse(admission.unlock_key) if admission.unlock_key else None
        keys = await asyncio.to_thread(KeyRing.create, directory, draw_secret, kek, files=files)
        membership = await cls._take_up(
            UpgradeCopies(directory, files or RealFiles()),
            keys,
            RaftNode.join(
                directory,
                keys,
                member_id=admission.member_id,
                node_id=node_id,
                address=address,
                peers=admission.members,
                clock=clock,
                rng=rng,
                settings=settings,
                files=files,
            ),
            clock,
        )
        try:
            await asyncio.to_thread(keys.seal, TLS_KEY, draw_secret(KEY_BYTES))
        except BaseException:
            await membership.close()
            raise
        return membership

    @classmethod
    async def open(
        cls,
        directory: Path,
        kek: Kek | None,
        *,
        clock: Clock,
        rng: random.Random,
        node_id: NodeID = NodeID(""),  # noqa: B008 -- a string
        address: str = "",
        peers: Sequence[Member] = (),
        settings: Settings = Settings(),  # noqa: B008 -- frozen
        files: Files | None = None,
    ) -> ManagerMembership:
        """Open what `create` or `join` made; `files` is the disk, the machine's own if not given.

        `node_id`, `address` and `peers` are as for `join`, in case the log is still empty.

        Raises:
            LockedError: autolock is on and no key was given.
            InvalidError: the unlock key is wrong.
            CorruptError: the log or a snapshot is damaged.
        """
        keys = await asyncio.to_thread(
            KeyRing.open, directory, kek, rng_bytes=draw_secret, files=files
        )
        membership = await cls._take_up(
            UpgradeCopies(directory, files or RealFiles()),
            keys,
            RaftNode.open(
                directory,
                keys,
                node_id=node_id,
                address=address,
                peers=peers,
                clock=clock,
                rng=rng,
                settings=settings,
                files=files,
            ),
            clock,
        )
        if membership.store.term:
            try:
                await membership.seal_keys()
            except SwarmError as error:
                # This does not prevent opening: the manager repeats it until it succeeds.
                log.warning("keys_not_sealed", reason=error.message)
            except BaseException:
                await membership.close()
                raise
        return membership

    @classmethod
    async def _take_up(
        cls,
        copies: UpgradeCopies,
        keys: KeyRing,
        opening: Coroutine[None, None, RaftNode],
        clock: Clock,
    ) -> ManagerMembership:
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(keys.close)
            raft = await opening
            undo.push_async_callback(raft.close)  # Its lock would fail every further attempt.
            store = Store.load(raft, clock)
            view = store.view()
            if view.cluster is not None and view.feature_level < FEATURE_LEVEL:
                # Entries that are not known to be committed may have the conversion already.
                is_whole = store.applied_index == raft.last_index
                await asyncio.to_thread(copies.save, view.feature_level, may_replace=is_whole)
            raft.attach(store)
            await store.wait_for_conversion(_CONVERSION_SECONDS_MAX)
            # The restored objects stay in memory; visiting them at every full collection would
            # stall the loop.
            gc.freeze()
            undo.pop_all()
        return cls(copies, keys, raft, store)

    def open_credentials(self, directory: Path, files: Files | None) -> NodeCredentials:
        """Open this node's certificate. Blocks; raises as `tlskey.open_credentials`."""
        return open_credentials(self._keys, directory, files)

    @property
    def tls_key(self) -> Kek:
        """The key that encrypts the private key of a new certificate."""
        return tls_key(self._keys)

    async def replace_exposed_tls_key(
        self, credentials: NodeCredentials, rng: SecureRandom
    ) -> bool:
        """Replace secrets that were exposed; tell if the certificate must be renewed, too."""
        new = rng.randbytes(KEY_BYTES)

        def replace() -> bool:
            # A lock of threads, because a thread goes on if its caller is cancelled. Two threads at
            # once could leave a certificate that no key of the ring opens.
            with self._replacing:
                return replace_exposed(self._keys, credentials, new)

        return await asyncio.to_thread(replace)

    def cluster(self) -> Cluster:
        """Return the cluster's row."""
        return self.store.view().require_cluster()

    def unlock_key(self) -> Kek | None:
        """Return the unlock key that opens the ring; None if it is stored beside the ring."""
        return self._keys.kek if self._keys.is_autolocked else None

    async def seal_keys(self) -> None:
        """Encrypt the key ring with the cluster's unlock key, and replace exposed secrets.

        Each step starts from the files on the disk, so the next call completes whatever failed or
        was interrupted.

        Raises:
            UnavailableError: the cluster's unlock key is not known; the ring has not changed.
            ResourceExhaustedError: the disk is full; repeat.
        """
        async with self._sealing:
            wanted = self.cluster().unlock_key
            if wanted != (self._keys.kek.format() if self._keys.is_autolocked else ""):
                # A manager that is catching up sees old keys or none, which must not be used.
                await self.store.read_barrier()
                wanted = self.cluster().unlock_key
            was_locked = self._keys.is_autolocked
            current = self._keys.kek.format() if was_locked else ""
            if wanted != current or self._keys.is_unfinished or self._keys.is_data_key_exposed:
                await asyncio.to_thread(self.copies.remove)  # They have the old keys.
            if wanted != current:
                kek = Kek.parse(wanted) if wanted else None
                await asyncio.to_thread(self._keys.rotate_kek, kek)
                log.info("keys_sealed", autolock=bool(wanted))
            elif self._keys.is_unfinished:
                await asyncio.to_thread(self._keys.finish_change)
            if self._keys.is_data_key_exposed:
                # The log up to here could be read with a key that was stored on this disk.
                await self.raft.rotate_data_key()
            if self.raft.is_rotating:
                await self.store.save_snapshot()

    async def close(self) -> None:
        """Close store, log and keys; acknowledged entries are already durable.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed; all is closed nevertheless.
        """
        try:
            await self.store.close()
            await self.raft.close()
        finally:
            self._keys.close()


def _first_cluster(
    cluster_id: ClusterID, new: NewCluster, kek: Kek | None, *, now: float, rng: SecureRandom
) -> Cluster:
    root = create_root(now=now)
    return Cluster(
        id=cluster_id,
        spec=new.spec,
        root_ca_certificate_pem=root.certificate_pem,
        root_ca_key_pem=root.key_pem,
        join_tokens=JoinTokens(
            worker=new_join_token(root.certificate_pem, rng),
            manager=new_join_token(root.certificate_pem, rng),
        ),
        unlock_key=kek.format() if kek is not None else "",
        default_address_pool=new.default_address_pool,
        subnet_size=new.subnet_size,
        data_path_port=new.data_path_port,
        feature_level=FEATURE_LEVEL,
        rotates_logs=True,
        # The new root counts as the forced rotation, so that only a higher number causes another
        # one.
        last_forced_rotation=new.spec.ca_force_rotate,
    )


def _found(tx: Transaction, cluster: Cluster, node: Node) -> Founding:
    """Store a new cluster and its first node, and issue the certificate of this node."""
    key_pem, csr_pem = new_key_and_csr()
    certificate_pem = issue_certificate(
        cluster.root_ca_certificate_pem,
        cluster.root_ca_key_pem,
        csr_pem,
        node_id=node.id,
        role=MANAGER_ROLE,
        cluster_id=cluster.id,
        expiry_seconds=cluster.spec.node_cert_expiry_ns / NANOSECONDS,
        now=tx.now,
    )
    roots_pem = root_certificates_pem(cluster).encode()
    tx.create(cluster)
    tx.create(
        msgspec.structs.replace(
            node,
            tls_info=tls_info_of(certificate_pem, roots_pem),
            certificate_until=read_identity(certificate_pem).valid_until,
        )
    )
    return Founding(cluster.id, node.id, certificate_pem, key_pem, roots_pem)


def _first_node(node_id: NodeID, new: NewCluster) -> Node:
    host = split_port(new.advertise_addr, "address")[0]
    return Node(
        id=node_id,
        spec=NodeSpec(role=NodeRole.MANAGER, availability=new.availability),
        description=new.description,
        status=NodeStatus(state=NodeState.UNKNOWN, addr=host),
        manager_status=ManagerStatus(
            is_leader=True, reachability=Reachability.REACHABLE, addr=new.advertise_addr
        ),
        role=NodeRole.MANAGER,
    )
