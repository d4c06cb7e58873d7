"""An apt repository of `tools/repository`, which a host serves to itself."""

from tests.long.machines.whole import run

KEY, STRANGER = "release@example.com", "other@example.com"
URL = "http://127.0.0.1:8000"
SERVE = "busybox httpd -p 127.0.0.1:8000 -h /run/swarm/www </dev/null >/dev/null 2>&1"
ADD_SOURCE = f"""
busybox wget -q -O /etc/apt/keyrings/swarm.asc {URL}/swarm.asc
. /etc/os-release
echo "deb [signed-by=/etc/apt/keyrings/swarm.asc] {URL} $VERSION_CODENAME main" \
    >/etc/apt/sources.list.d/swarm.list
"""


def publish(keyring, directory, *files, key=KEY, **more):
    """Add files to a repository."""
    return run("tools/repository", directory, *files, env=keyring | {"SIGNING_KEY": key}, **more)
