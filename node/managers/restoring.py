"""Makes a cluster of a backup.

The restored cluster has the ID and the root certificate of the lost one, so the certificates of
its nodes stay valid. The node that restores it is a new one: if it took the ID of a lost manager,
that machine could come back and vote with a log of another history.
"""

from __future__ import annotations

import asyncio
import random
import ssl

import msgspec

from engine.interfaces.backend import RestoreRequest
from manager.authority.authority import CertificateAuthority
from manager.control.nodes.control import demote_others, forget_states
from manager.orchestrator.jobs.runs import without_overdue
from manager.store import Store
from manager.store.backup_file import load_state
from node.stored.copies import certificate_at
from pki.contexts import unverified_context
from pki.identity import Credentials, read_identity
from pki.tokens import new_join_token
from proto.access.csr import new_key_and_csr
from proto.clock import Clock
from proto.errors import ConflictError, DeniedError
from proto.objects import (
    ApiToken,
    BackupKeys,
    ClientCertificate,
    IssuerSettings,
    JoinTokens,
    LocalVolume,
    Node,
)
from proto.parsing.address import MANAGER_PORT, join_port
from proto.world import get_world

PROBES_MAX = 256
"""How many nodes are asked at the same time whether they are managers."""


async def refuse_living(request: RestoreRequest) -> None:
    """Refuse to restore a cluster of which a manager answers: both would run all services.

    Workers are asked, too, since they may have been promoted after the backup. Certificates are not
    verified, since the root may have been replaced, and a locked manager cannot show its own. So
    whoever has got the address of a lost node can look like a manager, and may have to be ignored.

    Raises:
        ConflictError: a manager answers.
    """
    view = request.former or request.view
    cluster_id, turns = view.require_cluster().id, asyncio.Semaphore(PROBES_MAX)
    context = unverified_context()

    async def is_living(address: str) -> bool:
        if address in request.ignored:
            return False
        try:
            async with turns:
                shown = await certificate_at(address, context)
            return shown is not None and read_identity(shown).cluster_id == cluster_id
        except ssl.SSLError:
            return False  # Some other program has the port.
        except DeniedError, TimeoutError:
            return True  # This is how a locked manager looks, or one that hangs.

    names = {_api_address(node): node.name for node in view.nodes if _api_address(node)}
    answers = await asyncio.gather(*map(is_living, names))
    living = sorted(
        f"{name} at {address}"
        for (address, name), is_there in zip(names.items(), answers, strict=True)
        if is_there
    )
    if living:
        raise ConflictError(
            f"a manager of this cluster is still responding ({', '.join(living)}), and its state "
            "is newer than the backup: recover from it with swarm init --force-new-cluster, after "
            "swarm unlock if it is locked; or stop swarmd on it and restore again. If you are "
            "sure that another program now uses that address, add --ignore IP:PORT"
            + ("; to test the backup beside that cluster, add --trial" if request.former else "")
        )


def _api_address(node: Node) -> str:
    if node.manager_status is not None and node.manager_status.addr:
        return node.manager_status.addr
    return node.status.addr and join_port(node.status.addr, MANAGER_PORT)


async def restore(
    store: Store, request: RestoreRequest, manager: Node, *, clock: Clock, rng: random.Random
) -> Credentials:
    """Fill an empty store from a backup, with a new node as the only manager.

    Join tokens are replaced, and clients and API tokens are revoked, since any of them may have
    been withdrawn after the backup was taken. Runs of jobs that were due since then are left out,
    as they may have run.

    Returns:
        The certificate of the new manager.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed, or an authority outside the
            cluster did not sign.
    """
    from manager.control.storage.bucket import mark_restored  # noqa: PLC0415 -- late

    view = request.view
    lost = view.require_cluster()
    cluster = msgspec.structs.replace(
        lost,
        join_tokens=JoinTokens(
            worker=new_join_token(lost.root_ca_certificate_pem, get_world().secure_rng),
            manager=new_join_token(lost.root_ca_certificate_pem, get_world().secure_rng),
        ),
    )
    spec = msgspec.structs.replace(manager.spec, labels=request.labels)
    await load_state(store, cluster, msgspec.structs.replace(manager, spec=spec), view)
    await store.update(mark_restored)
    if any(row.dns.names for row in view.table(IssuerSettings)):
        from manager.dnsnames.state import set_held  # noqa: PLC0415 -- only with such names

        await store.update(lambda tx: set_held(tx, is_held=True))
    if lost.reboot is not None:
        from manager.reboots.state import drop_run  # noqa: PLC0415 -- only after a reboot

        await store.update(drop_run)
    if len(view.table(BackupKeys)):
        from manager.backups import settings  # noqa: PLC0415 -- only with a target

        await store.update(lambda tx: settings.mark_restored(tx, is_trial=request.is_trial))
    if volumes := [row.id for row in view.table(LocalVolume) if row.node_id in view.nodes]:
        from manager.store.volumes.unconfirmed import mark_unconfirmed  # noqa: PLC0415 -- only with volumes

        await store.batch(volumes, mark_unconfirmed)
    await store.batch(view.clients, lambda tx, client: tx.delete(ClientCertificate, client.id))
    await store.batch(view.tokens, lambda tx, token: tx.delete(ApiToken, token.id))
    services = store.view().services
    await store.batch(services, lambda tx, one: tx.update(without_overdue(one, tx.now)))
    await store.update(lambda tx: demote_others(tx, manager.id))
    await store.update(forget_states)
    key_pem, csr_pem = new_key_and_csr()
    shown = request.credentials
    authority = CertificateAuthority(
        store, clock, rng, credentials=None if shown is None else lambda: shown
    )
    certificate_pem, roots_pem = await authority.renew(manager.id, csr_pem)
    return Credentials(certificate_pem=certificate_pem, key_pem=key_pem, roots_pem=roots_pem)
