"""The operations on the certificates with which clients use the API from other machines."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

import msgspec

from manager.authority.clients import client_signer, issue_client_certificate
from manager.control.references import find_client
from pki.tokens import root_digest
from proto.errors import InvalidError, ResourceExhaustedError
from proto.ids import ClientID, new_id
from proto.names import check_name
from proto.objects import ClientCertificate, Cluster, root_certificates_pem

if TYPE_CHECKING:
    from manager.store import Store, Transaction

EXPIRY_SECONDS_DEFAULT = 90 * 86_400.0
EXPIRY_SECONDS_MAX = 10 * 365 * 86_400.0
CLIENTS_MAX = 1_000


class IssuedClient(msgspec.Struct, frozen=True, kw_only=True):
    """What a client receives; none of it is secret.

    Attributes:
        id: the client's new ID.
        certificate_pem: its certificate, with intermediate ones after it.
        roots_pem: the root certificates by which it recognises managers.
    """

    id: ClientID
    certificate_pem: bytes
    roots_pem: bytes


def is_trusted(client: ClientCertificate, cluster: Cluster) -> bool:
    """Tell whether the cluster trusts the root certificate that issued a client's certificate."""
    trusted = [cluster.root_ca_certificate_pem]
    if cluster.root_rotation is not None:
        trusted.append(cluster.root_rotation.certificate_pem)
    return client.root_digest in {root_digest(pem) for pem in trusted}


class ClientControl:
    """Issues and revokes certificates of clients."""

    def __init__(self, store: Store, rng: random.Random) -> None:
        """Record certificates in `store`; `rng` draws IDs."""
        self._store = store
        self._rng = rng

    def all(self) -> list[ClientCertificate]:
        """Return all certificates that were not revoked, sorted by the names of the clients."""
        return sorted(self._store.view().clients, key=lambda row: row.name)

    def find(self, client_id: str) -> ClientCertificate | None:
        """Return the row of a certificate by the client's ID; None if it was revoked."""
        return self._store.view().clients.get(client_id)

    def get(self, ref: str) -> ClientCertificate:
        """Return a client by its name, its ID or the beginning of its ID.

        Raises:
            NotFoundError: there is no such client.
            InvalidError: `ref` fits several clients.
        """
        return find_client(self._store.view(), ref)

    async def create(
        self,
        name: str,
        csr_pem: bytes,
        *,
        expiry_seconds: float = EXPIRY_SECONDS_DEFAULT,
        client_id: str = "",
        renews: bool = False,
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

        Raises:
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
            cluster, until = tx.require_cluster(), float(int(tx.now + expiry_seconds))
            certificate_pem = issue_client_certificate(
                cluster, csr_pem, client_id=new, until=until, now=tx.now, name=name
            )
            for old in list(tx.clients):
                is_void = old.valid_until <= tx.now or not is_trusted(old, cluster)
                if old.id == new or is_void or (renews and old.name == name):
                    tx.delete(ClientCertificate, old.id)
            if len(tx.clients) >= CLIENTS_MAX:
                raise ResourceExhaustedError(
                    f"the limit of {CLIENTS_MAX} client certificates is reached: revoke unused ones"
                )
            digest = root_digest(client_signer(cluster).certificate_pem)
            tx.create(ClientCertificate(id=new, name=name, valid_until=until, root_digest=digest))
            return IssuedClient(
                id=new,
                certificate_pem=certificate_pem,
                roots_pem=root_certificates_pem(cluster).encode(),
            )

        return await self._store.update(change)

    async def revoke(self, ref: str) -> None:
        """Revoke a client's certificate; every manager ends its connections at once.

        Raises:
            NotFoundError: there is no such client.
            InvalidError: `ref` fits several clients.
        """
        await self._store.update(lambda tx: tx.delete(ClientCertificate, find_client(tx, ref).id))
