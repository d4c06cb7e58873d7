"""The decisions and files of a VM lab, without starting a VM."""

import subprocess
import tarfile
from pathlib import Path

import msgspec
import pytest

from lab.state import LabState, VmState
from lab.vm import qemu, seed
from lab.vm.disks import Release, build_step
from lab.vm.options import VmOptions, choose_accelerator, match_packages
from lab.vm.packages import build_package, check_checkout, given_packages
from proto.errors import InvalidError, RuntimeFailedError, UnavailableError


@pytest.mark.parametrize(
    ("wanted", "problem", "expected"),
    [("auto", "", "kvm"), ("auto", "no device", "tcg"), ("tcg", "", "tcg"), ("kvm", "", "kvm")],
)
def test_auto_takes_kvm_where_it_is_usable(wanted, problem, expected):
    """An explicit choice is kept."""
    assert choose_accelerator(wanted, problem) == expected


def test_unusable_kvm_is_an_error_if_it_was_asked_for():
    """The message has the cause and the alternative."""
    with pytest.raises(UnavailableError, match="no device; use --accel tcg"):
        choose_accelerator("kvm", "no device")


def test_kvm_is_usable_only_if_qemu_starts_with_it(tmp_path):
    """The device may exist and still not work, as in many cloud VMs."""
    device, program = tmp_path / "device", tmp_path / "qemu"
    program.write_text("#!/bin/sh\necho 'failed to set MSR' >&2; exit 1\n")
    program.chmod(0o755)
    assert qemu.kvm_problem(device, str(program)) == f"{device} does not exist"
    device.touch()
    assert qemu.kvm_problem(device, str(program)) == "failed to set MSR"
    program.write_text('#!/bin/sh\nread -r line; [ "$line" = quit ]\n')
    assert qemu.kvm_problem(device, str(program)) == ""


@pytest.mark.parametrize(("accelerator", "cpu"), [("tcg", "qemu64"), ("kvm", "host")])
def test_qemu_gets_one_accelerator_and_only_the_labs_network(accelerator, cpu):
    """Without -nodefaults, qemu would add a network card with a way out."""
    line = qemu.command_line("w1", "10.77.0.2", VmState("trixie", accelerator, 1024))

    def values(option):
        return [line[index + 1] for index, word in enumerate(line) if word == option]

    assert (values("-accel"), values("-cpu"), values("-m")) == ([accelerator], [cpu], ["1024"])
    assert "-nodefaults" in line
    assert values("-netdev") == ["tap,id=lab,ifname=w1,script=no,downscript=no"]


@pytest.mark.parametrize(
    ("accelerator", "architecture", "is_hidden"),
    [("tcg", "amd64", True), ("kvm", "amd64", False), ("tcg", "arm64", False)],
)
def test_emulated_cmpxchg16b_is_hidden_from_the_kernel_only(accelerator, architecture, is_hidden):
    """It can crash the kernel under qemu 7.2, and HAProxy dies on a CPU without it."""
    line = qemu.command_line("w1", "10.77.0.2", VmState("trixie", accelerator, 1024, architecture))
    assert ("clearcpuid=cx16" in line[line.index("-append") + 1].split()) == is_hidden
    assert "cx16" not in line[line.index("-cpu") + 1]


def test_arm64_vm_has_its_own_emulator_and_files():
    """Its serial port has another name."""
    line = qemu.command_line("w1", "10.77.0.2", VmState("trixie", "tcg", 1024, "arm64"))
    assert line[0] == "qemu-system-aarch64"
    assert "../trixie-arm64/kernel" in line
    assert "console=ttyAMA0" in line[line.index("-append") + 1]


def test_missing_programs_are_named_by_their_packages():
    """The message is a command that installs them."""

    def find(name):
        return None if name.startswith("qemu") else name

    with pytest.raises(UnavailableError, match=r"apt-get install .* qemu-system-x86 qemu-utils$"):
        qemu.check_tools(is_root=True, find=find, architecture="x86_64")
    with pytest.raises(UnavailableError, match="sudo"):
        qemu.check_tools(is_root=False, find=str, architecture="x86_64")
    with pytest.raises(UnavailableError, match="not aarch64"):
        qemu.check_tools(is_root=True, find=str, architecture="aarch64")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (VmOptions(suites=("bookworm", "noble")), "'noble'; use bookworm or trixie"),
        (VmOptions(accelerator="xen"), "'xen'; use auto, kvm or tcg"),
        (VmOptions(downloads=("-o",)), "name of a Debian package, not '-o'"),
        (VmOptions(architectures=("aarch64",)), "'aarch64'; use amd64 or arm64"),
        (VmOptions(architectures=("arm64",), accelerator="kvm"), "KVM cannot run arm64"),
        (VmOptions(memory_mib=2), "at least 512"),
    ],
)
def test_wrong_options_are_rejected(options, message):
    """The message says what is allowed."""
    with pytest.raises(InvalidError, match=message):
        options.check()


