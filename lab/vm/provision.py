"""Puts the files of a VM lab into its directory: disks, kernels, seeds, SSH keys and the mirror.

A lab has its own links to the cached files, so the cache may change or be deleted while it runs.
"""

from __future__ import annotations

import errno
import os
import platform
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from lab import machines
from lab.processes import run
from lab.state import LabState, VmState
from lab.vm import packages, qemu, seed
from lab.vm.disks import Release
from lab.vm.options import VmOptions, choose_accelerator


def plan_vms(state: LabState, options: VmOptions, find: Callable[[str], str | None]) -> LabState:
    """Check the options and the machine; return `state` with a VM for each host.

    Raises:
        InvalidError: an option is wrong, or there is no package.
        UnavailableError: this machine cannot run such VMs.
    """
    options.check()
    qemu.check_tools(is_root=os.geteuid() == 0, find=find, architecture=platform.machine())
    suites = [options.suite_of(index) for index in range(len(state.hosts))]
    if options.packages:
        packages.given_packages(suites, options.packages)
    else:
        packages.check_checkout()
    problem = "" if options.accelerator == "tcg" else qemu.kvm_problem()
    accelerator = choose_accelerator(options.accelerator, problem)
    hosts = tuple(
        msgspec.structs.replace(host, vm=VmState(suite, accelerator, options.memory_mib))
        for host, suite in zip(state.hosts, suites, strict=True)
    )
    return msgspec.structs.replace(state, hosts=hosts)


def provision(
    data: Path,
    state: LabState,
    options: VmOptions,
    *,
    served: Sequence[Path],
    images: Sequence[Path],
    say: Callable[[str], object],
) -> None:
    """Create all that the VMs of a lab need to boot.

    Args:
        data: the lab's directory, which has the file `hosts`.
        state: the result of `plan_vms`.
        options: what the user asked for.
        served: further packages for the mirror.
        images: archives of container images, which are copied to /root/images in each VM.
        say: called with a line of text before each slow step.
    """
    vms = [(host, host.vm) for host in state.hosts if host.vm is not None]
    suites = sorted({vm.suite for _, vm in vms})
    package_of = {suite: _add_release(data, suite, options, served, say) for suite in suites}
    keys = data / "ssh"
    keys.mkdir(mode=0o700)
    authorized = machines.new_key(keys / "key")
    known = []
    for host, vm in vms:
        root = data / host.name
        root.mkdir(mode=0o700)
        known.append(f"{host.name},{host.address} {machines.new_key(keys / host.name)}\n")
        texts = seed.settings(host.name, host.address, vm.suite, (data / "hosts").read_text())
        files = {
            "etc/ssh/ssh_host_ed25519_key": keys / host.name,
            f"root/{package_of[vm.suite].name}": package_of[vm.suite],
            **{image_path(index, image)[1:]: image for index, image in enumerate(images)},
        }
        texts["root/.ssh/authorized_keys"] = f"{authorized}\n"
        seed.write_seed(root / "seed.tar", texts, files)
        backing = ("-F", "raw", "-b", f"../{vm.suite}/disk.img")
        run(["qemu-img", "create", "-q", "-f", "qcow2", *backing, str(root / "disk.qcow2")])
    machines.write_ssh_config(keys, known)


def image_path(index: int, image: Path) -> str:
    """Return where an image's archive is in a VM. The number keeps equal file names apart."""
    return f"/root/images/{image.name}" if index == 0 else f"/root/images/{index}-{image.name}"


def _add_release(
    data: Path, suite: str, options: VmOptions, served: Sequence[Path], say: Callable[[str], object]
) -> Path:
    """Link a release's files into the lab's directory; return Swarm's package for it."""
    release, directory = Release(suite, say), data / suite
    with release.locked():
        if options.packages:
            package = packages.given_packages([suite], options.packages)[suite]
        else:
            package = packages.build_package(release, say)
        downloaded = release.download(package, options.downloads)
        kernel, initramfs = release.boot_files()
        disk = release.disk(package if options.is_installed else None)
        _link_all(directory, {"kernel": kernel, "initramfs": initramfs, "disk.img": disk})
        _link_all(directory / "packages", {path.name: path for path in (*downloaded, package)})
    mirrored = {path.name: path for path in (*(directory / "packages").iterdir(), *served)}
    machines.index_packages(data / "mirror" / suite, sorted(mirrored.values()))
    return directory / "packages" / package.name


def _link_all(directory: Path, files: Mapping[str, Path]) -> None:
    directory.mkdir()
    for name, source in files.items():
        try:
            (directory / name).hardlink_to(source.resolve())
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            run(["cp", "--sparse=always", str(source), str(directory / name)], seconds=600.0)
