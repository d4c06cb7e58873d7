"""The package's own Python, on systems that have none."""

import json
import re

import pytest

from tests.long.machines.whole import APT, PYTHON, build_package, run, whole_lab
from tests.support.packages import PACKAGES, ROOT

pytestmark = pytest.mark.integration
LOAD_ALL = f"""
import ctypes, importlib, importlib.metadata as metadata, os, pathlib, sysconfig, zoneinfo
from packaging.requirements import Requirement
for path in pathlib.Path("/usr/lib/swarm/lib").rglob("*.so"):
    ctypes.CDLL(path, os.RTLD_NOW)
ctypes.CDLL("libnftables.so.1", os.RTLD_NOW)
os.chdir(sysconfig.get_path("purelib"))
for package in {PACKAGES}:
    for path in pathlib.Path(package).rglob("[a-z]*.py"):
        importlib.import_module(".".join(path.with_suffix("").parts))
import immutables, textual.drivers.linux_driver
assert immutables.Map.__module__ == "immutables._map"
# The build's pip has evaluated the markers for another Python.
for wheel in metadata.distributions():
    for needed in map(Requirement, wheel.requires or ()):
        if not needed.marker or needed.marker.evaluate():
            assert metadata.version(needed.name) in needed.specifier, needed
print(zoneinfo.ZoneInfo("Asia/Tokyo"))
"""
CREATE_CA = """
cd /root; key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
openssl req -x509 $key -keyout ca.key -out ca.crt -subj /CN=ca
openssl req $key -keyout server.key -out server.csr -subj /CN=server
echo subjectAltName=IP:127.0.0.1 >names
openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -extfile names -out server.pem
"""
CONNECT = """
import http.server, threading, urllib.request, requests
from botocore.awsrequest import AWSRequest
from botocore.httpsession import URLLib3Session
from manager.controllers.childtls import configure_trust
class Handler(http.server.SimpleHTTPRequestHandler):
    def log_message(*_): pass
server = http.server.HTTPSServer(
    ("127.0.0.1", 0), Handler, certfile="/root/server.pem", keyfile="/root/server.key")
threading.Thread(target=server.serve_forever, daemon=True).start()
def attempt(get):
    try:
        get(f"https://127.0.0.1:{server.server_port}/")
        print("trusted")
    except Exception as error:
        print("rejected" if "CERTIFICATE_VERIFY_FAILED" in str(error) else error)
attempt(lambda url: URLLib3Session().send(AWSRequest("GET", url).prepare()))
configure_trust()
attempt(urllib.request.urlopen)
attempt(requests.get)
"""


@pytest.fixture(scope="module", params=["bookworm", "trixie"])
def lab(request, tmp_path_factory):
    """A machine with the package."""
    size = ("--managers", 1, "--workers", 0, "--packages", build_package())
    with whole_lab("own", tmp_path_factory.mktemp("own"), *size, suite=request.param) as made:
        made.on("m1", f"{APT} update; {APT} install swarm-orchestrator; service swarmd start")
        made.on("m1", "! ls /usr/bin/python*")
        yield made


def test_all_libraries_and_modules_load(lab):
    """The system's libraries have each symbol, and the build has left out nothing needed."""
    assert lab.on("m1", f"{PYTHON} -", input=LOAD_ALL) == "Asia/Tokyo\n"


def test_a_ca_of_the_administrator_is_trusted(lab):
    """No library has a list of its own."""
    lab.on("m1", CREATE_CA)
    assert lab.on("m1", f"env -i {PYTHON} -", input=CONNECT).split() == ["rejected"] * 3
    lab.on("m1", "cp /root/ca.crt /usr/local/share/ca-certificates/; update-ca-certificates")
    assert lab.on("m1", f"env -i {PYTHON} -", input=CONNECT).split() == ["trusted"] * 3
    assert lab.on("m1", "find /usr/lib/swarm -type f -name '*.pem'") == ""


def test_version_shows_what_is_bundled(lab):
    """Each wheel is pinned, and nothing is only under the GPL."""
    parts = json.loads(lab.on("m1", "swarm version --format '{{json .Client.Bundled}}'"))
    text, listed = lab.on("m1", "swarm version"), lab.on("m1", "cat /usr/share/swarm/bundled.txt")
    pins = (ROOT / "packaging/constraints.txt").read_text().lower().replace("_", "-").split()
    assert {"python", "openssl", "aiohttp", "@xterm/xterm"} <= {part["Name"] for part in parts}
    for part, line in zip(parts, listed.splitlines(), strict=True):
        assert "{Name} {Version}".format_map(part) in text
        assert line.endswith(part["License"])
        assert not re.match("A?GPL", part["License"])
        if part["Source"] == "PyPI":
            assert "{Name}=={Version}".format_map(part).lower().replace("_", "-") in pins


def test_children_ignore_the_modules_of_another_python(lab):
    """A system's Python of the same version has the same directory for a user's modules."""
    lab.on("m1", f"cd; d=$({PYTHON} -m site --user-site) || mkdir -p $d; echo 1/0 >$d/msgspec.py")
    child = """
import subprocess, worker.children as children
command = children.build_command(children.Program("unused"))
subprocess.run([*command[:command.index("-c") + 1], "import msgspec; print('ok')"])
"""
    assert lab.on("m1", f"{PYTHON} -", input=child) == "ok\n"


def test_a_suite_only_changes_the_version(tmp_path):
    """The file has the name that it had when each release needed its own."""
    named = run("tools/deb", "trixie", tmp_path).splitlines()[-1]
    assert re.search(r"/swarm-orchestrator_[0-9.]+\+[0-9]{14}~trixie_\w+\.deb$", named)
    fields = [run("dpkg-deb", "--field", path, "Depends") for path in (named, build_package())]
    assert fields[0] == fields[1]
