"""Probes as bytes: what is sent is read back, and what is damaged is noticed."""

import pytest

from overlay.connectivity.packets import (
    SMALL_BYTES,
    VIRTIO_BYTES,
    ProbeKind,
    TunnelProbe,
    is_pong,
    kinds_to_send,
    probe_macs,
    read_probe,
    receptions,
    write_ping,
    write_probe,
)

MAC = bytes.fromhex("024400000001")


def probe(kind=ProbeKind.SMALL, sender="a" * 25):
    """Make a probe with IDs as long as real ones."""
    return TunnelProbe("x" * 25, sender, "b" * 25, kind)


def received(kind, size=SMALL_BYTES):
    """Write a probe and read it as it comes from a wire, where no header vouches for it."""
    return read_probe(bytes(VIRTIO_BYTES) + write_probe(probe(kind), size, MAC)[VIRTIO_BYTES:])


@pytest.mark.parametrize("size", [SMALL_BYTES, 576, 1449, 1450, 65535])
def test_a_probe_is_read_back(size):
    """With its size, odd ones included, and a right checksum."""
    found = received(ProbeKind.FULL, size)
    assert (found.probe, found.size, found.is_right) == (probe(ProbeKind.FULL), size, True)


def test_no_probe_is_larger_than_the_network_takes():
    """A node that lies about its links could otherwise make all others fill their memory."""
    sizes = [size for _, size in kinds_to_send(1450, (0, 199, 200, 1449, 1450, 1451, 1 << 33))]
    assert sorted(sizes) == [200, 200, 200, 1449, 1450, 1450]


def test_a_missing_checksum_is_noticed():
    """The network card was to write it, and the kernel does not vouch for the packet."""
    assert not received(ProbeKind.OFFLOADED).is_right
    assert read_probe(write_probe(probe(ProbeKind.OFFLOADED), SMALL_BYTES, MAC)).is_right


def test_a_damaged_probe_is_noticed():
    """One changed byte behind the text is enough."""
    data = bytearray(write_probe(probe(), SMALL_BYTES, MAC))
    data[-1] ^= 1
    assert not read_probe(bytes(data)).is_right


def test_other_packets_are_no_probes():
    """Short ones, cut ones, of other programs."""
    data = write_probe(probe(), SMALL_BYTES, MAC)
    others = (b"", data[:60], data[:-1], bytes(200), data.replace(b"swarm probe", b"other probe"))
    assert [read_probe(other) for other in others] == [None] * 5
    assert read_probe(data.replace(b" small ", b" other ")) is None


def test_tests_do_not_share_link_addresses():
    """Two at the same time would remove each other's entries."""
    nodes = [str(number) for number in range(100)]
    one, other = (probe_macs(name, nodes) for name in ("one", "other"))
    assert len({*one.values(), *other.values()}) == 200
    assert {mac[:2] for mac in one.values()} == {MAC[:2]}


def test_receptions():
    """For each expected sender what has arrived; damaged probes do not count."""
    data = bytearray(write_probe(probe(ProbeKind.FULL), 1450, MAC))
    data[-1] ^= 1
    heard = [received(ProbeKind.SMALL), read_probe(bytes(data))]
    silent, partly = receptions(["a" * 25, "0"], heard, frozenset({"0"}))
    assert (silent.node_id, silent.has_small, silent.has_answered) == ("0", False, True)
    assert (partly.has_small, partly.has_full, partly.has_checksum) == (True, False, False)
    assert (partly.size_max, partly.is_faultless) == (1450, False)


def test_pings():
    """Only the answer to this ping counts; raw sockets of IPv4 give the IP header as well."""
    text = b"swarm ping x"
    for version, header in ((4, b"\x45" + bytes(19)), (6, b"")):
        ping = write_ping(version, 7, text)
        answer = bytes([{4: 0, 6: 129}[version]]) + ping[1:]
        assert is_pong(version, header + answer, text)
        assert not is_pong(version, header + ping, text)
        assert not is_pong(version, header + answer, b"swarm ping y")
    assert not is_pong(4, b"", text)
