"""A lab whose managers serve the UI."""

import subprocess

from lab.image import make_web_archive
from tests.support import needs
from tests.ui.browser import ROOT

PORT = 8443
PASSWORD = "correct horse battery"


class Site:
    """A cluster with the HTTPS port, the image `web:1` on each node, and no user yet."""

    def __init__(self, cluster):
        assert (ROOT / "engine/ui/static/index.html").exists(), "build the UI with: make setup"
        self.cluster = cluster
        # On a busy machine, no node may count as down: its tasks would be replaced.
        self.swarm("update", "--dispatcher-heartbeat", "20s")
        self.hosts = sorted(node["Description"]["Hostname"] for node in self.get("/nodes"))
        archive = cluster.lab.data / "web.tar"
        make_web_archive(archive)
        for host in self.hosts:
            cluster.swarm(host, "image", "load", "-i", str(archive))
        output = self.swarm("web", "enable", "--port", str(PORT))
        self.setup_path = "/setup" + output.partition("/ui/setup")[2].partition("\n")[0]

    def swarm(self, *arguments, **options):
        """Run `swarm` as an administrator, and return its output."""
        return self.cluster.swarm("m1", *arguments, **options).stdout

    def get(self, path, host="m1"):
        """Read from the API as an administrator."""
        return self.cluster.api(host, "GET", path)

    def post(self, path, body=None):
        """Make a change as an administrator."""
        return self.cluster.api("m1", "POST", path, body)

    def origin(self, manager="m1"):
        """Return the address of a manager's HTTPS port."""
        return f"https://{self.cluster.host(manager).address}:{PORT}"

    def add_user(self, name, *, is_admin=False):
        """Create a user with `PASSWORD`."""
        self.post("/access/v1/users", {"Name": name, "Password": PASSWORD, "IsAdmin": is_admin})

    def fetch(self, url, ca, host="m1"):
        """Return the body of a route through a node's proxy, trusting only `ca`; "" on failure."""
        command = ["nsenter", "-t", str(self.cluster.lab.switch().pid), "-n", needs.program("curl")]
        command += ["-sf", "-m", "10", "--noproxy", "*", "--cacert", str(ca)]
        command += ["--connect-to", f"::{self.cluster.host(host).address}:", url]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout
