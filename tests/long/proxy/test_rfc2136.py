"""DNS-01 with Debian's bind9, validated by pebble; and an external account binding."""

import base64
import contextlib
import shutil
import subprocess

import dns.message
import dns.query
import pytest

from manager.certificates.settings import acme_account
from tests.integration.engine.certificates.conftest import (  # noqa: F401 -- fixtures
    Pebble,
    acme,
    cluster,
    until,
    wait_for_port,
)
from tests.integration.engine.conftest import managers  # noqa: F401 -- a fixture
from tests.integration.engine.signin.conftest import free_port, web  # noqa: F401 -- a fixture

# ruff: noqa: F811 -- imported fixtures

pytestmark = pytest.mark.skipif(not shutil.which("named"), reason="needs Debian's package bind9")

PORT = free_port()
HMAC_KEY = base64.urlsafe_b64encode(b"\xff" * 32).decode().rstrip("=")
ZONE = "$TTL 1\n@ SOA ns admin 1 1 1 1 1\n@ NS ns\nns A 127.0.0.1\n"


@pytest.fixture(scope="module")
def pebble(tmp_path_factory):
    """Bind with a zone that accepts updates and one that does not, and pebble."""
    folder = tmp_path_factory.mktemp("bind")
    (folder / "key").write_bytes(subprocess.check_output(["tsig-keygen", "swarm"]))
    config = f"""include "{folder}/key"; controls {{ }};
        options {{ directory "{folder}"; pid-file none; session-keyfile none; recursion no;
        notify no; dnssec-validation no;
        listen-on port {PORT} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; }};"""
    alias = "_acme-challenge.alias CNAME alias.challenges.example.com.\n"
    for zone in ("example.com", "closed.example.com"):
        (folder / zone).write_text(ZONE + alias)
        policy = "" if "closed" in zone else "update-policy { grant swarm zonesub TXT; };"
        config += f'zone "{zone}" {{ type primary; file "{zone}"; {policy} }};'
    (folder / "named.conf").write_text(config)
    command = ["named", "-g", "-n", "1", "-c", folder / "named.conf"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as named:
        try:
            wait_for_port(PORT, named)
            binding = {"externalAccountBindingRequired": True}
            binding["externalAccountMACKeys"] = {"kid-1": HMAC_KEY}
            with contextlib.closing(Pebble(folder, PORT, **binding)) as started:
                yield started
        finally:
            named.kill()


async def enable(acme, key=None):
    """Validate all hosts by DNS-01."""
    key = key or (acme.pebble.folder / "key").read_text()
    settings = {"Server": f"127.0.0.1:{PORT}", "Key": key, "WaitSeconds": 0}
    await acme.enable(Challenge="dns", Dns=settings, ExternalAccount=f"kid-1:{HMAC_KEY}")


async def test_records_are_published_and_removed(cluster, acme):
    """A host and its wildcard share a record, and a CNAME leads to another one."""
    await enable(acme)
    hosts = ("*.a.example.com", "a.example.com", "alias.example.com")
    await cluster.route("shop", " ".join(f"{host}:80" for host in hosts))
    for host in hosts:
        await cluster.issued(host)
    for name in ("_acme-challenge.a.example.com", "alias.challenges.example.com"):
        query = dns.message.make_query(name, "TXT")
        assert dns.query.tcp(query, "127.0.0.1", 30, PORT).answer == []


async def test_failures_are_explained(cluster, acme):
    """New settings are tried at once."""
    await acme.enable()
    await cluster.route("first", "b.example.com:80")
    await until(lambda: acme_account(cluster.store.view()).retry.error)
    assert "externalAccountRequired" in (await cluster.status("b.example.com"))["Error"]
    await enable(acme, "swarm:c2VjcmV0")
    error = (await cluster.failed("b.example.com"))["Error"]
    assert ("does not accept the TSIG key swarm" in error, "c2VjcmV0" in error) == (True, False)
    await enable(acme)
    await cluster.issued("b.example.com")
    await cluster.route("second", "closed.example.com:80 elsewhere.test:80")
    assert "answered REFUSED" in (await cluster.failed("closed.example.com"))["Error"]
    assert "has no zone for" in (await cluster.failed("elsewhere.test"))["Error"]
