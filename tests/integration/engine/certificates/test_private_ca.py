"""The private CA, for routes and for the managers' HTTPS port."""

import asyncio
import contextlib
import ssl

from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from node.managers.web import WebKeeper
from pki.chain import load_certificates
from proto.objects import ManagedCertificate
from tests.integration.engine.certificates.conftest import until
from tests.integration.engine.signin.conftest import PASSWORD

DAY = 86_400


async def test_certificates_are_issued_renewed_and_deleted(cluster):
    """They pass the checks of the web's PKI, and the nodes' CA has no part in them."""
    await cluster.enable()
    hosts = ["*.apps.internal", f"{'a' * 63}.{'b' * 63}.test", *(f"h{i}.test" for i in range(250))]
    await cluster.route("shop", " ".join(f"{host}:80" for host in hosts))
    await until(lambda: len(cluster.store.view().table(ManagedCertificate)) == len(hosts))
    ca_pem = await cluster.web.run("swarm", "proxy", "ca")
    assert ca_pem != cluster.web.ca_pem
    policy = PolicyBuilder().store(Store(load_certificates(ca_pem.encode(), "")))
    for host in hosts[:3]:
        (leaf,) = load_certificates(cluster.served(host).chain_pem.encode(), "")
        verifier = policy.build_server_verifier(x509.DNSName(host.replace("*", "x")))
        assert len(verifier.verify(leaf, [])) == 2
    first = cluster.served("h1.test")
    await cluster.fail_over(61 * DAY)
    await until(lambda: cluster.served("h1.test") != first)
    await cluster.web.admin("DELETE", "/services/shop")
    await until(lambda: not len(cluster.store.view().table(ManagedCertificate)))


async def test_root_is_valid_only_for_reserved_suffixes_and_named_domains(cluster):
    """OpenSSL enforces that, whatever the CA's key has signed."""
    web, hosts = cluster.web, ("wiki.internal", "a.shop.org", "shop.org", "myshop.org", "bank.com")
    await cluster.enable()
    await cluster.route("shop", " ".join(f"{host}:80" for host in hosts))
    await until(lambda: len(cluster.store.view().table(ManagedCertificate)) == len(hosts))

    async def list_trusted(*options):
        process = await web.start("swarm", "proxy", "ca", *options)
        root, warning = (data.decode() for data in await process.communicate())
        assert "not valid for" in warning
        assert "bank.com" in warning
        return [host for host in hosts if is_trusted(root, cluster.served(host), web.folder)]

    assert await list_trusted() == ["wiki.internal"]
    assert await list_trusted("--domain", "Shop.org") == list(hosts[:3])
    assert "not a DNS name" in await web.run("swarm", "proxy", "ca", "--domain", ".", fails=True)


def is_trusted(root, served, folder):
    """Tell whether a client with a root completes a handshake with a host."""
    (folder / "served.pem").write_text(served.chain_pem + served.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "served.pem")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = context.wrap_bio(up, down, server_side=True)
    client = ssl.create_default_context(cadata=root).wrap_bio(down, up, server_hostname=served.host)
    for side in (client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError as error:
        if error.verify_message != "permitted subtree violation":
            raise
        return False
    return True


async def test_users_see_only_their_certificates(cluster):
    """They can read the CA, but neither set a hook nor renew."""
    web = cluster.web
    await cluster.enable()
    await cluster.route("shop", "shop.test:80")
    alice = await web.user("alice")
    assert (await web.ask("GET", "/proxy/v1/certificates", by=alice)).json() == []
    assert await web.status(alice, "/proxy/v1/ca") == 200
    issuer = {"Directory": "https://localhost:1/dir", "Dns": {"Hook": "/bin/true"}}
    assert (await web.ask("POST", "/proxy/v1", {"Issuer": issuer}, by=alice)).status == 403
    renewal = await web.ask("POST", "/proxy/v1/certificates/renew?host=shop.test", by=alice)
    assert renewal.status == 403


async def test_https_port_serves_and_renews_its_certificate(cluster, monkeypatch):
    """Addresses keep the cluster's own CA, and a user can sign in by the name."""
    web = cluster.web
    body = {"Port": web.number, "CertificateFor": "localhost"}
    assert b"swarm proxy enable" in (await web.admin("POST", "/web/v1", body, 400)).body
    await web.user("alice")
    await cluster.enable()
    await web.admin("POST", "/web/v1", body)
    ca_pem = (await web.admin("GET", "/proxy/v1/ca")).json()["Certificate"]
    keeper = WebKeeper(None, None, web.state)
    monkeypatch.setattr(keeper, "_port", web.port)
    task = asyncio.create_task(keeper.run(cluster.store, "127.0.0.1:2377"))

    async def presented(former):
        await until(lambda: (now := web.port._certificate) and now.chain_pem != former)
        context = ssl.create_default_context(cadata=ca_pem)
        _, writer = await asyncio.open_connection(
            "127.0.0.1", web.number, ssl=context, server_hostname="localhost"
        )
        found = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.transport.abort()
        return ssl.DER_cert_to_PEM_cert(found)

    try:
        first = await presented("")
        await web.run("swarm", "certificate", "renew", "localhost")
        assert await presented(first) == cluster.row("localhost", "cluster").chain_pem
        assert (await web.ask("GET", "/signin/v1")).json()["CA"] == web.ca_pem
        fingerprint = (await web.admin("GET", "/web/v1")).json()["HostFingerprint"]
        login = ("swarm", "context", "login", f"localhost:{web.number}", "--username", "alice")
        await web.run(*login, "--password-stdin", "--fingerprint", fingerprint, data=PASSWORD)
        assert await web.run("swarm", "-c", "localhost", "proxy", "ca") == ca_pem
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
