"""The issuer's settings, the sources of certificates, users' own ones, and their schedule."""

import pytest
from cryptography.hazmat.primitives import serialization

from manager.certificates import privateca, schedule
from manager.certificates.dnssettings import read_tsig_key
from manager.certificates.hosts import certificate_statuses, host_certificates, sources_of
from manager.certificates.reports import certificate_checks
from manager.certificates.schedule import renewal_time
from manager.certificates.settings import changed_settings
from manager.certificates.supplied import read_supplied
from manager.control import proxy
from manager.controllers.certificates.acmeclient import retry_after
from manager.proxy.table import route_table
from pki.chain import load_signing_key
from proto.errors import InvalidError
from proto.objects import FileSpec, IssuerSettings, ManagedCertificate
from proto.objects.certificates import AcmeRetry
from proto.routing.issuer import LETS_ENCRYPT, DnsChange, IssuerChange
from proto.routing.proxywire import ProxySpec
from tests.unit.access.conftest import replace
from tests.unit.access.test_routes import plant, routed

NOW, DAY = 1_800_000_000.0, 86_400
URL = "https://ca.test/dir"
CA = privateca.create_ca("test", NOW)
OWN, OTHER = privateca.issue(CA, ["*.shop.test", "other.test"], NOW)
CHAIN = OWN.chain_pem + CA.certificate_pem
BOTH = (CHAIN + OWN.key_pem).encode()
ENCRYPTED = load_signing_key(OWN.key_pem.encode(), "").private_bytes(
    serialization.Encoding.PEM,
    serialization.PrivateFormat.PKCS8,
    serialization.BestAvailableEncryption(b"secret"),
)


async def enable(world, **issuer):
    """Enable the proxy. No loop runs, so nothing is ordered."""
    spec = ProxySpec(issuer=IssuerChange(**issuer))
    await world.control.transact(lambda tx: proxy.enable(tx, spec))


@pytest.mark.parametrize(
    "data",
    [
        BOTH,
        (OWN.key_pem + CA.certificate_pem + OTHER.chain_pem + OWN.chain_pem * 2).encode(),
        BOTH.decode().replace("\n", "\r\n").encode(),
        CHAIN.encode("utf-8-sig") + OWN.key_pem.encode("utf-8-sig"),
        b"Bag Attributes: caf\xe9\n  " + BOTH.replace(b"\n", b" \n  "),
        (CHAIN.strip() + OWN.key_pem.strip()).encode(),
    ],
    ids=["clean", "any order", "CRLF", "two BOMs", "indented", "no line ends"],
)
def test_supplied_certificate_is_normalized(data):
    """HAProxy gets the same text for each."""
    found = read_supplied(data, data)
    assert (found.problem, found.chain_pem, found.key_pem) == ("", CHAIN, OWN.key_pem)


@pytest.mark.parametrize(
    ("text", "host", "reason"),
    [
        (CHAIN, "a.shop.test", "no PEM private key"),
        (OWN.key_pem, "a.shop.test", "no valid PEM certificate"),
        (CHAIN + OTHER.key_pem, "a.shop.test", "does not belong"),
        (CHAIN + ENCRYPTED.decode(), "a.shop.test", "is encrypted"),
        (CHAIN + OWN.key_pem[:80] + OWN.key_pem[-40:], "a.shop.test", "is damaged"),
        (CHAIN * 9 + OWN.key_pem, "a.shop.test", "more than 16"),
        (CA.certificate_pem + CA.key_pem, "a.shop.test", "no subject alternative name"),
        (BOTH.decode(), "shop.test", "is not for shop.test"),
        (BOTH.decode(), "a.b.shop.test", "is not for a.b.shop.test"),
    ],
    ids=range(9),
)
async def test_unusable_certificate_is_rejected(world, text, host, reason):
    """One that is stored nevertheless gets the reason as its status."""
    await enable(world)
    await world.control.secrets.create(FileSpec("tls", {}, text.encode()))
    spec = routed("web", f"{host}:80,cert=tls")
    with pytest.raises(InvalidError, match=reason):
        await world.control.services.create(spec)
    await plant(world, spec)
    status = certificate_statuses(world.view, route_table(world.view), NOW)[host]
    assert (status.state, reason in status.message) == ("failed", True)


