"""The operations on the certificates with which clients use the API from other machines."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

import msgspec

from manager.authority.clients import client_signer, issue_client_certificate
from manager.control.access.token_creators import (
    LOCAL_ADMINISTRATOR,
    Creator,
    account_named,
    bounds_of,
    check_lifetime,
    owner_for,
)
from manager.control.references import find_client
from pki.tokens import root_digest
from proto.errors import InvalidError, NameConflictError, NotFoundError, ResourceExhaustedError
from proto.ids import ClientID, new_id
from proto.objects import ClientCertificate, Cluster, root_certificates_pem
from proto.parsing.names import check_name

if TYPE_CHECKING:
    from manager.store import Store, Transaction, View

EXPIRY_SECONDS_DEFAULT = 90 * 86_400.0
EXPIRY_SECONDS_MAX = 10 * 365 * 86_400.0
CLIENTS_MAX = 1_000
"""The limit of certificates without an account. Each account has limits of its own."""
ACCOUNT_CLIENTS_MAX = 20
ACCOUNT_LOGINS_MAX = 20
"""How many certificates of `context login` an account has; a further one replaces the oldest."""


class IssuedClient(msgspec.Struct, frozen=True, kw_only=True):
    """What a client receives; none of it is secret.

    Attributes:
        id: the client's new ID.
        certificate_pem: its certificate, with intermediate ones after it.
        roots_pem: the root certificates by which it recognises managers.
        account_id: the account whose rights it has; "" for none.
        valid_until: when it expires, in seconds since the epoch.
    """

    id: ClientID
    certificate_pem: bytes
    roots_pem: bytes
    account_id: str = ""
    valid_until: float = 0.0


def is_trusted(client: ClientCertificate, cluster: Cluster) -> bool:
    """Tell whether the cluster trusts the root certificate that issued a client's certificate."""
    trusted = [cluster.root_ca_certificate_pem]
    if cluster.root_rotation is not None:
        trusted.append(cluster.root_rotation.certificate_pem)
    return client.root_digest in {root_digest(pem) for pem in trusted}


def _is_void(row: ClientCertificate, tx: Transaction) -> bool:
    return row.valid_until <= tx.now or not is_trusted(row, tx.require_cluster())


def _find(view: View, creator: Creator, ref: str) -> ClientCertificate:
    """Return a certificate that the caller manages; others do not exist for it."""
    if creator.is_admin:
        return find_client(view, ref)
    own = list(view.clients.find("account_id", creator.account_id))
    found = [row for row in own if ref in {row.id, row.name}]
    found = found or [row for row in own if ref and row.id.startswith(ref)]
    if len(found) > 1:
        raise InvalidError(f"client {ref} is ambiguous ({len(found)} matches found)")
    if not found:
        raise NotFoundError("client", ref)
    return found[0]


def _replace_named(
    tx: Transaction, name: str, creator: Creator, account: str, *, renews: bool
) -> tuple[str, bool]:
    """Free a name for a new certificate; return its account's ID and whether it renews a login.

    A renewal never changes whose certificate it is.
    """
    owner = owner_for(tx, creator, account)
    old = next(tx.clients.find("name", name), None)
    if old is None:
        return owner, False
    if renews and not owner:
        owner = old.account_id
    is_renewed = renews and old.account_id == owner
    if not is_renewed and not _is_void(old, tx):
        raise NameConflictError("client", name)
    tx.delete(ClientCertificate, old.id)
    return owner, is_renewed and old.is_session


def _make_room(tx: Transaction, owner: str, *, is_session: bool) -> None:
    """Remove an account's void certificates, and apply its limit."""
    every = tx.clients.find("account_id", owner) if owner else tx.clients
    rows = []
    for row in [row for row in every if row.account_id == owner]:
        if _is_void(row, tx):
            tx.delete(ClientCertificate, row.id)
        elif row.is_session == is_session:
            rows.append(row)
    if is_session:
        for row in sorted(rows, key=lambda row: -row.version)[ACCOUNT_LOGINS_MAX - 1 :]:
            tx.delete(ClientCertificate, row.id)
    elif len(rows) >= (limit := ACCOUNT_CLIENTS_MAX if owner else CLIENTS_MAX):
        whose = " per account" if owner else ""
        raise ResourceExhaustedError(
            f"the limit of {limit} client certificates{whose} is reached: revoke unused ones"
        )


