"""The operations on the cluster: its settings, join tokens, unlock key and root certificate."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec

from manager.authority.external_rules import check_external_cas
from manager.authority.rotation import (
    NewRoot,
    begin_rotation,
    check_can_sign,
    is_rotation_wanted,
    prepare_rotation,
)
from manager.control.specs.unsupported import refuse_unsupported_cluster
from manager.control.specs.validation import check_cluster_spec, check_version
from manager.store import Store, Transaction, View
from pki.identity import CredentialsSource
from pki.tokens import new_join_token
from proto.clock import Clock
from proto.errors import InvalidError
from proto.objects import Cluster, ClusterSpec, JoinTokens
from proto.world import SecureRandom, draw_secret
from raft.keys import Kek


class ClusterControl:
    """Reads and changes the cluster's row."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: SecureRandom,
        *,
        credentials: CredentialsSource | None = None,
        seal: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Change the row in `store`; the other arguments are those of `Control`."""
        self._store = store
        self._clock = clock
        self._rng = rng
        self._credentials = credentials
        self._seal = seal

    def get(self) -> Cluster:
        """Return the cluster's row.

        Raises:
            UnavailableError: this manager has not received the state of a cluster yet.
        """
        return self._store.view().require_cluster()

    def state(self) -> View:
        """Return all objects of the cluster, with keys and secrets, as they are at this moment.

        Raises:
            UnavailableError: this manager has not received them yet.
        """
        view = self._store.view()
        view.require_cluster()
        return view

    async def update(
        self,
        version: int,
        spec: ClusterSpec,
        *,
        rotate_worker_token: bool = False,
        rotate_manager_token: bool = False,
        rotate_unlock_key: bool = False,
        new_root: NewRoot = NewRoot(),  # noqa: B008 -- frozen
    ) -> None:
        """Change the cluster's settings, and draw new join tokens or a new unlock key.

        Turning autolock on draws an unlock key, turning it off deletes the key.

        Args:
            version: the version of the row that the caller has read.
            spec: the new settings. If its `ca_force_rotate` differs from that of the last rotation,
                a rotation of the root certificate begins.
            rotate_worker_token: whether to draw a new join token for workers.
            rotate_manager_token: whether to draw a new join token for managers.
            rotate_unlock_key: whether to draw a new unlock key, if autolock is on.
            new_root: a root certificate to bring in by a rotation.

        Raises:
            InvalidError: a setting breaks a rule, the cluster's name would change, or the new
                certificate cannot be a root.
            NotImplementedYetError: a setting asks for something that this version cannot do.
            SequenceConflictError: a user changed the cluster since `version`.
            UnavailableError: no external authority signed the new root certificate.
        """
        check_cluster_spec(spec)
        refuse_unsupported_cluster(spec)
        check_external_cas(spec)
        new_root = await self._prepared(version, spec, new_root)

        def change(tx: Transaction) -> None:
            cluster = tx.require_cluster()
            check_version("cluster", cluster, version)
            if spec.name != cluster.spec.name:
                raise InvalidError(
                    f"the cluster's name is {cluster.spec.name} and cannot be changed"
                )
            tokens = self._tokens(cluster, worker=rotate_worker_token, manager=rotate_manager_token)
            key = cluster.unlock_key if spec.auto_lock_managers else ""
            if spec.auto_lock_managers and (rotate_unlock_key or not key):
                key = Kek.generate(draw_secret).format()
            if spec.reach and spec.reach != cluster.spec.reach:
                from manager.control.reach import change_reach  # noqa: PLC0415 -- rare

                cluster = change_reach(tx, cluster, spec.reach)
            stored = msgspec.structs.replace(spec, reach=cluster.spec.reach)
            changed = msgspec.structs.replace(
                cluster, spec=stored, join_tokens=tokens, unlock_key=key
            )
            if is_rotation_wanted(changed, new_root):
                changed = begin_rotation(changed, tx.now, new_root)
            elif spec.external_cas != cluster.spec.external_cas:
                check_can_sign(changed)
            tx.update(changed, is_asked_for=True)

        await self._store.update(change)
        if self._seal is not None:
            await self._seal()

    async def _prepared(self, version: int, spec: ClusterSpec, new_root: NewRoot) -> NewRoot:
        """Have a new root signed by the external authority, if that has the present root's key."""
        cluster = (await self._store.newest()).require_cluster()
        check_version("cluster", cluster, version)
        wanted = msgspec.structs.replace(cluster, spec=spec)
        if not is_rotation_wanted(wanted, new_root):
            return new_root
        credentials = None if self._credentials is None else self._credentials()
        return await prepare_rotation(wanted, self._clock.wall(), new_root, credentials)

    def _tokens(self, cluster: Cluster, *, worker: bool, manager: bool) -> JoinTokens:
        """Return the cluster's join tokens, with new ones for the roles that are to be rotated."""
        tokens, certificate = cluster.join_tokens, cluster.root_ca_certificate_pem
        return JoinTokens(
            worker=new_join_token(certificate, self._rng) if worker else tokens.worker,
            manager=new_join_token(certificate, self._rng) if manager else tokens.manager,
        )