async def test_supplied_certificate_is_served_and_watched(world):
    """Its secret cannot be broken, and the doctor sees its end coming."""
    await enable(world)
    await world.control.secrets.create(FileSpec("tls", {}, BOTH))
    await world.control.services.create(routed("web", "a.shop.test:80 a.shop.test/x:80,cert=tls"))
    assert host_certificates(world.view, route_table(world.view))["a.shop.test"].chain_pem == CHAIN
    version = world.control.secrets.get("tls").version
    with pytest.raises(InvalidError, match="no PEM private key"):
        await world.control.secrets.update("tls", version, FileSpec("tls", {}, CHAIN.encode()))
    grades = [certificate_checks(world.view, NOW + days * DAY)[0].grade for days in (-1, 0, 80, 91)]
    assert grades == ["failure", "ok", "warning", "failure"]


async def test_sources(world):
    """Let's Encrypt is never asked for a private name, or for a host whose secret is missing."""
    await enable(world, email="ops@example.com")
    hosts = (
        "a.example.com:80 db.internal:80 wiki:80 *.example.com:80 b.example.com:80,issuer=cluster"
    )
    await plant(world, routed("web", f"{hosts} c.example.com:80,cert=gone"))
    sources = sources_of(world.view, route_table(world.view))
    assert {host: (found.issuer, found.problem[:23]) for host, found in sources.items()} == {
        "a.example.com": ("acme", ""),
        "*.example.com": ("acme", "a wildcard needs DNS-01"),
        "b.example.com": ("cluster", ""),
        "c.example.com": ("secret", 'secret "gone" not found'),
        "db.internal": ("cluster", ""),
        "wiki": ("cluster", ""),
    }


def test_settings_are_kept_or_implied():
    """Nothing that belongs to one server goes to the next."""
    assert changed_settings(IssuerSettings(), IssuerChange()) == IssuerSettings()
    assert changed_settings(IssuerSettings(), IssuerChange(email="a@b.c")).directory == LETS_ENCRYPT
    dns = DnsChange(server="NS.test", key="k:c2VjcmV0")
    change = IssuerChange(directory=URL, external_account="id:c2VjcmV0", dns=dns)
    first = changed_settings(IssuerSettings(), change)
    assert (first.default, first.dns.server) == ("acme", "ns.test:53")
    assert "c2VjcmV0" not in repr((first, first.dns, change, dns))
    assert changed_settings(first, IssuerChange(email="a@b.c")) == replace(first, email="a@b.c")
    assert changed_settings(first, IssuerChange(directory=URL + "2")).eab_key == ""
    assert changed_settings(first, IssuerChange(dns=DnsChange(hook="/h"))).dns.key_secret == ""


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"directory": "", "default": "acme"}, "needs a server"),
        ({"default": "vault"}, "invalid issuer"),
        ({"email": "a@b.c,d@e.f"}, "invalid email"),
        ({"directory": "http://ca.test/dir"}, "https://"),
        ({"directory": "https://me:hunter2@ca.test/"}, "https://"),
        ({"directory": "https://[ca.test"}, "https://"),
        ({"certificate_authority": "hunter2"}, "not a PEM"),
        ({"challenge": "dns"}, "needs --dns-provider"),
        ({"external_account": "hunter2"}, "KEY_ID:HMAC_KEY"),
        ({"dns": DnsChange(hook="hook.sh")}, "absolute path"),
        ({"dns": DnsChange(hook="/h", server="ns")}, "only one of"),
        ({"dns": DnsChange(hook="/h", wait_seconds=1e9)}, "from 0 to"),
        ({"dns": DnsChange(server="ns")}, "needs a TSIG key"),
        ({"dns": DnsChange(server="ns", key="hunter2")}, "tsig-keygen"),
        ({"dns": DnsChange(server="ns", key="hunter2:k:c2VjcmV0")}, "algorithm"),
    ],
)
def test_invalid_settings(change, reason):
    """No error repeats what may be a secret."""
    with pytest.raises(InvalidError, match=reason) as caught:
        changed_settings(IssuerSettings(directory=URL), IssuerChange(**change))
    assert "hunter2" not in caught.value.message


