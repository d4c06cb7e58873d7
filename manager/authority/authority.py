"""The leader's certificate authority: issues certificates to nodes, and records them in the store.

A certificate is recorded before the node gets it. A node is refused only by a manager that has
proved that it leads, and because of what is committed, since the node may leave the cluster after a
refusal. An authority outside the cluster takes its time to sign; if the root certificate or the
node's role has changed by then, the certificate is discarded and another one is issued. On a
manager that does not lead, the store refuses everything, with the leader's address.

The old root certificate is removed at the end of a rotation, when all nodes have a certificate that
was issued by the new one. An answer with a new certificate can get lost, so during a rotation a
node's `tls_info` describes the certificate that the node last confirmed to have. From the issue of
a certificate to its confirmation `tls_info` is None, unless both have the same issuer.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

import msgspec

from manager.authority.clients import is_host_to_certify, issue_for_hosts
from manager.authority.external import sign_externally
from manager.authority.families import check_family
from manager.authority.issue import (
    Signer,
    issue_certificate,
    load_csr,
    signer_of,
    tls_info_of,
)
from manager.store import Store, Transaction, View
from manager.store.peers import check_joining, switch_with_new_node
from nodeport.access.validation import checked_hostname, node_address
from pki.chain import check_chain
from pki.clocks import refuse_slow_clock
from pki.identity import Credentials, CredentialsSource, read_identity, role_name
from pki.tokens import is_same_token, parse_join_token, root_digest
from proto.clock import Clock
from proto.errors import ConflictError, DeniedError, UnavailableError
from proto.ids import ClusterID, NodeID, new_id
from proto.objects import (
    NANOSECONDS,
    Cluster,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    TLSInfo,
    root_certificates_pem,
)

# How long a certificate that a manager issues to itself is valid.
ITSELF_SECONDS_MAX = 24 * 3_600
# How many certificates are signed for one request when role or signer change meanwhile.
_ATTEMPTS_MAX = 5
_CERTIFICATE_MARK = b"-----BEGIN CERTIFICATE-----"


class Issued(msgspec.Struct, frozen=True, kw_only=True):
    """What a node receives when it joins.

    Attributes:
        node_id: the node's new ID.
        cluster_id: the cluster that it is in from now on.
        role: the role that the join token is for.
        certificate_pem: the node's certificate, with intermediate ones after it.
        roots_pem: the root certificates that the node has to trust.
    """

    node_id: NodeID
    cluster_id: ClusterID
    role: NodeRole
    certificate_pem: bytes
    roots_pem: bytes


class CertificateAuthority:
    """Issues certificates while this manager leads."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: random.Random,
        *,
        credentials: CredentialsSource | None = None,
    ) -> None:
        """Record certificates in `store`.

        Args:
            store: the cluster's state.
            clock: says when certificates are issued.
            rng: draws the IDs of nodes that join.
            credentials: returns this manager's own, by which an authority outside the cluster knows
                it.
        """
        self._store = store
        self._clock = clock
        self._rng = rng
        self._credentials = credentials

    async def issue_for_join(
        self,
        token: str,
        csr_pem: bytes,
        *,
        hostname: str,
        availability: NodeAvailability,
        address: str,
        data_path: str | None = None,
        can_encrypt: bool = True,
    ) -> Issued:
        """Admit a node to the cluster: store it with the token's role, and issue its certificate.

        Args:
            token: the join token, as the user gave it.
            csr_pem: the node's certificate request.
            hostname: the node's host name.
            availability: whether it is to be given tasks, as the user who joins it asked for.
            address: where the node is reached, with or without a port.
            data_path: its `--data-path-addr`; None if it does not tell.
            can_encrypt: whether it can send all container traffic through WireGuard.

        Raises:
            NotLeaderError: another manager leads.
            InvalidError: the token or the request is malformed, or the node does not fit.
            DeniedError: the token is not, or no longer, one of this cluster.
            UnavailableError: an authority outside the cluster did not sign.
        """
        view = await self._store.newest()
        cluster = view.require_cluster()
        role = role_by_token(cluster, token)
        if data_path is not None:
            check_family(view.nodes, role, node_address(address, ""), node_address(data_path, ""))
        load_csr(csr_pem)
        checked_hostname(hostname)
        check_joining(view, can_encrypt=can_encrypt)
        node_id = NodeID(new_id(self._rng))

        def write(tx: Transaction, certificate_pem: bytes) -> Issued:
            now_cluster = tx.require_cluster()
            if role_by_token(now_cluster, token) is not role:
                raise DeniedError(_not_valid(now_cluster))
            roots_pem = root_certificates_pem(now_cluster).encode()
            clear_peers = switch_with_new_node(tx) if can_encrypt else None
            tx.create(
                Node(
                    id=node_id,
                    spec=NodeSpec(role=role, availability=availability),
                    description=NodeDescription(hostname=hostname, clear_peers=clear_peers),
                    status=NodeStatus(state=NodeState.UNKNOWN, addr=node_address(address, "")),
                    role=role,
                    tls_info=tls_info_of(certificate_pem, roots_pem),
                    certificate_until=read_identity(certificate_pem).valid_until,
                )
            )
            return Issued(
                node_id=node_id,
                cluster_id=now_cluster.id,
                role=role,
                certificate_pem=certificate_pem,
                roots_pem=roots_pem,
            )

        return await self._issue(node_id, csr_pem, lambda _: role, write)

    async def renew(self, node_id: NodeID, csr_pem: bytes) -> tuple[bytes, bytes]:
        """Issue a node's next certificate, for the role that the store gives it (`Node.role`).

        A renewal takes two calls: the first has a certificate request. With the second the node
        confirms that it has saved the new certificate, by sending that certificate back.

        Args:
            node_id: the node that asks, as its present certificate says.
            csr_pem: the certificate request, or the certificate that the node confirms.

        Returns:
            The certificate with its intermediate ones (b"" for a confirmation), and the root
            certificates to trust.

        Raises:
            NotLeaderError: another manager leads.
            DeniedError: the node is not in the cluster.
            InvalidError: the request is malformed.
            ConflictError: the node confirms a certificate, but a newer one was issued to it.
            UnavailableError: an authority outside the cluster did not sign.
        """
        if csr_pem.lstrip().startswith(_CERTIFICATE_MARK):
            return b"", await self._confirm(node_id, csr_pem)
        (await self._store.newest()).require_cluster()
        load_csr(csr_pem)

        def write(tx: Transaction, certificate_pem: bytes) -> tuple[bytes, bytes]:
            cluster, node = tx.require_cluster(), _node_of(tx, node_id)
            roots_pem = root_certificates_pem(cluster).encode()
            info: TLSInfo | None = tls_info_of(certificate_pem, roots_pem)
            if cluster.root_rotation is not None and not _has_same_issuer(info, node.tls_info):
                info = None
            tx.update(
                msgspec.structs.replace(
                    node,
                    tls_info=info,
                    certificate_until=read_identity(certificate_pem).valid_until,
                )
            )
            return certificate_pem, roots_pem

        return await self._issue(node_id, csr_pem, lambda view: _node_of(view, node_id).role, write)

    async def issue_for_itself(self, node_id: NodeID, csr_pem: bytes) -> tuple[bytes, bytes]:
        """Issue a certificate to this manager itself, without asking the leader.

        This is for a manager whose certificate expired while it was switched off, perhaps along
        with all other managers. Without a valid certificate managers cannot connect to each other,
        and without connections they cannot elect a leader that would issue one.

        It gives nobody a right that they lacked: this manager holds the key of the root
        certificate. The other managers look up in their own stores whether this node is still a
        manager. The certificate is valid for a day at most and is not recorded in the store,
        because the node asks the leader for a regular one as soon as there is a leader.

        Args:
            node_id: this node.
            csr_pem: its certificate request.

        Returns:
            The certificate with its intermediate ones, and the root certificates to trust.

        Raises:
            DeniedError: according to this manager's store, this node is not a manager any more.
            UnavailableError: an authority outside the cluster has the key, and did not sign.
        """
        view = self._store.view()
        cluster, node = view.require_cluster(), _node_of(view, node_id)
        if node.role is not NodeRole.MANAGER:
            raise DeniedError(f"node {node_id} is no longer a manager")
        expiry_ns = min(cluster.spec.node_cert_expiry_ns, ITSELF_SECONDS_MAX * NANOSECONDS)
        spec = msgspec.structs.replace(cluster.spec, node_cert_expiry_ns=expiry_ns)
        certificate_pem = await self._sign(
            msgspec.structs.replace(cluster, spec=spec),
            signer_of(cluster),
            csr_pem,
            node_id,
            NodeRole.MANAGER,
        )
        return certificate_pem, root_certificates_pem(cluster).encode()

    def credentials_for(self, hosts: Sequence[str]) -> Credentials | None:
        """Issue this manager a certificate for the names and addresses by which clients reach it.

        It is not recorded, and needs no leader. The result is None if there is no cluster yet, if
        an external authority has the key of the root certificate, or if one of the names is not
        allowed.
        """
        cluster = self._store.view().cluster
        if cluster is None or self._credentials is None:
            return None
        if not all(is_host_to_certify(cluster, host) for host in hosts):
            return None
        return issue_for_hosts(cluster, self._credentials(), hosts, self._clock.wall())

    async def _confirm(self, node_id: NodeID, certificate_pem: bytes) -> bytes:
        """Record that a node has its newest certificate; return the root certificates to trust."""
        identity = read_identity(certificate_pem)

        def write(tx: Transaction) -> bytes:
            cluster, node = tx.require_cluster(), _node_of(tx, node_id)
            roots_pem = root_certificates_pem(cluster).encode()
            if (identity.node_id, identity.cluster_id) != (node_id, cluster.id):
                raise DeniedError(f"node {node_id} presented the certificate of another node")
            check_chain(certificate_pem, roots_pem, f"the certificate of node {node_id}")
            if identity.valid_until != node.certificate_until:
                raise ConflictError(
                    f"a newer certificate was issued to node {node_id}: it must renew again"
                )
            tx.update(
                msgspec.structs.replace(node, tls_info=tls_info_of(certificate_pem, roots_pem))
            )
            return roots_pem

        return await self._store.update(write)

    async def _issue[R](
        self,
        node_id: NodeID,
        csr_pem: bytes,
        role_in: Callable[[View], NodeRole],
        write: Callable[[Transaction, bytes], R],
    ) -> R:
        """Sign a certificate and record it; start again if role or signer change meanwhile.

        Args:
            node_id: the node that the certificate is for.
            csr_pem: its certificate request.
            role_in: returns the node's role in a state of the cluster.
            write: records the certificate in a transaction, and returns the result of this method.
        """
        for _ in range(_ATTEMPTS_MAX):
            view = await self._store.newest()
            cluster, role = view.require_cluster(), role_in(view)
            signer = signer_of(cluster)
            certificate_pem = await self._sign(cluster, signer, csr_pem, node_id, role)

            def attempt(
                tx: Transaction,
                signer: Signer = signer,
                role: NodeRole = role,
                certificate_pem: bytes = certificate_pem,
            ) -> tuple[R] | None:
                if signer_of(tx.require_cluster()) != signer or role_in(tx) is not role:
                    return None
                return (write(tx, certificate_pem),)

            result = await self._store.update(attempt)
            if result is not None:
                return result[0]
        raise UnavailableError(
            f"the root CA kept changing while the certificate of node {node_id} was being signed; "
            "try again"
        )

    async def _sign(
        self, cluster: Cluster, signer: Signer, csr_pem: bytes, node_id: NodeID, role: NodeRole
    ) -> bytes:
        refuse_slow_clock(root_certificates_pem(cluster).encode(), self._clock.wall())
        outside = await sign_externally(
            cluster,
            signer,
            csr_pem,
            node_id=node_id,
            role=role_name(role),
            credentials=self._credentials() if self._credentials is not None else None,
            now=self._clock.wall(),
        )
        if outside is not None:
            return outside
        if not signer.key_pem:
            raise UnavailableError(
                "the cluster does not have the root CA key, and no external CA is configured; set "
                "one with: swarm ca --external-ca"
            )
        return issue_certificate(
            signer.certificate_pem,
            signer.key_pem,
            csr_pem,
            node_id=node_id,
            role=role_name(role),
            cluster_id=cluster.id,
            expiry_seconds=cluster.spec.node_cert_expiry_ns / NANOSECONDS,
            now=self._clock.wall(),
            intermediates_pem=signer.intermediates_pem,
        )


