"""Converts the cluster and its spec from and to JSON. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from engine.convert.common import Json, compact, meta
from engine.schema.exceptions import SIGNING_CERTIFICATE, SIGNING_KEY, Given
from engine.schema.write import to_json
from proto.errors import InvalidError
from proto.objects import Cluster, ClusterSpec

if TYPE_CHECKING:
    from manager.authority.rootchange import NewRoot


def cluster_spec_from(given: Given, base: ClusterSpec) -> ClusterSpec:
    """Merge the fields that a request contains into `base`; see `cluster_spec_of`."""
    fields = {name: given[name] for name in ClusterSpec.__struct_fields__ if name in given}
    return msgspec.structs.replace(base, **fields)


def new_root_from(given: Given) -> NewRoot:
    """Return the new root certificate that an update contains, if any."""
    from manager.authority.rootchange import NewRoot  # noqa: PLC0415 -- late

    return NewRoot(
        certificate_pem=given.get(SIGNING_CERTIFICATE, ""), key_pem=given.get(SIGNING_KEY, "")
    )


def refuse_new_root(given: Given) -> None:
    """Refuse a root certificate in the request that creates a cluster.

    Raises:
        InvalidError: the request contains one.
    """
    from manager.authority.rootchange import NewRoot  # noqa: PLC0415 -- late

    if new_root_from(given) != NewRoot():
        raise InvalidError(
            "a new cluster generates its own root CA: omit SigningCACert and SigningCAKey, and "
            "change the CA afterwards with: swarm ca --rotate"
        )


def cluster_spec_to_json(spec: ClusterSpec) -> Json:
    """Convert the cluster's spec to JSON."""
    return to_json(spec)


def cluster_to_json(cluster: Cluster) -> Json:
    """Convert the cluster without its join tokens, as /info shows it."""
    members: Json = {"ID": cluster.id}
    members.update(meta(cluster.version, cluster.created_at, cluster.updated_at))
    # That setting names collections and services which a user may not see.
    members["Spec"] = cluster_spec_to_json(msgspec.structs.replace(cluster.spec, reach={}))
    members["TLSInfo"] = _tls_info_to_json(cluster)
    members["RootRotationInProgress"] = cluster.root_rotation is not None
    members["DefaultAddrPool"] = list(cluster.default_address_pool)
    members["SubnetSize"] = cluster.subnet_size
    members["DataPathPort"] = cluster.data_path_port
    return members


def _tls_info_to_json(cluster: Cluster) -> Json:
    """Convert the root certificate that nodes trust, and the issuer of their certificates.

    While the root is replaced, the issuer is the new root: clients compare it with each node's
    issuer to count the nodes that have renewed their certificates.
    """
    from manager.authority.issue import issuer_names, signer_of  # noqa: PLC0415 -- late

    members = compact({"TrustRoot": cluster.root_ca_certificate_pem})
    issuer = signer_of(cluster).certificate_pem
    if issuer:
        subject, key = issuer_names(issuer)
        members["CertIssuerSubject"] = subject
        members["CertIssuerPublicKey"] = key
    return members


def swarm_to_json(cluster: Cluster) -> Json:
    """Convert the cluster with its join tokens, for GET /swarm; never log the result."""
    members = cluster_to_json(cluster) | {"Spec": cluster_spec_to_json(cluster.spec)}
    members["JoinTokens"] = {
        "Worker": cluster.join_tokens.worker,
        "Manager": cluster.join_tokens.manager,
    }
    return members
