"""The pure rules of pulls: JSON, platforms, endpoints, proxies and challenges."""

import base64
import json
import subprocess
import sys

import pytest
from yarl import URL

from engine.http.requests import registry_auth_in
from node.settings.dockerdkeys import arguments_of
from node.settings.options import parse_options
from node.settings.proxies import shown_proxies
from proto.errors import InvalidError, NotFoundError
from proto.images.oci import Descriptor, PlatformField
from proto.images.references import parse_reference
from tests.support.packages import ROOT
from worker.images.distribution.auth import Challenge, challenge_of
from worker.images.distribution.endpoints import RegistryRules
from worker.images.distribution.proxies import proxy_for
from worker.images.formats.config import (
    ImagePlatform,
    host_platform,
    parse_config,
    with_cpu_variant,
)
from worker.images.formats.manifests import choose_platform
from worker.images.registriesconf import parse_registries, registries_text

DIGEST = "sha256:" + "0" * 64
CONF = """
[[registry]]
prefix = "example.com/team"
location = "internal.example.com/moved"
[[registry.mirror]]
location = "digests.example.com"
pull-from-mirror = "digest-only"
[[registry]]
prefix = "*.lan"
insecure = true
[[registry]]
location = "bad.example.com"
blocked = true
[[registry]]
location = "docker.io"
[[registry.mirror]]
location = "first.example.com"
"""


def test_configurations_are_read_as_go_reads_them():
    """Names in any case, a string for a list, and null for the zero value."""
    settings = {
        "cmd": "run it",
        "ENTRYPOINT": "/bin/app",
        "env": ["A=b"],
        "User": "0",
        "user": "1000",
        "labels": {"Mixed": None},
        "healthcheck": {"test": ["CMD", "true"], "retries": None},
    }
    data = json.dumps({"Config": settings, "OS": "linux", "architecture": None}).encode()
    config = parse_config(data, "x").config
    assert (config.entrypoint, config.cmd) == (("/bin/app",), ("run it",))
    assert (config.env, config.user, config.labels) == (("A=b",), "1000", {"Mixed": ""})
    assert config.healthcheck.test == ("CMD", "true")


def test_a_stored_configuration_stays_readable():
    """A new image with the same fault is rejected, as by Docker."""
    data = b'{"config": {"user": 5, "Cmd": ["x"]}}'
    assert parse_config(data, "x", is_stored=True).config.cmd == ("x",)
    with pytest.raises(InvalidError, match="User"):
        parse_config(data, "x")


@pytest.mark.parametrize(
    ("wanted", "offered", "expected"),
    [
        ("amd64", "amd64/v3 amd64/v2", "amd64/v2"),
        ("amd64", "amd64/v2 amd64", "amd64"),
        ("amd64/v3", "amd64 amd64/v2 amd64/v4", "amd64/v2"),
        ("amd64/v1", "amd64/v2", None),
        ("amd64/v2", "arm64 386", "386"),
        ("arm64/v8", "arm/v6 arm/v7 amd64", "arm/v7"),
        ("arm/v6", "arm/v7 arm64", None),
    ],
)
def test_platform_variants(wanted, offered, expected):
    """The best variant that the processor runs, or else its 32-bit architecture."""
    entries = []
    for text in offered.split():
        name, _, variant = text.partition("/")
        entries.append(Descriptor(digest=text, platform=PlatformField(name, "linux", variant)))
    platform = ImagePlatform("linux", *wanted.split("/"))
    if expected is None:
        with pytest.raises(NotFoundError):
            choose_platform(entries, platform, "x")
    else:
        assert choose_platform(entries, platform, "x").digest == expected


def test_the_level_of_a_processor():
    """A level needs all lower ones."""
    v2 = frozenset({"cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3"})
    assert with_cpu_variant(host_platform("x86_64"), v2 | {"avx512f"}).variant == "v2"
    assert with_cpu_variant(host_platform("x86_64"), v2 - {"pni"}).variant == "v1"


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("example.com/team/a:1", ["internal.example.com/moved/a"]),
        (f"example.com/team/a@{DIGEST}", ["digests.example.com/a", "internal.example.com/moved/a"]),
        ("example.com/teams:1", ["example.com/teams"]),
        ("hub.lan:5000/a:1", ["hub.lan:5000/a insecure"]),
        ("bad.example.com:5000/a:1", ["bad.example.com:5000/a"]),
        (
            "a:1",
            [f"{host}/library/a" for host in ("first.example.com", "m", "registry-1.docker.io")],
        ),
    ],
)
def test_endpoints(name, expected):
    """The machine's file, here as a Windows editor saves it, is combined with the options."""
    text = registries_text(CONF, ["https://m"], []).replace("\n", "\r\n")
    rules = RegistryRules([parse_registries(text.encode("utf-8-sig"), "x")])
    assert [
        f"{endpoint.authority}/{endpoint.repository}{' insecure' * endpoint.is_insecure}"
        for endpoint in rules.endpoints(parse_reference(name))
    ] == expected
    with pytest.raises(InvalidError, match="blocked"):
        rules.endpoints(parse_reference("bad.example.com/a:1"))


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_direct"),
    [
        ("", "localhost:5000", True),
        ("", "[::1]", True),
        ("*", "a.example", True),
        ("x, Example", "a.example", True),
        (".a.example", "a.example", False),
        ("ample", "a.example", False),
        ("a.example:5000", "a.example", False),
        ("a.example:443", "a.example", True),
        ("10.0.0.0/8", "10.1.2.3:5000", True),
        ("10.0.0.0/8,fd00::/8", "[fd00::1]", True),
        ("10.0.0.0/8", "11.0.0.1", False),
    ],
)
def test_no_proxy(no_proxy, host, is_direct):
    """The forms that dockerd understands."""
    found = proxy_for(URL(f"https://{host}"), {"https_proxy": "proxy:3128", "NO_PROXY": no_proxy})
    assert found == (None if is_direct else URL("http://proxy:3128"))


def test_the_proxy_keys_of_dockerd():
    """They become the daemon's variables, whose password is never shown."""
    file = {"proxies": {"https-proxy": "http://u:secret@proxy", "no-proxy": "a"}}
    arguments, ignored = arguments_of(json.dumps(file).encode())
    config = parse_options(arguments)
    assert ignored == ()
    assert shown_proxies(config.proxies.environment()) == ("", "http://xxxxx:xxxxx@proxy", "a")
    assert "secret" not in repr(config)


def test_challenges():
    """Bearer is preferred, wherever it is."""
    headers = ['Negotiate, Basic realm="a, Bearer"', r'bearer Realm="https://t/\"",service=s']
    assert challenge_of(headers) == Challenge("bearer", 'https://t/"', "s")
    assert challenge_of(["Basic"]) == Challenge("basic")
    assert challenge_of(["Negotiate"]) is None


def test_a_registry_token_in_the_header():
    """docker-py writes the names in another case than the docker client."""
    header = base64.urlsafe_b64encode(b'{"RegistryToken": "t", "username": null}').decode()
    assert registry_auth_in(header).registry_token == "t"


def test_the_daemon_does_not_load_the_client():
    """An idle daemon's memory is measured."""
    code = "import sys, node.main; print([m for m in sys.modules if 'images.distribution' in m])"
    assert subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True) == "[]\n"
