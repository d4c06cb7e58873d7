"""A reader who follows the pages in `docs/guides` in a lab.

The guides are written for real servers. So each host gets a home directory of its own, `$` is a
machine beside the hosts, and the examples' addresses are replaced by those of the lab. A word that
ends with `…` in a command is copied from an earlier output, as a join token is.
"""

import os
import re
import shlex

from cli.commands.setup.lab import OUTSIDE
from tests.docs.pages import Step, follow, shell_in, steps_of, wrap_in_nsenter

_EXAMPLE_NETWORK = ("192.0.2.", "10.77.0.")
# A lab has no public names, so the private CA issues their certificates.
_ISSUER = ("--acme-email ops@example.com", "--issuer cluster")
_PUBLIC_URL = re.compile(r"^curl (?=https://)")
_COPIED = re.compile(r"(\S+)…")
_LAST_CD = re.compile(r"(?:^|&& )cd(?: (\S+))?(?= &&|$)")
_REMOTE_FILE = re.compile(r"root@10\.77\.0\.(\d+):")


class Reader:
    """Follows guides, one after another.

    Args:
        lab: the name of the lab.
        directory: where the homes of the hosts are created.
        replacements: what stands in the lab for texts in the guides' commands.
        variables: further environment variables of all commands.
    """

    def __init__(self, lab, directory, replacements=(), variables=()):
        self._lab, self._directory = lab, directory
        self._replacements = dict((_EXAMPLE_NETWORK, _ISSUER)) | dict(replacements)
        self._variables = dict(variables)
        self._places, self._printed = {}, ""

    def home(self, host):
        """Return the home directory of a host."""
        (home := self._directory / host).mkdir(exist_ok=True)
        return home

    def follow(self, guide, actions=()):
        """Carry out a guide in new shells.

        `actions` has functions of a host's name, which stand for the commands that begin with their
        keys. By default nothing is installed, since the lab's hosts have the checkout's programs.
        """
        actions = {"apt ": lambda _host: None} | dict(actions)
        steps = list(steps_of(f"guides/{guide}.md"))
        assert steps
        self._places.clear()
        for step in steps:
            if starts := [start for start in actions if step.command.startswith(start)]:
                actions[starts[0]](step.host)
            else:
                self.carry_out(step)

    def carry_out(self, step):
        """Run a command as a guide shows it, and compare its output."""
        if step.command.startswith("swarm lab "):
            follow([step], self._run, self._lab)
            return
        host = step.host or OUTSIDE
        command = _COPIED.sub(self._copy, self._translate(step.command))
        if command.startswith("scp "):
            command = _REMOTE_FILE.sub(lambda found: f"{self.home(f'm{found[1]}')}/", command[1:])
        shown = [self._translate(line) for line in step.shown]
        follow([Step(host, command, shown)], self._run, self._lab, self._wrap)
        if found := _LAST_CD.search(command):
            self._places[host] = self._place(host) / (found[1] or "~").replace(
                "~", str(self.home(host))
            )

    def _place(self, host):
        # A runner has a checkout of the project on the reader's machine.
        return self._places.get(OUTSIDE if host == "runner" else host) or self.home(host)

    def _translate(self, text):
        for example, actual in self._replacements.items():
            text = text.replace(example, actual)
        return text

    def _copy(self, found):
        return re.findall(rf"{re.escape(found[1])}\S+", self._printed)[-1]

    def _wrap(self, host, command):
        # No DNS record leads to the lab, so a host asks its own proxy.
        root = self._directory / "proxy-ca.pem"
        options = f"-sS -m 30 --cacert {root} --connect-to ::{host}:"
        if _PUBLIC_URL.match(command):
            command = f"swarm proxy ca --domain example.com > {root}; curl {options}{command[4:]}"
        home = self.home(OUTSIDE if host == "runner" else host)
        variables = {"HOME": home, "DOCKER_CONFIG": home / ".docker", **self._variables}
        exports = shlex.join(f"{name}={os.fspath(value)}" for name, value in variables.items())
        script = f"export {exports}; cd {self._place(host)}; {command}"
        # A runner with a daemon has to trust the cluster's CA, as a node does.
        return wrap_in_nsenter(self._lab, home, "m3" if host == "runner" else host, script)

    def _run(self, line):
        done = shell_in(self._directory)(line)
        self._printed += done.stdout
        return done
