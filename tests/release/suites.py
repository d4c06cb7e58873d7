"""The suites of `make release-check`: all that CI leaves out."""

from typing import NamedTuple

CONDA = ("micromamba",)


class Suite(NamedTuple):
    """A make target.

    Attributes:
        variables: for make. They shorten the soak tests.
        packages: Debian packages to install, beyond those that the target installs itself.
        servers: Debian packages to unpack, because installing them would start a service.
        programs: what must be on PATH and is in no package of Debian 12.
        ignored: test files that another suite runs.
        uses_pytest: if so, the suite has run only if a test has passed.
        may_skip: whether it counts with skipped tests, as CI does.
    """

    name: str
    variables: str = ""
    packages: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()
    uses_pytest: bool = True
    may_skip: bool = False

    @property
    def command(self):
        """The arguments of make, as one text."""
        return f"{self.name} {self.variables}".strip()


SUITES = (
    Suite("package-ci", programs=CONDA, may_skip=True),
    Suite("test-long"),
    Suite("migration"),
    Suite("ui-test"),
    Suite("pythons", programs=CONDA),
    Suite("machines", programs=CONDA, ignored=("tests/long/machines/test_pythons.py",)),
    Suite("peers", packages=("iptables", "mmdebstrap", "time"), programs=CONDA),
    Suite("proxy-peers", servers=("bind9",), programs=CONDA),
    Suite("backup-peers", programs=CONDA),
    Suite("git-peers", programs=CONDA),
    Suite("engine", packages=("iptables",)),
    Suite("ipv6"),
    Suite("application"),
    Suite("sim"),
    Suite("clusters", uses_pytest=False),
    Suite("searches", uses_pytest=False),
    Suite("properties", "FACTOR=3"),
    Suite("repetitions"),
    Suite("torture", "MINUTES=2", uses_pytest=False),
    Suite("stalls", "MINUTES=2", uses_pytest=False),
    Suite("outages", "PLANNED=1", uses_pytest=False),
    Suite("traffic", "COUNT=20000", uses_pytest=False),
    Suite("floods", "COUNT=100000"),
    Suite("cycles", "CYCLES=1000"),
    Suite("power-cuts", "COUNT=10"),
    Suite("pushes", "COUNT=200"),
    Suite("restores", "COUNT=28"),
    Suite("failovers", "COUNT=6"),
    Suite("soak", "MINUTES=15 PLANNED_MINUTES=15"),
    Suite("year", "COUNT=100"),
    Suite("specs", "COUNT=300"),
    Suite(
        "vm-test",
        programs=CONDA,
        ignored=(
            "tests/long/vm/test_arm64.py",
            "tests/long/vm/test_replication.py",
            "tests/long/vm/test_reserves.py",
        ),
    ),
    Suite("vm-reserves", programs=CONDA),
    Suite("target-cuts"),
    Suite("vm-arm64", programs=CONDA),
    # Four cuts cover each pair of a host and a database.
    Suite("vm-replication", "COUNT=4", programs=CONDA),
)