class ClientControl:
    """Issues and revokes certificates of clients."""

    def __init__(self, store: Store, rng: random.Random) -> None:
        """Record certificates in `store`; `rng` draws IDs."""
        self._store = store
        self._rng = rng

    def all(self, creator: Creator = LOCAL_ADMINISTRATOR) -> list[ClientCertificate]:
        """Return the certificates that a caller manages, sorted by the names of the clients."""
        table = self._store.view().clients
        rows = table if creator.is_admin else table.find("account_id", creator.account_id)
        return sorted(rows, key=lambda row: row.name)

    def find(self, client_id: str) -> ClientCertificate | None:
        """Return the row of a certificate by the client's ID; None if it was revoked."""
        return self._store.view().clients.get(client_id)

    def get(self, ref: str, creator: Creator = LOCAL_ADMINISTRATOR) -> ClientCertificate:
        """Return a client by its name, its ID or the beginning of its ID.

        Raises:
            NotFoundError: there is no such client.
            InvalidError: `ref` fits several clients.
        """
        return _find(self._store.view(), creator, ref)

    async def create(
        self,
        name: str,
        csr_pem: bytes,
        *,
        expiry_seconds: float = EXPIRY_SECONDS_DEFAULT,
        client_id: str = "",
        renews: bool = False,
        account: str = "",
        creator: Creator = LOCAL_ADMINISTRATOR,
        is_session: bool = False,
    ) -> IssuedClient:
        """Issue a certificate to a client.

        Args:
            name: the client's name; that of a client whose certificate is not accepted any more can
                be used again.
            csr_pem: the certificate request. The client keeps its private key.
            expiry_seconds: how long the certificate is valid.
            client_id: the ID; "" to draw one here. A second attempt with the same ID issues the
                certificate again.
            renews: whether the new certificate takes the place of the one that a client of this
                name has, which is revoked.
            account: the name or ID of the account whose rights it gets.
            creator: the caller. One with an account always gets a certificate of that account.
            is_session: whether it stands for a sign-in, which a new password ends.

        Raises:
            DeniedError: the caller has an account, and names another one.
            InvalidError: the name, the request or the expiry breaks a rule.
            NameConflictError: another client has the name.
            ResourceExhaustedError: there are too many clients.
            UnavailableError: an external authority has the key of the root certificate.
        """
        check_name("client", name)
        if not 1 <= expiry_seconds <= EXPIRY_SECONDS_MAX:
            raise InvalidError(
                "a client certificate must be valid for between one second and ten years: specify "
                "another expiry, such as 90d"
            )
        new = ClientID(client_id or new_id(self._rng))

        def change(tx: Transaction) -> IssuedClient:
            cluster, bounds = tx.require_cluster(), bounds_of(tx, creator, is_certificate=True)
            until = float(int(min(tx.now + expiry_seconds, bounds.until)))
            if (earlier := tx.clients.get(new)) is not None:
                tx.delete(ClientCertificate, new)
            # An earlier attempt at a renewal has replaced the row that says whose it is.
            asked = account if earlier is None else earlier.account_id
            # A service account cannot revoke certificates. So those of its jobs replace no other,
            # and count as sign-ins, of which the oldest makes room.
            caller = tx.accounts.get(creator.account_id)
            is_job = caller is not None and caller.is_service and not creator.is_admin
            owner, was_session = _replace_named(
                tx, name, creator, asked, renews=renews and not is_job
            )
            if owner:
                check_lifetime("an account's certificate", expiry_seconds)
            user = account_named(tx, owner).name if owner else ""
            certificate_pem = issue_client_certificate(
                cluster, csr_pem, client_id=new, until=until, now=tx.now, name=name, user=user
            )
            row = ClientCertificate(
                id=new,
                name=name,
                valid_until=until,
                root_digest=root_digest(client_signer(cluster).certificate_pem),
                account_id=owner,
                parent_id=bounds.parent_id,
                is_session=bool(owner) and (is_session or was_session or is_job),
            )
            _make_room(tx, owner, is_session=row.is_session)
            tx.create(row)
            return IssuedClient(
                id=new,
                certificate_pem=certificate_pem,
                roots_pem=root_certificates_pem(cluster).encode(),
                account_id=owner,
                valid_until=until,
            )

        return await self._store.update(change)

    async def revoke(self, ref: str, creator: Creator = LOCAL_ADMINISTRATOR) -> None:
        """Revoke a client's certificate; every manager ends its connections at once.

        Raises:
            NotFoundError: there is no such client.
            InvalidError: `ref` fits several clients.
        """
        await self._store.update(
            lambda tx: tx.delete(ClientCertificate, _find(tx, creator, ref).id)
        )
