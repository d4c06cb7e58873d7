"""nftables works in a daemon with thousands of connections."""

import subprocess
import sys
import textwrap

import pytest

PROGRAM = """
    import os, resource
    from overlay.kernel.nft import open_nft
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    first = open_nft()
    files = [os.open("/dev/null", os.O_RDONLY) for _ in range(2000)]
    for _ in range(100):
        contexts = [open_nft() for _ in range(10)]
        for one in contexts:
            one.run("add table ip x")
            one.run("delete table ip x")
            one.close()
    first.list_json("list tables")
    assert max(files) > 1024
    print("done")
"""


def test_rules_can_be_changed_with_thousands_of_open_files():
    """The library ends the program that has it if its socket has a number from 1024 on."""
    command = ["unshare", "--net", sys.executable, "-c", textwrap.dedent(PROGRAM)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stdout.strip()) == (0, "done"), done.stderr


BUSY_PROGRAM = """
    import os, resource, socket, threading, time
    from overlay.kernel.conntrack import NETLINK_NETFILTER
    from overlay.kernel.netlink import NetlinkSocket
    from overlay.kernel.nft import open_nft
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    open_nft().close()
    files = [os.open("/dev/null", os.O_RDONLY) for _ in range(2000)]
    done = threading.Event()
    def open_and_close():
        while not done.is_set():
            opened = {opening}
            time.sleep(0.0001)
            opened.close()
    other = threading.Thread(target=open_and_close, daemon=True)
    other.start()
    for _ in range(200):
        context = open_nft()
        context.run("add table ip x")
        context.close()
    done.set()
    other.join()
    print("done")
"""


@pytest.mark.parametrize(
    "opening",
    [
        "open('/dev/null', 'rb')",
        "socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)",
        "NetlinkSocket(NETLINK_NETFILTER)",
    ],
)
def test_rules_can_be_changed_while_another_thread_opens_files(opening):
    """The other thread competes for the low descriptor that was freed for the library."""
    program = textwrap.dedent(BUSY_PROGRAM).format(opening=opening)
    command = ["unshare", "--net", sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stdout.strip()) == (0, "done"), done.stderr
