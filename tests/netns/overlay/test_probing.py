"""The doctor's probes on real devices."""

import json
import subprocess
import sys
import textwrap

import pytest

PROGRAM = """
    import json, os, subprocess, sys
    from concurrent.futures import ThreadPoolExecutor
    from overlay.connectivity import probing
    from proto.networking.examination import NetworkExamination

    def ip(command):
        subprocess.run(["ip", *command.split()], check=True)

    ip("link set lo up")
    ways = {}
    for vni, name in enumerate(("kept", "gone"), 1):
        ip(f"link add {name} up type vxlan id {vni} dstport 4789")
        peers = {"other": bytes((127, 0, 0, 2))}
        ways[name] = probing.Way(namespace=None, device=name, mtu=1450, peers=peers)
    steps, wait = sys.argv[1:], probing.ready_until

    def act():
        if steps and (step := steps.pop(0)):
            ip(step)

    probing.ready_until = lambda *arguments: act() or wait(*arguments)
    act()
    examination = NetworkExamination(id="test", network_ids=tuple(ways))
    home = os.open("/proc/self/ns/net", os.O_RDONLY)
    arguments = (examination, "own", ways, {"other": "127.0.0.2"}, home)
    heard = ThreadPoolExecutor().submit(probing.probe, *arguments).result()
    print(json.dumps([sorted(heard.failed), sorted(heard.answered)]))
"""


@pytest.mark.parametrize(
    "steps", [("link del gone",), ("", "link del gone"), ("", "link set gone down")]
)
def test_a_network_that_is_removed_fails_alone(steps):
    """Its device can vanish before the first probe or after it."""
    command = ["unshare", "--net", sys.executable, "-c", textwrap.dedent(PROGRAM), *steps]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [["gone"], ["other"]]
