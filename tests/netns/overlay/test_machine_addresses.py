"""The daemon reads its machine's addresses every few seconds, in its event loop."""

import subprocess
import sys
import textwrap

PROGRAM = r"""
    import subprocess
    from unittest import mock
    from node.host import machine
    from overlay.gwbridge.links import find_link
    from overlay.kernel import rtnetlink
    from overlay.kernel.netlink import NetlinkSocket

    lines = [f"link add a{i} up type veth peer b{i}" for i in range(20)]
    lines += ["link set lo up", "link set a7 mtu 1400", "address add 192.0.2.1/24 dev a7"]
    subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)
    with mock.patch.object(rtnetlink, "parse_link", wraps=rtnetlink.parse_link) as parse:
        assert machine.machine_addresses() == [machine.InterfaceAddress("a7", "192.0.2.1", 1400)]
    assert parse.call_count == 1
    with NetlinkSocket() as route:
        assert find_link(route, "gone") is find_link(route, 9999) is None
"""


def test_links_without_addresses_are_not_read():
    """Each container adds one."""
    command = ["unshare", "--net", sys.executable, "-c", textwrap.dedent(PROGRAM)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
