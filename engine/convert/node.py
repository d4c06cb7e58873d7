"""Converts nodes and their specs from and to JSON. Pure."""

from __future__ import annotations

from typing import Any

from engine.convert.common import Json, compact, meta
from engine.convert.wire import decoded
from engine.schema.words import word_of
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from pki.tokens import root_digest
from proto.objects import (
    Cluster,
    Node,
    NodeDescription,
    NodeSpec,
    Platform,
    TLSInfo,
    root_certificates_pem,
)
from proto.text import printable


def node_spec_of(value: Any) -> NodeSpec:
    """Read the spec of a node from decoded JSON.

    Raises:
        InvalidError: a member has a wrong type or an unknown value.
    """
    return decoded(value, NodeSpec)


def node_to_json(node: Node, cluster: Cluster | None = None) -> Json:
    """Convert a node to JSON. As in the Engine, `Spec.Role` is the role that the node shall have.

    Args:
        node: the node.
        cluster: the cluster, which has the root certificates; the node only has a digest.
    """
    members: Json = {"ID": node.id}
    members.update(meta(node.version, node.created_at, node.updated_at))
    members["Spec"] = to_json(node.spec)
    members["Description"] = _description_to_json(node.description)
    members["Description"]["TLSInfo"] = _tls_info_to_json(node.tls_info, cluster)
    messages = (node.status.message, node.unreachable.problem if node.unreachable else "")
    members["Status"] = compact(
        {
            "State": word_of(node.status.state),
            "Message": printable("; ".join(filter(None, messages))),
            "Addr": printable(node.status.addr),
            "HeldUntil": rfc3339(node.absence.held_until) if node.absence and node.is_held else "",
            "RebootNeeded": printable(node.description.boot.need if node.description.boot else ""),
            "RebootStep": node.reboot.step.value if node.reboot else "",
        }
    )
    if node.manager_status is not None:
        members["ManagerStatus"] = compact(
            {
                "Leader": node.manager_status.is_leader,
                "Reachability": word_of(node.manager_status.reachability),
                "Addr": printable(node.manager_status.addr),
            }
        )
    if node.collection:
        members["Collection"] = node.collection
    return members


def platform_to_json(platform: Platform) -> Json:
    """Convert a platform; both members are always there."""
    return {"Architecture": printable(platform.architecture), "OS": printable(platform.os)}


def _description_to_json(description: NodeDescription) -> Json:
    engine = description.engine
    return {
        "Hostname": printable(description.hostname),
        "Platform": platform_to_json(description.platform),
        "Resources": to_json(description.resources),
        "Engine": compact(
            {
                "EngineVersion": printable(engine.version),
                "Labels": {printable(k): printable(v) for k, v in engine.labels.items()},
                "Plugins": [
                    {"Type": printable(kind), "Name": printable(name)}
                    for kind, name in engine.plugins
                ],
            }
        ),
    }


def _tls_info_to_json(info: TLSInfo | None, cluster: Cluster | None) -> Json:
    """Convert the issuer of a node's certificate and the root that the node trusts.

    The root is omitted if the cluster does not have that certificate any more.
    """
    if info is None:
        return {}
    trusted = ""
    if cluster is not None:
        for roots in (cluster.root_ca_certificate_pem, root_certificates_pem(cluster)):
            if info.trust_root_digest == root_digest(roots):
                trusted = roots
    return compact(
        {
            "TrustRoot": trusted,
            "CertIssuerSubject": info.issuer_subject,
            "CertIssuerPublicKey": info.issuer_public_key,
        }
    )
