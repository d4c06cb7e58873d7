"""The command line of qemu, and the checks that this machine can run it."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

from lab.state import VmState
from lab.switch import hardware_address
from proto.errors import UnavailableError

QEMU = "qemu-system-x86_64"
QEMU_ARM64 = "qemu-system-aarch64"
# Each program that a VM lab needs, with the Debian package that contains it.
_TOOLS = {
    QEMU: "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "mmdebstrap": "mmdebstrap",
    "mke2fs": "e2fsprogs",
    "dpkg-deb": "dpkg",
    "apt-ftparchive": "apt-utils",
    "busybox": "busybox-static",
    "ssh": "openssh-client",
    "ip": "iproute2",
    "nft": "nftables",
    "nsenter": "util-linux",
    "unshare": "util-linux",
}
_PROBE_SECONDS_MAX = 20.0


def check_tools(
    *, is_root: bool, find: Callable[[str], str | None], architecture: str, has_arm64: bool = False
) -> None:
    """Check that a VM lab can run on this machine.

    Raises:
        UnavailableError: the user is not root, the CPU is not x86-64, or a program is missing.
    """
    if not is_root:
        raise UnavailableError("only root can create a lab's network; run swarm lab as root (sudo)")
    if architecture != "x86_64":
        raise UnavailableError(f"--vm needs an x86-64 machine, not {architecture}; omit it")
    tools = _TOOLS | ({QEMU_ARM64: "qemu-system-arm"} if has_arm64 else {})
    if missing := sorted({package for tool, package in tools.items() if find(tool) is None}):
        raise UnavailableError(
            "programs for --vm are missing: apt-get install --no-install-recommends "
            + " ".join(missing)
        )


def kvm_problem(device: Path = Path("/dev/kvm"), program: str = QEMU) -> str:
    """Return why KVM is unusable; "" if qemu can create a virtual CPU with it."""
    if not device.exists():
        return f"{device} does not exist"
    command = [program, "-accel", "kvm", "-cpu", "host", "-nodefaults", "-display", "none"]
    try:
        done = subprocess.run(
            [*command, "-S", "-monitor", "stdio"],
            input="quit\n",
            capture_output=True,
            text=True,
            check=False,
            timeout=_PROBE_SECONDS_MAX,
        )
    except subprocess.TimeoutExpired:
        return "qemu hangs when it uses KVM"
    return (done.stderr.strip() or "qemu fails with it") if done.returncode else ""


def command_line(name: str, address: str, vm: VmState) -> list[str]:
    """Return the command that runs a VM. Its working directory must be the host's."""
    is_kvm = vm.accelerator == "kvm"
    if vm.architecture == "arm64":
        # The CPU of the Raspberry Pi 4. Newer ones have pointer authentication, which is slow here.
        machine, console = [QEMU_ARM64, "-machine", "virt", "-cpu", "cortex-a72"], "ttyAMA0"
    else:
        machine, console = [QEMU, "-cpu", "host" if is_kvm else "qemu64"], "ttyS0"
    kernel_options = (
        f"root=/dev/vda rw console={console} quiet net.ifnames=0 systemd.hostname={name}"
    )
    if vm.accelerator == "tcg":
        # Emulated timers are late on a busy machine, which can fail the kernel's check at boot.
        # With address randomization qemu translates each library again for each process, which
        # makes short commands almost three times slower.
        kernel_options += " no_timer_check norandmaps init_on_alloc=0"
        if vm.architecture != "arm64":
            # qemu 7.2 emulates cmpxchg16b with corrupt flags. Linux's allocator uses it, and an
            # interrupt right after it can end in a double fault. Only the kernel is told that it
            # is missing, because HAProxy does not run on a CPU without it.
            kernel_options += " clearcpuid=cx16"
    rate = f",throttling.bps-total={vm.disk_mib_per_second << 20}" if vm.disk_mib_per_second else ""
    return [
        *(*machine, "-name", name, "-accel", vm.accelerator),
        *("-smp", "2" if is_kvm else "1", "-m", str(vm.memory_mib)),
        *("-nodefaults", "-display", "none", "-device", "virtio-rng-pci"),
        *("-chardev", "file,id=console,path=console.log,append=on", "-serial", "chardev:console"),
        *("-kernel", f"../{vm.system}/kernel", "-initrd", f"../{vm.system}/initramfs"),
        *("-append", kernel_options),
        # What the guest has flushed survives the end of qemu, though not a crash of this machine.
        *("-drive", f"file=disk.qcow2,format=qcow2,if=virtio,cache=unsafe{rate}"),
        *("-drive", "file=seed.tar,format=raw,if=virtio,readonly=on"),
        *("-netdev", f"tap,id=lab,ifname={name},script=no,downscript=no"),
        *("-device", f"virtio-net-pci,netdev=lab,romfile=,mac={hardware_address(address)}"),
    ]
