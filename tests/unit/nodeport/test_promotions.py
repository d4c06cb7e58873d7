"""A manager with an old state tells a promoted manager from a demoted one."""

from types import SimpleNamespace

import pytest

from manager.authority.issue import issue_certificate
from manager.authority.root import create_root
from nodeport.access.promotions import was_promoted
from pki.identity import MANAGER_ROLE, WORKER_ROLE
from proto.access.csr import new_key_and_csr
from proto.objects import ClusterSpec, NodeRole

CHANGED_AT = 1_700_000_000.5
VIEW = SimpleNamespace(
    cluster=SimpleNamespace(removed_nodes=[SimpleNamespace(id="removed")], spec=ClusterSpec()),
    nodes={
        "worker": SimpleNamespace(role=NodeRole.WORKER, updated_at=CHANGED_AT),
        "manager": SimpleNamespace(role=NodeRole.MANAGER, updated_at=CHANGED_AT),
    },
)


@pytest.mark.parametrize(
    ("node_id", "role", "issued_after", "expected"),
    [
        ("worker", MANAGER_ROLE, 0.1, True),
        ("worker", MANAGER_ROLE, -1, False),
        ("worker", WORKER_ROLE, 60, False),
        ("manager", MANAGER_ROLE, -60, True),
        ("unknown", MANAGER_ROLE, 60, True),
        ("removed", MANAGER_ROLE, 60, False),
    ],
)
def test_a_promotion_shows_in_the_certificate(node_id, role, issued_after, expected):
    """That of a demoted manager is older than its row."""
    root = create_root(CHANGED_AT - 1000)
    certificate = issue_certificate(
        root.certificate_pem,
        root.key_pem,
        new_key_and_csr()[1],
        node_id=node_id,
        role=role,
        cluster_id="c1",
        expiry_seconds=3600.0,
        now=CHANGED_AT + issued_after,
    )
    context = SimpleNamespace(auth_context=lambda: {"x509_pem_cert": [certificate]})
    assert was_promoted(VIEW, context) is expected
