"""Which registry a client means that logs in."""

import pytest

from engine.routes.images.login import registry_domain
from proto.errors import InvalidError


@pytest.mark.parametrize(
    ("address", "domain"),
    [
        ("https://index.docker.io/v1/", "docker.io"),
        ("", "docker.io"),
        ("registry.example.com", "registry.example.com"),
        ("http://127.0.0.1:5000", "127.0.0.1:5000"),
        ("localhost:5000/v2/", "localhost:5000"),
        ("[::1]:5000", "[::1]:5000"),
    ],
)
def test_addresses_as_clients_send_them(address, domain):
    """Docker Hub has a name of its own."""
    assert domain == registry_domain(address)


@pytest.mark.parametrize("address", ["-oProxy", "a b.c", "host", "a\nb.c"])
def test_what_is_no_registry(address):
    """It would reach the arguments of a program."""
    with pytest.raises(InvalidError, match="is not a registry: use"):
        registry_domain(address)
