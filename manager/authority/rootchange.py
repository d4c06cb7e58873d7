"""The rotation of the root certificate: which roots are allowed, who renews when, when it ends.

Pure, except that new keys come from the system's random source. A rotation has three steps:

1. `begin_rotation` stores the new root beside the old one, together with a cross-signed
   certificate: the new root's name and key, signed by the old root. From now on the new root issues
   all certificates, with the cross-signed one appended, and nodes are told to trust both roots.
2. The nodes renew their certificates, in batches (`Batches`), and confirm the new ones.
3. When all nodes have confirmed a certificate of the new root, `finish_rotation` removes the old
   root and draws new join tokens, since a join token names the root.

Any two nodes can connect at any time. Until the last step all of them trust the old root, and every
certificate leads to it, whichever root issued it. At the last step all of them have a certificate
of the new root, and were told to trust that root when they got it. A node that is down delays the
last step, since it could not connect afterwards; a node that was removed does not. A rotation that
replaces an unfinished one begins with the old root again, to which the certificates issued in the
meantime lead as well.

Source of rules and limits: swarmkit ca/reconciler.go, manager/control/ca_rotation.go.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Sequence
from typing import override

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from manager.authority.external_rules import authorities_for
from manager.authority.issue import (
    authority_key_identifier,
    is_issuer_named,
    issuer_names,
    signer_of,
)
from manager.authority.root import create_root, key_usage
from manager.store.tables import View
from pki.chain import (
    check_key,
    extension_of,
    is_authority,
    is_issued_by,
    load_certificates,
    load_signing_key,
    public_key_der,
    to_pem,
)
from pki.clocks import BACKDATE_SECONDS
from pki.tokens import new_join_token
from proto.access.keys import generate_serial_number
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.objects import Cluster, ClusterSpec, JoinTokens, Node, NodeState, RootRotation
from proto.world import SecureRandom

# Source: swarmkit ca/reconciler.go (IssuanceStateRotateMaxBatchSize, the retry of a batch).
BATCH_NODES_MAX = 30
RETRY_SECONDS = 3.0
# A node that was told to renew and has not done so after this time leaves its batch to another one.
BATCH_SECONDS = 30.0
# Source: swarmkit manager/control/ca_rotation.go (minRootExpiration).
ROOT_SECONDS_LEFT_MIN = 365 * 86_400.0

_GIVEN = "the new root certificate"


class NewRoot(msgspec.Struct, frozen=True, kw_only=True):
    """The root certificate that a rotation is to bring in; if all is empty, one is created.

    Attributes:
        certificate_pem: the certificate.
        key_pem: its private key; "" if only an external authority has it.
        cross_signed_pem: the new root's name and key, signed by the present root, if an external
            authority had to do that (`rotation.prepare_rotation`).
    """

    certificate_pem: str = ""
    key_pem: str = ""
    cross_signed_pem: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "NewRoot(hidden)"


def begin_rotation(cluster: Cluster, now: float, new: NewRoot = NewRoot()) -> Cluster:  # noqa: B008 -- frozen
    """Return the cluster's row with a rotation to another root begun.

    If `new` is the present root, a rotation in progress is given up, and the root's key is stored
    or deleted. If `new` is the root of the rotation in progress, only its key is stored or deleted.
    Any other root replaces that of the rotation in progress.

    Args:
        cluster: the cluster's row, which has its new `spec` already.
        now: seconds since the epoch.
        new: the root to bring in.

    Raises:
        InvalidError: the certificate cannot be a root, or neither the cluster nor an external
            authority could sign with it.
    """
    if new.key_pem and not new.certificate_pem:
        raise InvalidError(
            "if a signing CA key is given, the signing CA certificate must be given as well"
        )
    spec = cluster.spec
    cluster = msgspec.structs.replace(cluster, last_forced_rotation=spec.ca_force_rotate)
    if not new.certificate_pem:
        made = create_root(now)
        new = NewRoot(certificate_pem=made.certificate_pem, key_pem=made.key_pem)
    else:
        certificate = check_root(new.certificate_pem, now)
        new = msgspec.structs.replace(new, certificate_pem=to_pem(certificate))
        if new.key_pem:
            check_key(certificate, new.key_pem.encode(), _GIVEN)
    present, rotation = cluster.root_ca_certificate_pem, cluster.root_rotation
    if _is_same(new.certificate_pem, present):
        cluster = msgspec.structs.replace(cluster, root_rotation=None, root_ca_key_pem=new.key_pem)
    elif rotation is not None and _is_same(new.certificate_pem, rotation.certificate_pem):
        rotation = msgspec.structs.replace(rotation, key_pem=new.key_pem)
        cluster = msgspec.structs.replace(cluster, root_rotation=rotation)
    else:
        rotation = RootRotation(
            certificate_pem=new.certificate_pem,
            key_pem=new.key_pem,
            cross_signed_pem=_cross_signed(cluster, new, now),
        )
        cluster = msgspec.structs.replace(
            cluster, spec=_authorities_named(cluster), root_rotation=rotation
        )
    check_can_sign(cluster)
    return cluster


def is_rotation_wanted(cluster: Cluster, new: NewRoot = NewRoot()) -> bool:  # noqa: B008 -- frozen
    """Tell whether an update of the cluster asks for `begin_rotation`.

    It does if it forces a rotation, or gives a root certificate or key.

    Args:
        cluster: the cluster's row, which has its new `spec` already.
        new: the root that the update gives.
    """
    if cluster.spec.ca_force_rotate != cluster.last_forced_rotation:
        return True
    return bool(new.certificate_pem or new.key_pem)


def check_can_sign(cluster: Cluster) -> None:
    """Refuse a cluster that could not issue certificates.

    Raises:
        InvalidError: the cluster does not have the root's key, and no external authority signs for
            the root.
    """
    signer = signer_of(cluster)
    if not signer.key_pem and not authorities_for(cluster, signer.certificate_pem):
        raise InvalidError(
            "there is no key for the root certificate, and no external CA holds it: specify the "
            "key (--ca-key), or an external CA with the same certificate (--external-ca "
            "protocol=cfssl,url=...,cacert=...)"
        )


def check_root(certificate_pem: str, now: float) -> x509.Certificate:
    """Read a root certificate, and refuse one that cannot be the root of a cluster.

    Raises:
        InvalidError: the text is not one certificate, or that is not a root, or it expires soon.
    """
    found = load_certificates(certificate_pem.encode(), _GIVEN)
    if len(found) != 1:
        raise InvalidError(f"{_GIVEN} must be a single certificate, found {len(found)}")
    (certificate,) = found
    if not is_authority(certificate):
        raise InvalidError(f"{_GIVEN} is not a CA certificate")
    if not is_issued_by(certificate, certificate):
        raise InvalidError(f"{_GIVEN} is not self-signed: only a root CA certificate can be used")
    if not isinstance(certificate.public_key(), ec.EllipticCurvePublicKey | rsa.RSAPublicKey):
        raise InvalidError(f"{_GIVEN} has neither an ECDSA nor an RSA key")
    constraints = extension_of(certificate, x509.BasicConstraints)
    if constraints is not None and constraints.path_length == 0:
        raise InvalidError(f"{_GIVEN} has path length 0, so it could not cross-sign the next root")
    if certificate.not_valid_before_utc.timestamp() > now:
        raise InvalidError(f"{_GIVEN} is not valid yet")
    if certificate.not_valid_after_utc.timestamp() < now + ROOT_SECONDS_LEFT_MIN:
        raise InvalidError(
            f"{_GIVEN} expires on {certificate.not_valid_after_utc:%Y-%m-%d}: it must be valid "
            "for at least a year"
        )
    return certificate


def cross_sign(old_certificate_pem: str, old_key_pem: str, new_pem: str, now: float) -> str:
    """Return a certificate for a new root's name and key, signed by the old root.

    It is valid as long as both roots are. `now` is in seconds since the epoch.
    """
    (old,) = load_certificates(old_certificate_pem.encode(), "the current root certificate")
    (new,) = load_certificates(new_pem.encode(), _GIVEN)
    moment = dt.datetime.fromtimestamp(int(now), tz=dt.UTC)
    key = new.public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey)
    identifier = extension_of(new, x509.SubjectKeyIdentifier)
    if identifier is None:
        identifier = x509.SubjectKeyIdentifier.from_public_key(key)
    signed = (
        x509.CertificateBuilder()
        .subject_name(new.subject)
        .issuer_name(old.subject)
        .public_key(key)
        .serial_number(generate_serial_number())
        .not_valid_before(moment - dt.timedelta(seconds=BACKDATE_SECONDS))
        .not_valid_after(min(new.not_valid_after_utc, old.not_valid_after_utc))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(is_authority=True), critical=True)
        .add_extension(identifier, critical=False)
        .add_extension(authority_key_identifier(old), critical=False)
        .sign(load_signing_key(old_key_pem.encode(), "the current root CA key"), hashes.SHA256())
    )
    return to_pem(signed)


def issued_by_new(cluster: Cluster) -> tuple[str, str] | None:
    """Return the `issuer_names` that all nodes' certificates must get, None without a rotation."""
    rotation = cluster.root_rotation
    return None if rotation is None else issuer_names(rotation.certificate_pem)


