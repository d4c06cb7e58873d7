"""Builds the disk images of VMs, and caches them.

Each Debian release is bootstrapped once. Packages are downloaded and installed in a chroot on a
temporary overlay over that tree, which is much faster than in an emulated VM and leaves the tree
unchanged. Nothing in a disk is specific to a lab or a host; see `seed.py` for that.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from lab.processes import run
from lab.state import NATIVE_ARCHITECTURE, system_name
from lab.vm import emulation
from proto.errors import RuntimeFailedError
from worker.files import tree

CACHE = Path("/var/cache/swarm-lab")
_DISK_SIZE = "16G"
_STEP_SECONDS_MAX = 3600.0

# About what Debian's cloud images contain. Swarm's own dependencies are left to its package.
_BASE_PACKAGES = (
    "linux-image-cloud-{},systemd-sysv,udev,dbus,libpam-systemd,kmod,apparmor,openssh-server,"
    "python3,ca-certificates,curl,iproute2,iputils-ping,less,procps,sudo,xz-utils,zstd"
)
# Hooks of mmdebstrap, which passes the tree as "$1". A small initramfs boots faster.
_BEFORE = r"""
set -e
mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/usr/share/initramfs-tools/modules.d"
echo MODULES=list >"$1/etc/initramfs-tools/conf.d/lab"
printf '%s\n' virtio_pci virtio_blk ext4 crc32c >"$1/usr/share/initramfs-tools/modules.d/lab"
"""
_AFTER = """
set -e
cat >"$1/etc/systemd/system/lab-seed.service" <<END
[Unit]
Description=Configuration of this lab host
DefaultDependencies=no
After=systemd-remount-fs.service
Before=sysinit.target network-pre.target
Wants=network-pre.target
ConditionPathExists=!/etc/lab-seeded

[Service]
Type=oneshot
ExecStart=tar --extract --touch --file /dev/vdb --directory /
ExecStart=touch /etc/lab-seeded
ExecStart=sync

[Install]
WantedBy=sysinit.target
END
chroot "$1" systemctl --quiet enable lab-seed.service systemd-networkd.service
chroot "$1" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service
# qemu always loads the initramfs of this tree, and building another takes minutes under emulation.
echo update_initramfs=no >>"$1/etc/initramfs-tools/update-initramfs.conf"
echo '/dev/vda / ext4 defaults 0 0' >"$1/etc/fstab"
rm -f "$1"/etc/ssh/ssh_host_* "$1/etc/hostname"
"""

# Runs in namespaces of its own. /proc is read-only, so that no package's script can change a
# setting of this machine's kernel. Arguments: the release's cache, a scratch directory, the script.
_OVERLAY = r"""
cache=$1 script=$3
cd "$2"
shift 3
mkdir changes work root
ln -s "$cache/tree" lower
mount -t overlay -o lowerdir=lower,upperdir=changes,workdir=work overlay root
mount -t proc -o ro proc root/proc
mount -t tmpfs tmpfs root/run
mount -t tmpfs -o mode=755 tmpfs root/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/fd /dev/std* root/dev/
mkdir -m 1777 root/dev/shm
mount --bind "$cache/packages" root/var/cache/apt/archives
mount --bind "$cache/lists" root/var/lib/apt/lists
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin
unset TMPDIR
eval "$script"
"""
# `$EMULATED` is empty for the machine's own architecture; see `emulation.py`.
_BOOTSTRAP = 'exec $EMULATED unshare --mount --pid --fork --mount-proc mmdebstrap "$@"'
_DOWNLOAD = """
cp "$1" root/run/swarm.deb
shift
cp --remove-destination /etc/resolv.conf /etc/hosts root/etc/
$EMULATED chroot root apt-get update -q --error-on=any
$EMULATED chroot root apt-get install -qy --download-only /run/swarm.deb
for name in "$@"; do $EMULATED chroot root apt-get install -qy --download-only -- "$name"; done
"""
# Arguments: Swarm's package, the disk image, and a command of apt-get.
_INSTALL = rf"""
cp "$1" root/run/swarm.deb
disk=$2
shift 2
printf '#!/bin/sh\nexit 101\n' >root/usr/sbin/policy-rc.d
chmod +x root/usr/sbin/policy-rc.d
unshare --net $EMULATED chroot root apt-get -qy -o Dpkg::Options::=--force-unsafe-io \
    -o Dpkg::Use-Pty=false "$@"
