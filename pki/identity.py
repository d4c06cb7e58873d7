"""The identity of a node as its certificate states it, and what its role allows. Pure.

The subject of a node's certificate has the node's ID as common name (CN), its role as
organizational unit (OU) and the cluster's ID as organization (O). The subject alternative names
(SANs) repeat these for the TLS handshake: the role, for clients that connect to any manager; the
cluster's ID; and the *full name* `<node ID>.<role>.<cluster ID>`. A manager that connects to
another manager requires the full name, so that the handshake proves that the right node answers,
with the right role and in the right cluster. With grpc's Python client this is the only way to
check the server's certificate.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import override

import msgspec
from cryptography import x509
from cryptography.x509.oid import NameOID

from proto.access.signin import renewal_advice
from proto.errors import DeniedError
from proto.ids import ClusterID, NodeID
from proto.objects import NodeRole

MANAGER_ROLE = "swarm-manager"
WORKER_ROLE = "swarm-worker"
MANAGERS = frozenset({MANAGER_ROLE})
NODES = frozenset({MANAGER_ROLE, WORKER_ROLE})
CLIENT_ROLE = "swarm-client"
"""The organizational unit of certificates for users of the API, which no node has."""
CLIENTS = frozenset({CLIENT_ROLE})


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """A node's certificate and key, and the root certificates it trusts, all in PEM.

    Attributes:
        certificate_pem: the node's certificate, followed by intermediate ones if there are any.
        key_pem: the certificate's private key, unencrypted.
        roots_pem: the root certificates to trust; two of them while the root is being changed.
    """

    certificate_pem: bytes
    key_pem: bytes
    roots_pem: bytes

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "Credentials(hidden)"


CredentialsSource = Callable[[], Credentials]
"""Returns the present credentials, quickly: every TLS handshake calls it, in any thread."""


class CertificateIdentity(msgspec.Struct, frozen=True):
    """The node, its role and its cluster that a certificate names.

    Attributes:
        node_id: the node's ID.
        role: the role as certificates write it: `MANAGER_ROLE` or `WORKER_ROLE`.
        cluster_id: the cluster's ID.
        valid_until: when the certificate ends, in seconds since the epoch.
        name: a client's name, for messages and the audit log; older certificates have none.
        user: the name of the account that a client is bound to, only for messages.
    """

    node_id: NodeID
    role: str
    cluster_id: ClusterID
    valid_until: float
    name: str = ""
    user: str = ""

    @property
    def is_manager(self) -> bool:
        """Whether the certificate is a manager's; the node may have been demoted since then."""
        return self.role == MANAGER_ROLE


def role_name(role: NodeRole) -> str:
    """Return a node's role as certificates write it."""
    return MANAGER_ROLE if role is NodeRole.MANAGER else WORKER_ROLE


def full_name(node_id: NodeID, role: str, cluster_id: ClusterID) -> str:
    """Return the name by which a TLS client verifies that exactly this node answers."""
    return f"{node_id}.{role}.{cluster_id}"


def subject_alternative_names(
    node_id: NodeID, role: str, cluster_id: ClusterID
) -> tuple[str, str, str]:
    """Return the DNS names that the authority writes into a node's certificate."""
    return (role, cluster_id, full_name(node_id, role, cluster_id))


def read_identity(certificate_pem: bytes) -> CertificateIdentity:
    """Read the identity from the first certificate of a PEM text.

    Raises:
        DeniedError: the text is not a certificate, or the certificate is not that of a node.
    """
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem)
    except ValueError as error:
        raise DeniedError(f"the certificate cannot be read: {error}") from error
    found: list[str] = []
    for oid, what in (
        (NameOID.COMMON_NAME, "common name (node ID)"),
        (NameOID.ORGANIZATIONAL_UNIT_NAME, "organizational unit (role)"),
        (NameOID.ORGANIZATION_NAME, "organization (cluster ID)"),
    ):
        values = certificate.subject.get_attributes_for_oid(oid)
        if len(values) != 1 or not isinstance(values[0].value, str) or not values[0].value:
            raise DeniedError(f"the certificate does not have exactly one {what}")
        found.append(values[0].value)
    node_id, role, cluster_id = found
    names = certificate.subject.get_attributes_for_oid(NameOID.PSEUDONYM)
    users = certificate.subject.get_attributes_for_oid(NameOID.USER_ID)
    return CertificateIdentity(
        NodeID(node_id),
        role,
        ClusterID(cluster_id),
        certificate.not_valid_after_utc.timestamp(),
        str(names[0].value) if names else "",
        str(users[0].value) if users else "",
    )


def client_renewal_hint(name: str = "NAME", user: str = "") -> str:
    """Return the end of an error message that tells a client how to get a new certificate."""
    return renewal_advice(name, user)


def check_manager(identity: CertificateIdentity, cluster_id: ClusterID, now: float) -> None:
    """Refuse a certificate that is not that of a manager of this cluster; see `check_identity`."""
    check_identity(identity, cluster_id, now, roles=MANAGERS)


def check_identity(
    identity: CertificateIdentity,
    cluster_id: ClusterID,
    now: float,
    *,
    roles: frozenset[str],
    action: str = "do this",
) -> None:
    """Refuse a request if the certificate of the node that made it does not allow it.

    The TLS handshake has checked the certificate's dates, but a stream can last longer than the
    certificate is valid. The role in a certificate may be outdated: the node's present role is in
    its object in the cluster's state, which the caller has to check as well.

    Args:
        identity: the identity in the peer's certificate, whose chain was verified.
        cluster_id: this cluster's ID.
        now: the present time, in seconds since the epoch.
        roles: the roles that may make the request: `MANAGERS` or `NODES`.
        action: what the request does, for the message.

    Raises:
        DeniedError: the message says why the request is refused.
    """
    is_client = identity.role in CLIENTS
    caller = f"{'client' if is_client else 'node'} {identity.node_id}"
    if identity.cluster_id != cluster_id:
        raise DeniedError(
            f"{caller} belongs to cluster {identity.cluster_id}, but this is cluster {cluster_id}"
        )
    if identity.role not in roles:
        raise DeniedError(
            f"{caller} has the role {identity.role}, "
            f"only a {' or '.join(sorted(roles))} may {action}"
        )
    if now >= identity.valid_until:
        remedy = client_renewal_hint(user=identity.user) if is_client else "it must renew it"
        raise DeniedError(f"the certificate of {caller} has expired; {remedy}")