@pytest.mark.parametrize(
    "text",
    [
        'key "k.test" {\r\n\talgorithm hmac-sha512;\r\n\tsecret "//8=";\r\n};\r\n',
        '# Ours.\nkey k.test { secret "//8="; algorithm "HMAC-SHA512"; };',
        "hmac-sha512:k.test://8=\n",
    ],
)
def test_tsig_key_formats(text):
    """Those of BIND's configuration and of `nsupdate -y`."""
    assert read_tsig_key(text) == ("k.test", "hmac-sha512", "//8=")


@pytest.mark.parametrize("days", [0.01, 6, 45, 398])
def test_renewal_is_a_share_of_the_lifetime(days):
    """A server can move it, but not to the very end."""
    row = replace(OWN, not_before=NOW, not_after=NOW + days * DAY)
    assert 0.6 <= (schedule.with_renewal(row, NOW).renew_at - NOW) / (days * DAY) <= 2 / 3
    late = schedule.with_renewal_info(row, (row.not_after, row.not_after + 1), 1, NOW)
    assert (late.renew_at, late.check_at) == (pytest.approx(NOW + 0.9 * days * DAY), NOW + 60)


def test_backoff_stays_within_five_failed_validations_an_hour():
    """New settings end it, but only a new server ends a Retry-After."""
    settings, retry, times = IssuerSettings(version=1, directory=URL), AcmeRetry(), [NOW]
    for _ in range(8):
        retry = schedule.after_failure(retry, settings, times[-1], error="no", reason="rejected")
        times.append(schedule.retry_time(retry, settings))
    assert sum(at < NOW + 3600 for at in times) == 5
    changed = replace(settings, version=2)
    assert schedule.retry_time(retry, changed) == 0
    retry = schedule.after_failure(retry, settings, NOW, error="no", reason="", retry_seconds=DAY)
    assert schedule.retry_time(retry, changed) == NOW + DAY
    assert schedule.retry_time(retry, replace(changed, directory=URL + "2")) == 0
    unused = ManagedCertificate("acme/a.test", retry=retry)
    assert [schedule.is_obsolete(unused, NOW + days * DAY) for days in (0.9, 1)] == [False, True]


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("120", 120), ("Fri, 15 Jan 2027 09:00:00 GMT", 3600), ("", 0), ("-5", 0), ("soon", 0)],
)
def test_retry_after(text, seconds):
    """It is a number of seconds or a date."""
    assert retry_after(text, NOW) == seconds


def test_staging_directory_replaces_no_trusted_certificate():
    """The way back orders only those that it has issued."""
    live = IssuerSettings(directory="https://acme-v02.api.letsencrypt.org/directory")
    staging = IssuerSettings(directory="https://acme-staging-v02.api.letsencrypt.org/directory")
    other = IssuerSettings(directory="https://acme.example.com/directory")

    def list_times(issuer):
        fields = {"chain_pem": "chain", "renew_at": 60.0, "not_after": 90.0}
        row = ManagedCertificate(id="acme/a", directory=issuer.directory, **fields)
        return [renewal_time(row, settings) for settings in (live, staging, other)]

    assert (list_times(live), list_times(staging)) == ([60, 90, 0], [0, 60, 0])