def pending_nodes(cluster: Cluster, nodes: Iterable[Node]) -> list[Node]:
    """Return the nodes that have not confirmed a certificate of the new root, sorted by ID."""
    names = issued_by_new(cluster)
    if names is None:
        return []
    left = [node for node in nodes if not is_issuer_named(node.tls_info, names)]
    return sorted(left, key=lambda node: node.id)


def progress(view: View) -> tuple[int, int]:
    """Return how many nodes have a certificate of the new root, and how many nodes there are.

    Without a rotation both numbers are the same.
    """
    total = len(view.nodes)
    pending = pending_nodes(view.cluster, view.nodes) if view.cluster is not None else ()
    return total - len(pending), total


def is_finished(cluster: Cluster, nodes: Iterable[Node]) -> bool:
    """Tell whether a rotation is in progress and all nodes have a certificate of the new root."""
    return cluster.root_rotation is not None and not pending_nodes(cluster, nodes)


def finish_rotation(cluster: Cluster, rng: SecureRandom) -> Cluster:
    """Return the cluster's row with the new root only, and with join tokens that name it."""
    rotation = cluster.root_rotation
    assert rotation is not None, "no rotation to finish"
    return msgspec.structs.replace(
        cluster,
        root_ca_certificate_pem=rotation.certificate_pem,
        root_ca_key_pem=rotation.key_pem,
        root_rotation=None,
        join_tokens=JoinTokens(
            worker=new_join_token(rotation.certificate_pem, rng),
            manager=new_join_token(rotation.certificate_pem, rng),
        ),
    )


