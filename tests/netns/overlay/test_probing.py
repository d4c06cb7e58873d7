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


PAIR = """
    import json, os, subprocess, sys
    from concurrent.futures import ThreadPoolExecutor
    from pathlib import Path
    from overlay.connectivity import probing
    from overlay.connectivity.packets import receptions
    from proto.networking.examination import NetworkExamination

    script = '''
        mount -t tmpfs none /run; ip netns add a; ip netns add b
        ip -n a link add wire type veth peer wire netns b
        for n in a:1 b:2; do
            ip -n ${n%:*} address add 192.0.2.${n#*:}/24 dev wire; ip -n ${n%:*} link set wire up
            ip -n ${n%:*} link add tunnel up mtu 1450 type vxlan id 1 dstport 4789
        done
    '''
    subprocess.run(["sh", "-ec", script], check=True)
    rounds, send = [], probing._send
    probing._send = lambda *arguments: rounds.append(arguments[2]) or send(*arguments)
    # The process's timeout comes first, unless the test ends because all has arrived.
    probing.PROBING_SECONDS = 1000.0

    def run(own, peer, number):
        path = Path("/run/netns", own)
        way = probing.Way(
            namespace=path, device="tunnel", mtu=1450, peers={peer: bytes((192, 0, 2, number))}
        )
        examination = NetworkExamination(id="test", network_ids=("net",))
        nodes = {peer: f"192.0.2.{number}"}
        heard = probing.probe(examination, own, {"net": way}, nodes, os.open(path, os.O_RDONLY))
        (one,) = receptions([peer], heard.probes["net"], frozenset(heard.answered))
        return [one.has_small, one.has_full, one.has_checksum, one.has_answered, rounds.count(own)]

    print(json.dumps(list(ThreadPoolExecutor().map(run, "ab", "ba", (2, 1)))))
"""


def test_a_test_without_faults_ends_early_with_all_its_rounds():
    """Two nodes hear each other."""
    command = ["unshare", "--net", "--mount", sys.executable, "-c", textwrap.dedent(PAIR)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [[True, True, True, True, 5]] * 2
