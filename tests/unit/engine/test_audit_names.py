"""Records name their objects as a person would."""

import pytest

from engine.audit.naming import name_object
from engine.convert.registry import WireRepositoryChange, WireRule
from engine.gate.call import Call
from engine.gate.policy import Resource
from engine.imagestore.registry import table
from engine.interfaces.principal import Principal
from engine.server.app import ROUTES

MANIFEST = "/v2/{name}/manifests/{reference}"


@pytest.mark.parametrize(
    ("request_line", "name", "details", "expected"),
    [
        (f"PUT {MANIFEST}", "ops/shop", {"tag": "v1"}, "ops/shop:v1"),
        (f"DELETE {MANIFEST}", "ops/shop", {"digest": "sha256:12"}, "ops/shop@sha256:12"),
        ("POST /signin/v1/password", "", {}, "alice"),
        ("POST /replication/v1/volumes/migrate", "", {"node": "w1", "volume": "db"}, "db"),
        ("DELETE /alerts/v1/channels/{name}", "", {"channel": "ops"}, "ops"),
        ("POST /backups/v1/target/keys", "", {}, "backups target keys"),
        ("DELETE /backups/v1/target", "", {}, "backups target (removed)"),
        ("POST /swarm/init", "", {}, ""),
    ],
)
def test_object_has_a_name(request_line, name, details, expected):
    """Also if its route acts on a whole kind."""
    (route,) = (row for row in ROUTES if f"{row.method} {row.pattern}" == request_line)
    call = Call(route)
    call.principal = Principal("user", "1", "alice")
    call.resource, call.details = Resource(route.resource.kind, name=name), details
    assert name_object(call) == expected


def test_details_are_not_python():
    """Lists have commas, as in the other records."""
    asked = WireRepositoryChange(
        public=True, immutable_tags=("v*", "1.*"), retention=(WireRule(keep_last=3),)
    )
    assert table._settings(None, asked) == {
        "collection": "",
        "public": "true",
        "immutable-tags": "v*,1.*",
        "retention": "*:last=3:seconds=0",
    }
