"""Puts the files of a VM lab into its directory: disks, kernels, seeds, SSH keys and the mirror.

A lab has its own links to the cached files, so the cache may change or be deleted while it runs.
"""

from __future__ import annotations

import errno
import os
import platform
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from lab import machines
from lab.image import make_web_archive
from lab.processes import run
from lab.state import NATIVE_ARCHITECTURE, LabState, VmState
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
    systems = [(options.suite_of(i), options.architecture_of(i)) for i in range(len(state.hosts))]
    qemu.check_tools(
        is_root=os.geteuid() == 0,
        find=find,
        architecture=platform.machine(),
        has_arm64=any(architecture == "arm64" for _, architecture in systems),
    )
    if options.packages:
        for suite, architecture in sorted(set(systems)):
            packages.given_packages([suite], options.packages, architecture)
    else:
        packages.check_checkout()
    problem = "" if options.accelerator == "tcg" else qemu.kvm_problem()
    accelerator = choose_accelerator(options.accelerator, problem)
    vms = [
        VmState(
            suite,
            accelerator if name == NATIVE_ARCHITECTURE else "tcg",
            options.memory_mib,
            name,
            options.disk_mib_per_second,
        )
        for suite, name in systems
    ]
    hosts = tuple(
        msgspec.structs.replace(host, vm=vm) for host, vm in zip(state.hosts, vms, strict=True)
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
    systems = {vm.system: vm for _, vm in vms}
    package_of = {
        name: _add_release(data, vm, options, served, say) for name, vm in sorted(systems.items())
    }
    keys = data / "ssh"
    keys.mkdir(mode=0o700)
    authorized = machines.new_key(keys / "key")
    known = []
    for host, vm in vms:
        root = data / host.name
        root.mkdir(mode=0o700)
        known.append(f"{host.name},{host.address} {machines.new_key(keys / host.name)}\n")
        texts = seed.settings(host.name, host.address, vm.system, (data / "hosts").read_text())
        files = {
            "etc/ssh/ssh_host_ed25519_key": keys / host.name,
            f"root/{package_of[vm.system].name}": package_of[vm.system],
        }
        for index, image in enumerate(images):
            is_foreign = image == data / "web.tar" and vm.architecture != NATIVE_ARCHITECTURE
            files[image_path(index, image)[1:]] = _make_web_image(data, vm) if is_foreign else image
        texts["root/.ssh/authorized_keys"] = f"{authorized}\n"
        seed.write_seed(root / "seed.tar", texts, files)
        backing = ("-F", "raw", "-b", f"../{vm.system}/disk.img")
        run(["qemu-img", "create", "-q", "-f", "qcow2", *backing, str(root / "disk.qcow2")])
    machines.write_ssh_config(keys, known)


def image_path(index: int, image: Path) -> str:
    """Return where an image's archive is in a VM. The number keeps equal file names apart."""
    return f"/root/images/{image.name}" if index == 0 else f"/root/images/{index}-{image.name}"


def _make_web_image(data: Path, vm: VmState) -> Path:
    """Return the archive of `web:1` with the VM's busybox, which Swarm's package recommends."""
    archive = data / vm.system / "web.tar"
    if not archive.exists():
        package = max((data / vm.system / "packages").glob("busybox-static_*.deb"))
        with tempfile.TemporaryDirectory() as unpacked:
            run(["dpkg-deb", "--extract", str(package), unpacked])
            busybox = next(Path(unpacked).rglob("bin/busybox"))
            make_web_archive(archive, busybox=busybox, architecture=vm.architecture)
    return archive


def _add_release(
    data: Path,
    vm: VmState,
    options: VmOptions,
    served: Sequence[Path],
    say: Callable[[str], object],
) -> Path:
    """Link a release's files into the lab's directory; return Swarm's package for it."""
    release, directory = Release(vm.suite, say, architecture=vm.architecture), data / vm.system
    with release.locked():
        if options.packages:
            given = packages.given_packages([vm.suite], options.packages, vm.architecture)
            package = given[vm.suite]
        else:
            package = packages.build_package(release, say)
        downloaded = release.download(package, options.downloads)
        kernel, initramfs = release.boot_files()
        if options.is_installed:
            disk = release.disk(package)
        elif options.has_dependencies:
            disk = release.disk_with_dependencies(package)
        else:
            disk = release.disk(None)
        _link_all(directory, {"kernel": kernel, "initramfs": initramfs, "disk.img": disk})
        _link_all(directory / "packages", {path.name: path for path in (*downloaded, package)})
    mirrored = {path.name: path for path in (*(directory / "packages").iterdir(), *served)}
    machines.index_packages(data / "mirror" / vm.system, sorted(mirrored.values()))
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
