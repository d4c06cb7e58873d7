"""Certificates of clients: issued, listed, revoked, and bound to the root that issued them."""

from __future__ import annotations

import random

import msgspec
import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from manager.authority.clients import is_host_to_certify, issue_for_hosts
from manager.control.clients import ClientControl, is_trusted
from pki.chain import check_chain
from pki.identity import CLIENT_ROLE, MANAGER_ROLE, Credentials, read_identity
from proto.access.csr import new_key_and_csr
from proto.errors import (
    InvalidError,
    NameConflictError,
    NotFoundError,
    UnavailableError,
)
from proto.objects import RootRotation

_, CSR = new_key_and_csr()


@pytest.fixture
def clients(store):
    """Give the operations on clients."""
    return ClientControl(store, random.Random(1))


async def test_a_certificate_is_only_for_clients(clients, cluster, clock):
    """It names an organizational unit that no node has, and serves no server."""
    issued = await clients.create("alice", CSR, expiry_seconds=600)

    identity = read_identity(issued.certificate_pem)
    found = x509.load_pem_x509_certificate(issued.certificate_pem)
    usages = found.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    check_chain(issued.certificate_pem, issued.roots_pem, "the certificate")
    assert (identity.node_id, identity.role) == (issued.id, CLIENT_ROLE)
    assert identity.cluster_id == cluster.id
    assert identity.valid_until == clock.now + 600
    assert list(usages) == [ExtendedKeyUsageOID.CLIENT_AUTH]


async def test_a_name_is_free_after_revocation_and_expiry(clients, clock):
    """But not as long as a certificate with the name is accepted."""
    first = await clients.create("alice", CSR, expiry_seconds=600)
    with pytest.raises(NameConflictError, match="client alice already exists"):
        await clients.create("alice", CSR)
    await clients.revoke("alice")
    assert clients.find(first.id) is None
    second = await clients.create("alice", CSR, expiry_seconds=600)
    clock.now += 601

    third = await clients.create("alice", CSR)

    assert [row.id for row in clients.all()] == [third.id]
    assert third.id != second.id


async def test_a_second_attempt_issues_the_certificate_again(clients):
    """The answer of the first one was lost in a fail-over; the ID is the same."""
    for _ in range(2):
        issued = await clients.create("alice", CSR, client_id="drawnbefore")

    assert [row.id for row in clients.all()] == ["drawnbefore"]
    assert read_identity(issued.certificate_pem).node_id == "drawnbefore"


@pytest.mark.parametrize(
    ("name", "csr", "seconds", "sentence"),
    [
        ("a b", CSR, 60, "invalid client name"),
        ("", CSR, 60, "name must be provided"),
        ("a", b"nonsense", 60, "the certificate request cannot be read"),
        ("a", CSR, 0, "between one second and ten years"),
        ("a", CSR, float("nan"), "between one second and ten years"),
        ("a", CSR, 1e12, "between one second and ten years"),
    ],
)
async def test_wrong_requests_are_refused(clients, name, csr, seconds, sentence):
    """Nothing is stored then."""
    with pytest.raises(InvalidError, match=sentence):
        await clients.create(name, csr, expiry_seconds=seconds)

    assert clients.all() == []


async def test_who_has_no_certificate_cannot_lose_it(clients):
    """The sentence names what was looked for."""
    with pytest.raises(NotFoundError, match="client bob not found"):
        await clients.revoke("bob")


async def test_a_renewed_certificate_takes_the_place_of_the_former(clients):
    """Under the same name; the former one is revoked, and others stay."""
    await clients.create("bob", CSR)
    first = await clients.create("alice", CSR)
    second = await clients.create("alice", CSR, renews=True)
    assert clients.find(first.id) is None
    assert [row.name for row in clients.all()] == ["alice", "bob"]
    assert clients.get("alice").id == second.id


async def test_a_replaced_root_takes_its_clients_along(clients, store, other_root):
    """During the rotation the cluster trusts both roots, after it the new one alone."""
    await clients.create("old", CSR)
    cluster, new = store.view().require_cluster(), other_root
    rotation = RootRotation(certificate_pem=new.certificate_pem, key_pem=new.key_pem)
    during = msgspec.structs.replace(cluster, root_rotation=rotation)
    after = msgspec.structs.replace(cluster, root_ca_certificate_pem=new.certificate_pem)
    await store.update(lambda tx: tx.update(during))
    await clients.create("recent", CSR)

    trusted = [[is_trusted(row, one) for row in clients.all()] for one in (during, after)]

    assert trusted == [[True, True], [False, True]]


async def test_an_external_authority_issues_none(clients, store):
    """The cluster does not have the key that would sign them."""
    cluster = store.view().require_cluster()
    await store.update(lambda tx: tx.update(msgspec.structs.replace(cluster, root_ca_key_pem="")))

    with pytest.raises(UnavailableError, match="an external CA holds the root CA key"):
        await clients.create("alice", CSR)


@pytest.mark.parametrize(
    ("host", "is_allowed"),
    [
        ("manager.example.com", True),
        ("10.0.0.7", True),
        ("fd00::7", True),
        ("my_host", True),
        ("swarm-manager", False),
        ("SWARM-WORKER", False),
        ("cluster1", False),
        ("node1.swarm-manager.cluster1", False),
        ("a\nb", False),
        ("*", False),
        ("a..b", False),
        ("x" * 254, False),
        ("", False),
    ],
)
def test_a_manager_answers_to_no_name_of_a_node(cluster, host, is_allowed):
    """By these names nodes make sure that the right one answers."""
    assert is_host_to_certify(cluster, host) is is_allowed


def test_a_certificate_for_hosts_serves_no_client(cluster, issue, clock):
    """It has the manager's own key, and ends with the manager's certificate."""
    own = issue(role=MANAGER_ROLE)

    found = issue_for_hosts(cluster, own, ("m.example", "10.0.0.7"), clock.now)

    assert isinstance(found, Credentials)
    certificate = x509.load_pem_x509_certificate(found.certificate_pem)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert names.get_values_for_type(x509.DNSName) == ["m.example"]
    assert [str(one) for one in names.get_values_for_type(x509.IPAddress)] == ["10.0.0.7"]
    assert list(usages) == [ExtendedKeyUsageOID.SERVER_AUTH]
    assert found.key_pem == own.key_pem
    until = read_identity(own.certificate_pem).valid_until
    assert read_identity(found.certificate_pem).valid_until == until