class Batches:
    """Chooses the nodes that are to renew now: a few at a time, to spare the leader. Pure.

    There are at most `BATCH_NODES_MAX` of them. Nodes that are up come first. One that was asked
    and did not renew within `BATCH_SECONDS` leaves its place to another, so that nodes which cannot
    renew do not keep the others from it.
    """

    def __init__(self) -> None:
        """Begin a rotation, in which no node was asked to renew yet."""
        self._asked_at: dict[NodeID, float] = {}
        self._batch: tuple[NodeID, ...] = ()

    def choose(self, pending: Sequence[Node], now: float) -> tuple[NodeID, ...]:
        """Return the nodes that are to renew now.

        Args:
            pending: the nodes that have no certificate of the new root yet.
            now: monotonic seconds.
        """
        waiting = {node.id: node for node in pending}
        kept = [
            node_id
            for node_id in self._batch
            if node_id in waiting and now - self._asked_at[node_id] < BATCH_SECONDS
        ]
        others = [node for node in pending if node.id not in kept]
        others.sort(key=lambda node: (not _is_up(node), self._asked_at.get(node.id, -1.0), node.id))
        added = [node.id for node in others[: BATCH_NODES_MAX - len(kept)]]
        asked = {node_id: at for node_id, at in self._asked_at.items() if node_id in waiting}
        self._asked_at = asked | dict.fromkeys(added, now)
        self._batch = tuple(sorted([*kept, *added]))
        return self._batch

    def check(self) -> None:
        """Verify the limits."""
        assert len(self._batch) <= BATCH_NODES_MAX
        assert set(self._batch) <= set(self._asked_at)


def _is_up(node: Node) -> bool:
    return node.status.state is NodeState.READY


def _authorities_named(cluster: Cluster) -> ClusterSpec:
    """Return the spec, in which each external authority names the root that it signs for.

    One that names no certificate signs for the present root. Without the name it would be taken for
    an authority of the new root when the rotation has ended.
    """
    return msgspec.structs.replace(
        cluster.spec,
        external_cas=tuple(
            authority
            if authority.ca_cert
            else msgspec.structs.replace(authority, ca_cert=cluster.root_ca_certificate_pem)
            for authority in cluster.spec.external_cas
        ),
    )


def _is_same(first_pem: str, second_pem: str) -> bool:
    (first,) = load_certificates(first_pem.encode(), _GIVEN)
    (second,) = load_certificates(second_pem.encode(), "the root certificate")
    return first == second


def _cross_signed(cluster: Cluster, new: NewRoot, now: float) -> str:
    if cluster.root_ca_key_pem:
        return cross_sign(
            cluster.root_ca_certificate_pem, cluster.root_ca_key_pem, new.certificate_pem, now
        )
    if not new.cross_signed_pem:
        raise InvalidError(
            "the cluster does not have the current root CA key, so the new root must first be "
            "cross-signed by the external CA"
        )
    (old,) = load_certificates(cluster.root_ca_certificate_pem.encode(), "the root certificate")
    (root,) = load_certificates(new.certificate_pem.encode(), _GIVEN)
    (signed,) = load_certificates(new.cross_signed_pem.encode(), "the cross-signed certificate")
    if not is_issued_by(signed, old) or (signed.subject, public_key_der(signed.public_key())) != (
        root.subject,
        public_key_der(root.public_key()),
    ):
        raise InvalidError(
            "the cross-signed certificate is not the new root signed by the current root; the "
            "current root may have changed: try again"
        )
    return to_pem(signed)
