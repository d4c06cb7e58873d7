"""Recognizes a manager whose promotion this manager has missed.

The entry with that promotion may only come from the promoted manager itself, as the leader. Its
certificate tells it from a demoted one: that was issued before the last change of the node's row.
"""

from __future__ import annotations

from cryptography import x509

from nodeport.access.peer import Calls, identity_of
from nodeport.access.revocation import View
from pki.clocks import BACKDATE_SECONDS
from proto.objects import NodeRole


def was_promoted(view: View, context: Calls) -> bool:
    """Tell whether a caller is a manager by this state, or has become one after it."""
    identity = identity_of(context)
    removed = view.cluster.removed_nodes if view.cluster is not None else ()
    if not identity.is_manager or any(node.id == identity.node_id for node in removed):
        return False
    node = view.nodes.get(identity.node_id)
    if node is None or node.role is NodeRole.MANAGER:
        return True
    certificate = x509.load_pem_x509_certificate(
        next(iter(context.auth_context()["x509_pem_cert"]))
    )
    # Certificates have whole seconds. An external CA may not backdate them.
    is_external = view.cluster is not None and view.cluster.spec.external_cas
    backdate = 0 if is_external else BACKDATE_SECONDS
    return certificate.not_valid_before_utc.timestamp() + backdate >= int(node.updated_at)
