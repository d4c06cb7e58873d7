"""Debian's OpenSSH server on loopback, in a root of its own: installing it would start one."""

import os
import socket
import stat
import subprocess
from pathlib import Path

from tests.integration.backups.conftest import wait_for
from tests.long.application.images import make_image
from tests.support.ports import free_port

USER, HOME = "backup", "/srv"
KEY_TYPES = ("ed25519", "ecdsa")


def create_key(path, kind="ed25519", passphrase=""):
    """Write a new key pair, in place of a former one."""
    path.unlink(missing_ok=True)
    subprocess.run(("ssh-keygen", "-q", "-t", kind, "-N", passphrase, "-f", path), check=True)
    return path


class SFTPServer:
    """Lets `USER` sign in with the private key in the file `key`, and write to `HOME`.

    With `size_bytes`, that is a file system of this size, which goes with the server's process.
    """

    def __init__(self, directory, size_bytes=0):
        self._size_bytes = size_bytes
        self.root, self.port, self._process = directory / "root", free_port(), None
        self.key, self._log = create_key(directory / "id_ed25519"), directory / "sshd.log"
        make_image(
            archive := directory / "root.tar",
            ("openssh-server",),
            programs={"etc/authorized_keys": self.key.with_suffix(".pub").read_text()},
            users={"sshd": 100, USER: 1000},
            homes={HOME[1:]: USER, "run/sshd": "root", "dev": "root"},
        )
        self.root.mkdir()
        subprocess.run(("tar", "-xf", archive, "-C", self.root), check=True)
        (self.root / "dev").chmod(0o755)
        os.mknod(null := self.root / "dev/null", stat.S_IFCHR, os.makedev(1, 3))
        null.chmod(0o666)
        self.replace_host_keys()

    @property
    def home(self):
        """The directory `HOME` of the running server."""
        return Path(f"/proc/{self._process.pid}/root{HOME}")

    def replace_host_keys(self):
        """Create host keys, which the next start uses."""
        for kind in KEY_TYPES:
            create_key(self.root / "etc" / kind, kind)

    def format_known_hosts(self, port, kinds=KEY_TYPES):
        """Return the host keys for clients that reach the server at a port of their loopback."""
        keys = ((self.root / "etc" / f"{kind}.pub").read_text() for kind in kinds)
        return "".join(f"[127.0.0.1]:{port} {key}" for key in keys)

    def start(self):
        """Start the server, and wait until it listens."""
        options = (
            *(f"ListenAddress 127.0.0.1:{self.port}", "PidFile none", "PasswordAuthentication no"),
            *("AuthorizedKeysFile /etc/authorized_keys", "Subsystem sftp internal-sftp"),
            *("DisableForwarding yes", "ForceCommand internal-sftp"),
            *(f"HostKey /etc/{kind}" for kind in KEY_TYPES),
        )
        (self.root / "etc/sshd_config").write_text("".join(f"{line}\n" for line in options))
        command = ("/usr/sbin/chroot", self.root, "/usr/sbin/sshd", "-Def", "/etc/sshd_config")
        if self._size_bytes:
            mount = f'mount -nt tmpfs -o size={self._size_bytes},uid=1000 tmpfs "$0" && exec "$@"'
            private = ("unshare", "--mount", "--propagation", "private")
            command = (*private, "sh", "-c", mount, self.root / HOME[1:], *command)
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        wait_for(self._is_listening, "sshd listens")

    def _is_listening(self):
        assert self._process.poll() is None, self._log.read_text()
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", self.port))

    def stop(self):
        """End the server; its sessions end with their connections."""
        self._process.kill()
        self._process.wait(30)
