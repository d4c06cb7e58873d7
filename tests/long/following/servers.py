"""OpenSSH and Gitea as git servers in the network of a lab's switch."""

import contextlib
import json
import os
import shutil
import stat
import subprocess
import tempfile
from pathlib import Path

from lab.switch import CLIENT_ADDRESS
from tests.integration.cluster.conftest import _eventually as eventually
from tests.long.application.images import make_image
from tests.long.machines.environments import conda_program
from tests.support.sshd import create_key

NOBODY = 65534
GITEA_URL, GITEA_USER, GITEA_PASSWORD = f"http://{CLIENT_ADDRESS}:3000", "acme", "correct-horse-1"


@contextlib.contextmanager
def _run(command, log):
    with (
        log.open("ab") as output,
        subprocess.Popen(command, stdout=output, stderr=output) as process,
    ):
        try:
            yield
        finally:
            process.kill()


class SSHServer:
    """Debian's sshd in a root of its own, whose `/srv` has the repositories."""

    port = 2222

    def __init__(self, directory, enter):
        self.root, self._enter, self._log = directory / "root", enter, directory / "sshd.log"
        make_image(
            archive := directory / "root.tar",
            ("openssh-server", "git"),
            programs={"etc/authorized_keys": ""},
            users={"sshd": 100},
            homes={"run/sshd": "root", "dev": "root", "srv": "root"},
        )
        self.root.mkdir()
        subprocess.run(("tar", "-xf", archive, "-C", self.root), check=True)
        for name, minor in (("null", 3), ("urandom", 9)):
            os.mknod(self.root / "dev" / name, stat.S_IFCHR | 0o666, os.makedev(1, minor))

    def scan(self):
        """Return the server's line for `known_hosts`; "" while it does not listen."""
        command = self._enter(["ssh-keyscan", "-p", str(self.port), CLIENT_ADDRESS])
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    @contextlib.contextmanager
    def run(self):
        """Serve with a new host key."""
        create_key(self.root / "etc/host_key")
        options = (
            *(
                f"ListenAddress={CLIENT_ADDRESS}:{self.port}",
                "PidFile=none",
                "HostKey=/etc/host_key",
            ),
            *("PasswordAuthentication=no", "AuthorizedKeysFile=/etc/authorized_keys"),
        )
        sshd = ("/usr/sbin/sshd", "-Def", "/dev/null", *(f"-o{option}" for option in options))
        with _run(self._enter(["/usr/sbin/chroot", str(self.root), *sshd]), self._log):
            eventually(self.scan)
            yield


class Gitea:
    """Gitea's API, as its one user."""

    def __init__(self, enter):
        self._enter = enter

    def call(self, path, body=None):
        """Return the response to a GET, or to a POST of a body; None after an error."""
        data = ["--json", json.dumps(body)] if body else []
        command = ["curl", "-sf", "--noproxy", "*", "-u", f"{GITEA_USER}:{GITEA_PASSWORD}", *data]
        done = subprocess.run(
            self._enter([*command, f"{GITEA_URL}/api/v1{path}"]), capture_output=True, check=False
        )
        return None if done.returncode else json.loads(done.stdout)

    def push(self, repository, *refs):
        """Push to the repository with the name of a local one."""
        host = GITEA_URL.replace("//", f"//{GITEA_USER}:{GITEA_PASSWORD}@")
        url = f"{host}/{GITEA_USER}/{repository.path.name}.git"
        command = ["env", "no_proxy=*", "git", "-C", str(repository.path), "push", "-q", url, *refs]
        subprocess.run(self._enter(command), check=True, timeout=60)


@contextlib.contextmanager
def run_gitea(enter):
    """Provide conda-forge's Gitea, which does not run as root."""
    with tempfile.TemporaryDirectory(prefix="gitea-") as name:
        home = Path(name)
        program = shutil.copy(conda_program("gitea", "1.25"), home)  # Nobody may reach `dist`.
        (home / "app.ini").write_text(
            f"RUN_USER = nobody\nWORK_PATH = {home}\n"
            f"[server]\nHTTP_ADDR = {CLIENT_ADDRESS}\nROOT_URL = {GITEA_URL}\n"
            "DISABLE_SSH = true\nOFFLINE_MODE = true\nLFS_START_SERVER = true\n"
            "[database]\nDB_TYPE = sqlite3\n[security]\nINSTALL_LOCK = true\n"
            "[webhook]\nALLOWED_HOST_LIST = private\n[cron.update_checker]\nENABLED = false\n"
        )
        for path in (home, home / "app.ini"):
            os.chown(path, NOBODY, NOBODY)
        gitea = [
            *("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"),
            *("env", "-i", f"HOME={home}", "USER=nobody", "PATH=/usr/bin:/bin"),
            *(program, "--config", str(home / "app.ini")),
        ]
        user = ("--username", GITEA_USER, "--password", GITEA_PASSWORD, "--email", "a@example.com")
        for words in (
            ["migrate"],
            ["admin", "user", "create", "--must-change-password=false", *user],
        ):
            subprocess.run(enter([*gitea, *words]), check=True, cwd=home, timeout=120)
        with _run(enter([*gitea, "web"]), home / "log"):
            server = Gitea(enter)
            eventually(lambda: server.call("/user"))
            yield server