def test_hosts_take_the_suites_in_turn():
    """The list repeats if there are more hosts."""
    options = VmOptions(suites=("bookworm", "trixie"))
    assert [options.suite_of(index) for index in range(3)] == ["bookworm", "trixie", "bookworm"]


def test_each_suite_needs_exactly_one_package():
    """A package for another release would not install."""
    versions = {Path("a.deb"): "1~bookworm", Path("b.deb"): "2~bookworm"}
    with pytest.raises(InvalidError, match="make deb SUITE=trixie"):
        match_packages(["trixie"], versions)
    with pytest.raises(InvalidError, match=r"a\.deb, b\.deb"):
        match_packages(["bookworm"], versions)


def make_package(directory, name, version, architecture="amd64"):
    """Build an empty Debian package."""
    (directory / "tree/DEBIAN").mkdir(parents=True, exist_ok=True, mode=0o755)
    (directory / "tree/DEBIAN/control").write_text(
        f"Package: {name}\nVersion: {version}\nArchitecture: {architecture}\n"
        "Maintainer: x\nDescription: x\n"
    )
    package = directory / f"{len(list(directory.iterdir()))}.deb"
    command = ["dpkg-deb", "--build", directory / "tree", package]
    subprocess.run(command, check=True, capture_output=True)
    return package


def test_packages_are_recognized_by_their_content(tmp_path):
    """File names do not matter, and other files are rejected."""
    packages = {
        suite: make_package(tmp_path, "swarm-orchestrator", f"1~{suite}")
        for suite in ("trixie", "bookworm")
    }
    assert given_packages(["bookworm", "trixie"], [tmp_path]) == packages
    arm64 = make_package(tmp_path, "swarm-orchestrator", "1~trixie", "arm64")
    assert given_packages(["trixie"], [tmp_path], "arm64") == {"trixie": arm64}
    assert given_packages(["trixie"], [tmp_path]) == {"trixie": packages["trixie"]}
    with pytest.raises(InvalidError, match="contains hello"):
        given_packages(["trixie"], [make_package(tmp_path, "hello", "1~trixie")])
    (tmp_path / "text.deb").write_text("text")
    with pytest.raises(InvalidError, match=r"text\.deb is not a Debian package"):
        given_packages(["trixie"], [tmp_path / "text.deb"])


def test_outside_a_checkout_a_package_is_required(tmp_path):
    """An installed Swarm cannot build itself."""
    with pytest.raises(InvalidError, match="pass --package"):
        check_checkout(tmp_path)


def test_failed_build_step_shows_its_output():
    """The lab's files are removed after a failure, so the message has to have the cause."""
    with pytest.raises(RuntimeFailedError, match="could not download:\nno such package"):
        build_step("download", ["sh", "-c", "echo no such package >&2; exit 100"])


def test_seed_has_the_addresses_and_keeps_keys_private(tmp_path):
    """The SSH server rejects a host key that others can read."""
    key, archive = tmp_path / "key", tmp_path / "seed.tar"
    key.touch(mode=0o600)
    seed.write_seed(archive, seed.settings("w1", "10.77.0.2", "trixie", ""), {"etc/ssh/key": key})
    assert archive.stat().st_mode & 0o777 == 0o600
    with tarfile.open(archive) as tar:
        assert (tar.getmember("etc/ssh/key").mode, tar.getmember("etc/ssh/key").uid) == (0o600, 0)
        network = tar.extractfile("etc/systemd/network/10-lab.network").read().decode().split()
    expected = {"MACAddress=02:4c:0a:4d:00:02", "Address=10.77.0.2/24", "Address=fd77::2/64"}
    assert expected <= set(network)


def test_state_of_a_lab_from_before_vms_still_loads():
    """Its hosts are namespaces."""
    saved = b'{"name":"lab","hosts":[{"name":"m1","role":"manager","address":"10.77.0.1"}]}'
    assert msgspec.json.decode(saved, type=LabState).host("m1").vm is None


def test_releases_of_one_architecture_share_a_build(tmp_path, monkeypatch):
    """A build takes minutes, and its package fits all releases."""
    builds = []

    def build(_what, command):
        *_, folder, architecture = command
        builds.append(architecture)
        Path(folder).mkdir(parents=True)
        Path(folder, f"swarm-orchestrator_1_{architecture}.deb").write_text(architecture)

    monkeypatch.setattr("lab.vm.packages.build_step", build)
    for suite, architecture in [("bookworm", "amd64"), ("trixie", "amd64"), ("trixie", "arm64")]:
        release = Release(suite, print, tmp_path, architecture)
        with release.locked():
            assert build_package(release, print).read_text() == architecture
    assert builds == ["amd64", "arm64"]
