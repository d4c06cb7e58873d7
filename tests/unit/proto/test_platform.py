"""Names of architectures, and which machine runs which programs."""

import pytest

from proto.images.platform import Architecture, architecture_of, os_of


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (("x86_64", "X86-64", "amd64"), Architecture("amd64")),
        (("aarch64",), Architecture("arm64", "v8")),
        (("armhf", "armv7l"), Architecture("arm", "v7")),
        (("armel", "armv6l"), Architecture("arm", "v6")),
        (("i386", "i686", "386"), Architecture("386")),
        (("loongarch64", "loong64"), Architecture("loong64")),
        (("riscv64",), Architecture("riscv64")),
        (("arm",), Architecture("arm")),
    ],
)
def test_an_architecture_has_one_name(names, expected):
    """The kernel's, Debian's and Go's names of an architecture mean the same."""
    assert [expected] * len(names) == [architecture_of(name) for name in names]


def test_variants_are_written_in_one_way():
    """As containerd does it: 7 is v7, and v1 of amd64 is what every such processor has."""
    assert Architecture("arm", "v7") == architecture_of("arm", "7")
    assert Architecture("arm", "v6") == architecture_of("armv7l", "v6")
    assert Architecture("amd64") == architecture_of("x86_64", "v1")
    assert Architecture("arm64", "v8.2") == architecture_of("aarch64", "v8.2")


@pytest.mark.parametrize(
    ("machine", "program", "expected"),
    [
        ("armv7l", ("arm", ""), True),
        ("armv7l", ("arm", "v6"), True),
        ("armv6l", ("arm", "v7"), False),
        ("armv6l", ("arm", ""), True),
        ("aarch64", ("arm64", ""), True),
        ("aarch64", ("arm64", "v9"), False),
        ("aarch64", ("arm", "v7"), False),
        ("x86_64", ("amd64", "v1"), True),
        ("x86_64", ("amd64", "v3"), False),
        ("x86_64", ("386", ""), False),
        ("mips64", ("mips64", "softfloat"), False),
    ],
)
def test_a_newer_machine_runs_older_programs(machine, program, expected):
    """Never the other way round, and nothing of another architecture."""
    assert expected is architecture_of(machine).runs(architecture_of(*program))


def test_a_name_without_a_variant_includes_those_with_one():
    """A node that is an armv7l is an arm; not every arm is an armv7l."""
    armv7 = architecture_of("armv7l")
    assert architecture_of("arm").includes(armv7)
    assert architecture_of("armhf").includes(armv7)
    assert not architecture_of("armv6l").includes(armv7)
    assert architecture_of("aarch64").includes(architecture_of("arm64"))


def test_operating_systems_have_one_name():
    """Go says darwin."""
    assert [os_of("Linux"), os_of("macOS"), os_of("darwin")] == ["linux", "darwin", "darwin"]
