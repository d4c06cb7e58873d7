"""One way to drive dockerd and swarmd, and to write down what is seen so that it compares."""

import json
import os
import re
import subprocess

import docker

from tests.long.peers.docker_swarm.engines import IMAGE

API_VERSION = "1.45"
SERVER = (IMAGE, "httpd", "-f", "-p", "80", "-h", "/www")
_VARYING = (
    (re.compile(r"\b[0-9a-f]{64}\b"), "ID"),
    (re.compile(r"\b[0-9a-f]{12}\b"), "ID"),
    (re.compile(r"\b[2-9]\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)"), "TIME"),
)


class Engine:
    """A host with an engine. Both kinds are driven by the same client and the same tools.

    Attributes:
        seen: the observations of the present scenario, by name.
    """

    def __init__(self, host):
        self.host = host
        self.api = docker.APIClient(f"unix://{host.socket}", version=API_VERSION, timeout=60)
        self.seen = {}

    def see(self, name, value):
        """Record an observation, without the IDs and times in it."""
        text = value if isinstance(value, str) else json.dumps(value, sort_keys=True)
        for pattern, replacement in _VARYING:
            text = pattern.sub(replacement, text)
        assert name not in self.seen, name
        self.seen[name] = text.strip()

    def see_json(self, name, value, *, ignored=()):
        """Record each member of an object by its path. Empty members count as missing."""
        if isinstance(value, dict) and value:
            for key, member in value.items():
                if key not in ignored:
                    self.see_json(f"{name}.{key}", member, ignored=ignored)
        elif value:
            self.see(name, value)

    def attempt(self, *arguments):
        """Run the docker client."""
        environment = {
            **os.environ,
            "DOCKER_API_VERSION": API_VERSION,
            "DOCKER_CONFIG": str(self.host.root / "docker-config"),
        }
        return _run(["docker", "-H", f"unix://{self.host.socket}", *arguments], environment)

    def docker(self, *arguments):
        """Run the docker client, which has to succeed, and return its output."""
        done = self.attempt(*arguments)
        assert done.returncode == 0, f"docker {arguments}: {done.stderr}"
        return done.stdout

    def accepts(self, *arguments):
        """Tell whether a command of the client succeeds."""
        return self.attempt(*arguments).returncode == 0

    def serve(self, name, *options):
        """Start a container with a web server on port 80."""
        self.docker("run", "-d", "--name", name, "--hostname", name, *options, *SERVER)

    def inside(self, container, script):
        """Return the output of a shell script in a running container."""
        return self.attempt("exec", container, "sh", "-c", script).stdout

    def once(self, script, *options):
        """Return the output of a shell script in a new container."""
        done = self.attempt("run", "--rm", *options, IMAGE, "sh", "-c", script)
        return done.stdout if done.returncode == 0 else f"{done.stdout}exit {done.returncode}"

    def on_host(self, *command):
        """Return the output of one of this machine's programs in the host's network namespace."""
        return _run(["nsenter", "-t", str(self.host.init_pid), "-n", *command]).stdout

    def outside(self, *command):
        """Return the output of a program on another machine of the host's network."""
        return _run(self.host.enter_client(command)).stdout

    def clean(self):
        """Remove all containers, networks and volumes."""
        for container in self.api.containers(all=True):
            self.api.remove_container(container["Id"], force=True, v=True)
        self.api.prune_networks()
        for volume in self.api.volumes()["Volumes"] or ():
            self.api.remove_volume(volume["Name"])


def _run(command, environment=None):
    return subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=120, check=False
    )