rm root/usr/sbin/policy-rc.d
umount root/proc root/run root/dev root/var/cache/apt/archives root/var/lib/apt/lists
mke2fs -q -t ext4 -d root "$disk" {_DISK_SIZE}
"""


class Release:
    """The cached files of one Debian release. Call the methods that build inside `locked`.

    Args:
        suite: the release's code name.
        say: called with a line of text before each slow step.
        cache: the directory for all releases.
        architecture: Debian's name of the architecture.
    """

    def __init__(
        self,
        suite: str,
        say: Callable[[str], object],
        cache: Path = CACHE,
        architecture: str = NATIVE_ARCHITECTURE,
    ) -> None:
        self.suite = suite
        self.architecture = architecture
        self.name = system_name(suite, architecture)
        self._say = say
        self._base_packages = _BASE_PACKAGES.format(architecture)
        # A version of Swarm with another recipe does not use this tree.
        self.directory = cache / f"{self.name}-{_digest(self._base_packages, _BEFORE, _AFTER)}"
        self._tree = self.directory / "tree"

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Wait until no other command uses this release's files, and keep others waiting."""
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (self.directory / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    def boot_files(self) -> tuple[Path, Path]:
        """Return the kernel and its initramfs."""
        boot = self._bootstrap() / "boot"
        return max(boot.glob("vmlinuz-*")), max(boot.glob("initrd.img-*"))

    def download(self, package: Path, names: Sequence[str] = ()) -> list[Path]:
        """Download what Swarm's package and the named ones need; return all downloaded files."""
        done = self.directory / f"downloaded-{_digest(_read_relations(package), *sorted(names))}"
        if not done.exists():
            self._bootstrap()
            self._say(f"Downloading packages for {self.name}")
            self._in_overlay(f"download packages for {self.name}", _DOWNLOAD, str(package), *names)
            done.touch()
        return sorted((self.directory / "packages").glob("*.deb"))

    def disk(self, package: Path | None) -> Path:
        """Return a raw disk image with Swarm's package installed, or without it for None.

        `download` must have been called for the package.
        """
        if package is not None:
            name = f"swarm-{_file_digest(package)}"
            return self._install(name, package.name, package, "install", "/run/swarm.deb")
        disk, unfinished = self.directory / "bare.img", self.directory / "unfinished.img"
        if disk.exists():
            return disk
        root = self._bootstrap()
        unfinished.unlink(missing_ok=True)
        command = ["mke2fs", "-q", "-t", "ext4", "-d", str(root), str(unfinished), _DISK_SIZE]
        build_step(f"create the disk image for {self.name}", command)
        return unfinished.rename(disk)

    def disk_with_dependencies(self, package: Path) -> Path:
        """Return a raw disk image with all that Swarm's package needs, but without the package.

        `download` must have been called for the package.
        """
        relations = _read_relations(package)
        name = f"dependencies-{_digest(relations)}"
        return self._install(name, "Swarm's dependencies", package, "satisfy", relations)

    def _install(self, name: str, what: str, package: Path, *apt_command: str) -> Path:
        """Return the disk `name`, which is KIND-DIGEST. Only the newest of each kind is kept."""
        disk, unfinished = self.directory / f"{name}.img", self.directory / "unfinished.img"
        if disk.exists():
            return disk
        self._bootstrap()
        unfinished.unlink(missing_ok=True)
        self._say(f"Installing {what} in the disk image")
        self._in_overlay(f"install {what}", _INSTALL, str(package), str(unfinished), *apt_command)
        # Labs that use an older disk have their own link to it.
        for older in self.directory.glob(f"{name.partition('-')[0]}-*.img"):
            older.unlink()
        return unfinished.rename(disk)

    def _bootstrap(self) -> Path:
        if self._tree.exists():
            return self._tree
        self._say(f"Bootstrapping Debian {self.name} in {self.directory}; this is done once")
        unfinished = self.directory / "unfinished"
        if unfinished.exists():
            tree.remove(unfinished)
        self._run_isolated(
            f"bootstrap Debian {self.name}",
            *("sh", "-ec", _BOOTSTRAP, "bootstrap", "--mode=root", "--variant=minbase"),
            *(f"--architectures={self.architecture}", "--skip=check/qemu"),
            *(f"--include={self._base_packages}", f"--setup-hook={_BEFORE}"),
            *(f"--customize-hook={_AFTER}", self.suite, str(unfinished), *_debian_mirror()),
        )
        return unfinished.rename(self._tree)

    def _in_overlay(self, purpose: str, script: str, *arguments: str) -> None:
        for name in ("packages", "lists"):
            (self.directory / name).mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.directory) as scratch:
            command = ("sh", "-ec", _OVERLAY, "overlay", str(self.directory), scratch, script)
            self._run_isolated(purpose, *command, *arguments)

    def _run_isolated(self, purpose: str, *command: str) -> None:
        if self.architecture == NATIVE_ARCHITECTURE:
            build_step(purpose, _isolated("env", "EMULATED=", *command))
            return
        emulator = self.directory / "emulator"
        if not emulator.exists():
            with tempfile.TemporaryDirectory(dir=self.directory) as scratch:
                unpack = emulation.unpack_command(Path(scratch), emulator)
                build_step("download qemu's user-mode emulator", unpack)
        build_step(purpose, _isolated(*emulation.wrap_command(emulator, *command)))


def _isolated(*command: str) -> list[str]:
    """Return a command line whose mounts and child processes end with it."""
    return ["unshare", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc", *command]


def _read_relations(package: Path) -> str:
    """Return what a package depends on or recommends, in the syntax of its control file."""
    fields = "--showformat=${Pre-Depends}\\n${Depends}\\n${Recommends}"
    return ", ".join(filter(None, run(["dpkg-deb", "--show", fields, str(package)]).splitlines()))


def _debian_mirror() -> list[str]:
    """Return this machine's Debian mirror, or nothing, which selects mmdebstrap's default."""
    if shutil.which("apt-get") is None:
        return []
    return run(["apt-get", "indextargets", "--format", "$(SITE)", "Label: Debian"]).split()[:1]


def build_step(purpose: str, command: Sequence[str]) -> None:
    """Run a slow command.

    Raises:
        RuntimeFailedError: it failed. The message has the purpose and the end of the output.
    """
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
            timeout=_STEP_SECONDS_MAX,
            umask=0o022,
        )
    except subprocess.TimeoutExpired as error:
        raise RuntimeFailedError(f"could not {purpose} within an hour") from error
    if done.returncode:
        tail = "\n".join(done.stdout.decode(errors="replace").splitlines()[-20:])
        raise RuntimeFailedError(f"could not {purpose}:\n{tail}")


def _digest(*texts: str) -> str:
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:12]


def _file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:12]
