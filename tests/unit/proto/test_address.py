"""A host and a port in one text."""

from ipaddress import ip_address

import pytest

from proto.errors import InvalidError
from proto.parsing.address import ip_of, join_port, split_port


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.0.0.5", ("10.0.0.5", 2377)),
        ("10.0.0.5:99", ("10.0.0.5", 99)),
        ("eth0:99", ("eth0", 99)),
        ("manager.example", ("manager.example", 2377)),
        ("[fd00::1]:99", ("fd00::1", 99)),
        ("fd00::1", ("fd00::1", 2377)),
        ("[fd00::1]", ("fd00::1", 2377)),
        ("[fe80::1%eth0]:99", ("fe80::1%eth0", 99)),
        ("fe80::1%eth0", ("fe80::1%eth0", 2377)),
    ],
)
def test_the_port_is_optional(text, expected):
    """IPv6 needs brackets only with one, and keeps its zone."""
    assert expected == split_port(text, "address")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "has no host"),
        (":99", "has no host"),
        ("10.0.0.5:0", '"0" is not a port'),
        ("10.0.0.5:65536", '"65536" is not a port'),
        ("10.0.0.5:x", '"x" is not a port'),
        ("10.0.0.5:", '"" is not a port'),
        ("10.0.0.5:²", "is not a port"),
        ("10.0.0.5:" + "9" * 5000, "has no valid host"),
        ("[fd00::1", r"must be of the form \[IP\]:port"),
        ("[fd00::1]99", r"must be of the form \[IP\]:port"),
        ("[name]:99", r"must be of the form \[IP\]:port"),
        ("a:b:c", "more than one colon"),
        ("fe80::1%" + "x" * 16, "more than one colon"),
        ("a b", "has no valid host"),
        ("\x1bchost:99", '"\\\\x1bchost:99" has no valid host'),
    ],
)
def test_what_is_wrong_is_said(text, reason):
    """The sentence names the text, short and printable, and what is the matter with it."""
    with pytest.raises(InvalidError, match=f"^listen address .*{reason}") as error:
        split_port(text, "listen address")
    assert error.value.message.isprintable()
    assert len(error.value.message) < 500


def test_a_port_may_be_required_or_left_to_the_kernel():
    """An IPv6 address whose last group looks like a port has none."""
    assert split_port("10.0.0.5:0", "address", default=None, port_min=0) == ("10.0.0.5", 0)
    for text in ("10.0.0.5", "fd00::7:2378", "[fd00::7]"):
        with pytest.raises(InvalidError, match="has no port"):
            split_port(text, "address", default=None)


@pytest.mark.parametrize("text", ["10.0.0.5:99", "eth0:99", "[fd00::1]:99", "[fe80::1%eth0]:99"])
def test_what_was_split_is_joined_again(text):
    """Brackets come back."""
    assert text == join_port(*split_port(text, "address"))


def test_a_host_may_be_an_ip_address():
    """IPv4 that a socket for both families saw is IPv4; what is no address is none."""
    assert ip_of("10.0.0.7") == ip_of("::ffff:10.0.0.7") == ip_address("10.0.0.7")
    assert ip_of("fe80::7%eth0") == ip_address("fe80::7%eth0")
    assert [ip_of(text) for text in ("", "host", "fe80::7%\x1b[2J", "1" * 1_400_000)] == [None] * 4