def role_by_token(cluster: Cluster, token: str) -> NodeRole:
    """Return the role that a join token gives. Pure.

    The token is always compared with that of workers and that of managers, in constant time, so
    that the time taken reveals nothing about either.

    Raises:
        InvalidError: the token is malformed.
        DeniedError: the token is not, or no longer, one of this cluster.
    """
    parsed = parse_join_token(token)
    is_worker = is_same_token(token, cluster.join_tokens.worker)
    is_manager = is_same_token(token, cluster.join_tokens.manager)
    if is_manager:
        return NodeRole.MANAGER
    if is_worker:
        return NodeRole.WORKER
    if parsed.digest != root_digest(cluster.root_ca_certificate_pem):
        raise DeniedError(
            "the join token does not match this cluster's root CA: it belongs to another cluster, "
            "or predates a root CA rotation; get the current token on a manager with: swarm "
            "join-token worker (or manager)"
        )
    raise DeniedError(_not_valid(cluster))


def _not_valid(cluster: Cluster) -> str:
    return (
        f"the join token is not valid for cluster {cluster.id}; it may have been rotated; get the "
        "current token on a manager with: swarm join-token worker (or manager)"
    )


def _node_of(view: View, node_id: NodeID) -> Node:
    node = view.nodes.get(node_id)
    if node is None:
        raise DeniedError(f"node {node_id} is not, or no longer, in this cluster; it must join")
    return node


def _has_same_issuer(first: TLSInfo | None, second: TLSInfo | None) -> bool:
    return (first is not None and second is not None) and (
        (first.issuer_subject, first.issuer_public_key)
        == (second.issuer_subject, second.issuer_public_key)
    )


__all__ = ["CertificateAuthority", "Issued", "role_by_token"]
