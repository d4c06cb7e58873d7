"""What makes whole machines of a lab's hosts: SSH keys, a package mirror, and a way to boot.

Each such host is an overlay over the tree of a bare Debian. Nothing of Swarm is installed in it:
that is left to `apt`, `swarm cluster up` or Ansible, as on real machines. The tree itself is never
written to, so any number of labs may share it.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

from lab.host import SHUTDOWN_SECONDS_MAX, Host
from lab.image import BUSYBOX
from lab.processes import run, spawn, wait_for
from lab.switch import CLIENT_ADDRESS, Switch
from proto.errors import InvalidError

TOOLS = {"apt-ftparchive": "apt-utils", "busybox": "busybox-static", "ssh": "openssh-client"}
"""The programs that only such a lab needs, each with the Debian package that contains it."""

_BOOT = 'for script in /etc/rc2.d/S*; do [ ! -x "$script" ] || "$script" start; done'
_BOOT_SYSTEMD = """
until systemctl is-system-running 2>&1 | grep -qE '^(running|degraded)'; do sleep 0.2; done
systemctl default
"""
_BOOT_SECONDS_MAX = 180.0
_SHUT_DOWN = """
if [ -r /etc/default/swarmd ]; then . /etc/default/swarmd; fi
exec swarmd --shutdown ${SWARMD_OPTIONS:-}
"""
_OUTSIDE = """
mount --bind "$1/hosts" /etc/hosts
if [ -e "$1/ssh/config" ]; then mount --bind "$1/ssh/config" /etc/ssh/ssh_config; fi
shift
exec "$@"
"""


def check_system(system: Path) -> None:
    """Check that hosts can be made of a tree.

    Raises:
        InvalidError: it is no Debian with an SSH server, or cannot be the base of an overlay.
    """
    if not all((system / name).exists() for name in ("etc/debian_version", "usr/sbin/sshd")):
        raise InvalidError(
            f"{system} is not a Debian root filesystem with an SSH server; create one with: "
            "debootstrap --variant=minbase --include=openssh-server bookworm DIR"
        )
    if set(str(system)) & set(',:\\"'):
        raise InvalidError(
            f"{system} cannot be mounted; move it to a path without commas, colons, quotation "
            "marks and backslashes"
        )


def packages_in(paths: Sequence[Path]) -> list[Path]:
    """Return the Debian packages that are named, or lie in the directories that are named.

    Raises:
        InvalidError: a path leads to no package.
    """
    packages: dict[str, Path] = {}
    for path in paths:
        found = sorted(path.glob("*.deb")) if path.is_dir() else [path]
        if not found or not all(one.suffix == ".deb" and one.is_file() for one in found):
            raise InvalidError(f"{path} is neither a .deb file nor a directory with such files")
        packages |= {one.name: one.absolute() for one in found}
    return list(packages.values())


def serve_mirror(data: Path, packages: Sequence[Path], switch: Switch, mark: str) -> None:
    """Serve packages to the hosts, by HTTP at the address of the switch."""
    index_packages(data / "mirror", packages)
    start_mirror(data / "mirror", switch, mark)


def index_packages(mirror: Path, packages: Sequence[Path]) -> None:
    """Create a directory that is an apt repository with these packages."""
    mirror.mkdir(parents=True)
    for package in packages:
        # In its cache apt writes the colon of an epoch as %3a, which a web server would decode.
        (mirror / package.name.replace("%", "_")).symlink_to(package)
    index = ["apt-ftparchive", "--no-md5", "--no-sha1", "--no-sha512", "packages", "."]
    (mirror / "Packages").write_text(run(["env", "-C", str(mirror), *index], seconds=300.0))


def start_mirror(mirror: Path, switch: Switch, mark: str) -> None:
    """Serve a directory by HTTP at the address of the switch."""
    server = [str(BUSYBOX), "httpd", "-f", "-p", f"{CLIENT_ADDRESS}:80", "-h", str(mirror)]
    spawn(switch.enter(server), mark=mark, dies_with_us=False)
    wait_for(lambda: run(switch.enter(["ss", "-Hlnt"])), "the lab's package mirror did not start")


def prepare(data: Path, hosts: Sequence[Host], images: Sequence[Path]) -> None:
    """Give running hosts their names, keys, source of packages and archives of images."""
    keys = data / "ssh"
    keys.mkdir(mode=0o700)
    allowed = new_key(keys / "key")
    known = []
    for host in hosts:
        # All of it is written from inside, where no link of the tree leads to the machine's files.
        public = host.exec("sh", "-ec", _PREPARE, "prepare", allowed, host.name).stdout
        known.append(f"{host.name},{host.address} {public}")
        for image in images:
            shutil.copyfile(image, host.run / image.name)
            host.exec("mv", f"/run/swarm/{image.name}", "/root/images/")
    write_ssh_config(keys, known)


def write_ssh_config(keys: Path, known: Sequence[str]) -> None:
    """Write the configuration for `ssh` outside. `known` has the lines of known_hosts."""
    (keys / "known_hosts").write_text("".join(known))
    (keys / "config").write_text(
        f'User root\nIdentityFile "{keys}/key"\nUserKnownHostsFile "{keys}/known_hosts"\n'
    )


_PREPARE = f"""
mkdir -p /root/.ssh /root/images
echo "$1" >>/root/.ssh/authorized_keys
echo "$2" >/etc/hostname
rm -f /etc/ssh/ssh_host_* /etc/apt/sources.list.d/* /etc/resolv.conf
echo 'nameserver {CLIENT_ADDRESS}' >/etc/resolv.conf
echo 'deb [trusted=yes] http://{CLIENT_ADDRESS}/ ./' >/etc/apt/sources.list
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
cat /etc/ssh/ssh_host_ed25519_key.pub
"""


def new_key(path: Path) -> str:
    """Create an SSH key; return its public half."""
    run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f", str(path)])
    return path.with_suffix(".pub").read_text().strip()


def boot(host: Host) -> None:
    """Start the services that are enabled in a host, as an init system would."""
    script = _BOOT_SYSTEMD if host.has_systemd else _BOOT
    host.exec("setsid", "--wait", "sh", "-ec", script, timeout=_BOOT_SECONDS_MAX)


def shut_down(host: Host) -> None:
    """Stop the containers and services of a host, as its init system does before a reboot."""
    if host.has_systemd:
        # The host may be gone before the command returns, so only its end counts.
        done = host.exec("systemctl", "poweroff", check=False)
        message = f"host {host.name} did not shut down. {done.stderr}".strip()
        wait_for(lambda: not host.is_up, message, seconds=SHUTDOWN_SECONDS_MAX, poll_seconds=0.1)
    elif host.daemon is not None:
        host.exec("sh", "-ec", _SHUT_DOWN, timeout=SHUTDOWN_SECONDS_MAX)


def outside(data: Path, switch: Switch, command: Sequence[str]) -> list[str]:
    """Return the command line that runs `command` as on an operator's machine beside the hosts.

    The command has this machine's files. It knows the hosts by name, and its `ssh` has their keys.
    """
    return switch.enter(
        ["unshare", "--mount", "sh", "-ec", _OUTSIDE, "outside", str(data), *command]
    )
