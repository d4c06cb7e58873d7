"""The suites beyond CI: those of `make release-check`, and the others, for `make suites`."""

from typing import NamedTuple

from tests.support.packages import PACKAGES


class Suite(NamedTuple):
    """Tests that are run together, and whose last result is recorded.

    Attributes:
        minutes: how long it takes on two idle cores.
        commands: shell commands. The suite fails if one does; the later ones still run.
        paths: what voids its result by a change: folders, files, or patterns whose `*` also matches
            `/`. A leading `!` excludes, and the last match decides. Markdown files do not count.
        pages: Markdown files that do count, because the suite follows them.
        packages: Debian packages to install.
        servers: Debian packages to unpack, because installing them would start a service.
        programs: what must be on PATH and is in no package of Debian 12.
        uses_pytest: if so, the suite has run only if a test has passed.
        may_skip: whether it counts with skipped tests, as CI does.
    """

    name: str
    minutes: int
    commands: tuple[str, ...]
    paths: tuple[str, ...] = ("*",)
    pages: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    uses_pytest: bool = True
    may_skip: bool = False


def _paths(*groups):
    return tuple(" ".join(groups).split())


def _files(folder, names):
    return " ".join(f"tests/{folder}/test_{name}.py" for name in names.split())


CONDA = ("micromamba",)
_PYTHON = ".venv/bin/python"
_PYTEST = f"{_PYTHON} -m pytest -rsfE"
_PRODUCT = " ".join((*PACKAGES, "pyproject.toml Makefile"))
_LAB_TESTS = "tests/conftest.py tests/support tests/integration/*/conftest.py"
_PACKAGE = "packaging tools/deb tools/bundle.py tools/hatch_build.py pyproject.toml Makefile"
_PACKAGE_CI = """
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
chmod 755 "$place"
tools/package-clone "$place"
"$place/.ci/run"
"""
_RAFT_TORTURE = f"{_PYTHON} tests/long/torture/raft/run.py"
_PROXY_TESTS = f"{_PYTEST} tests/netns/proxy tests/ui/test_proxy_requests.py"
_OAUTH2_TESTS = "tests/long/proxy/test_oauth2_proxy.py"
_WITH_COREUTILS = (
    "tests/long/coreutils/test_path.py",
    _files("integration/backups", "volumes recovery backends"),
    _files("integration/replication", "nested"),
    _files("integration/git", "repository"),
    _files("integration/node", "userns"),
)
_VMS_APART = "test_arm64.py or test_replication.py or test_reserves.py or test_server.py"

# Short suites come first, so that a failure shows early.
REQUIRED = (
    Suite(
        "fresh-seeds",
        4,
        ("make clusters COUNT=150 SEED=$FRESH_SEED",),
        _paths(_PRODUCT, "tests/sim"),
        uses_pytest=False,
    ),
    Suite(
        "cluster-restore",
        4,
        (f"{_PYTEST} -s tests/long/restores/test_disaster.py",),
        _paths(_PRODUCT, _LAB_TESTS, "tests/long/restores"),
    ),
    Suite(
        "guides",
        5,
        ("make guides",),
        _paths(_PRODUCT, _LAB_TESTS, "tests/docs tests/long/migration"),
        pages=("docs/guides",),
        programs=CONDA,
    ),
    Suite(
        "upgrade",
        4,
        (f"{_PYTEST} tests/long/migration/test_rolling.py",),
        _paths(_PRODUCT, _LAB_TESTS, "tests/long/migration"),
    ),
    Suite(
        "soak",
        12,
        (f"{_PYTEST} -s tests/long/soak/test_everything.py",),
        _paths(_PRODUCT, _LAB_TESTS, "tests/long/soak tests/long/failovers"),
    ),
    Suite(
        "newest-programs",
        12,
        ("make newest-programs",),
        _paths(_PRODUCT, _LAB_TESTS, "packaging tools/debian-testing tests/run.py tests/docs")
        + _paths("tests/long/newest tests/long/failovers tests/integration tests/netns"),
        pages=("docs/guides",),
    ),
    # CI itself checks the Markdown files of every commit, and their tests need no other Python.
    Suite(
        "package-ci",
        52,
        (_PACKAGE_CI,),
        _paths("* !tests/long/vm"),
        programs=CONDA,
        may_skip=True,
    ),
    # Only what needs a real kernel, systemd or the package; the suites above cover the rest.
    Suite(
        "vm-server",
        25,
        ("make vm-server",),
        _paths(_PACKAGE, "lab/vm tests/long/vm !tests/long/vm/test_* tests/long/vm/test_server.py")
        + _paths("node disk overlay resolver worker/runtime worker/standalone worker/network")
        + _paths("worker/backups worker/proxy worker/task"),
        programs=CONDA,
    ),
)

OTHERS = (
    # More of CI's tests.
    Suite("test-long", 30, ("tools/test long",)),
    Suite("repetitions", 15, ("SWARM_REPETITIONS=1 tools/test repeated",)),
    Suite("ui-test", 25, ("make ui-test",)),
    Suite(
        "searches",
        12,
        tuple(f"{_PYTHON} -m tests.sim.cluster.search_{what}" for what in ("crashes", "fields")),
        uses_pytest=False,
    ),
    # The tests that find a mutant fail, and must not be counted.
    Suite("mutants", 20, ("env -u SWARM_TEST_OUTCOMES make mutants",), uses_pytest=False),
    # Availability and data under faults.
    Suite(
        "application",
        6,
        (
            f"{_PYTEST} tests/long/application/test_whole.py",
            f"{_PYTHON} tests/long/torture/traffic/run.py --connections 20000",
        ),
    ),
    Suite(
        "torture",
        12,
        (
            f"{_RAFT_TORTURE} --system ours --minutes 2 --verbose",
            # PySyncObj is the control that must lose writes.
            f"{_RAFT_TORTURE} --system pysyncobj --minutes 5 --until-lost && exit 1; test $? -eq 1",
            f"{_PYTHON} tests/long/torture/stalls/run.py --minutes 2 --recover",
            f"{_PYTHON} tests/long/torture/stalls/cuts.py",
        ),
        uses_pytest=False,
    ),
    Suite(
        "outages",
        70,
        (
            f"{_PYTHON} -m tests.long.torture.outages.run --planned-minutes 1",
            f"SWARM_PLANNED_MINUTES=15 {_PYTEST} -s tests/long/soak/test_serving.py",
        ),
    ),
    Suite(
        "restores",
        33,
        (f"SWARM_BACKUPS=28 {_PYTEST} -s tests/long/restores -k 'not test_disaster.py'",),
        programs=CONDA,
    ),
    Suite("databases", 15, (f"{_PYTEST} tests/long/databases",), programs=CONDA),
    Suite(
        "templates",
        12,
        (
            f"{_PYTEST} tests/long/application/test_template.py",
            f"{_PYTEST} tests/long/application/test_starters.py",
        ),
        programs=CONDA,
    ),
    Suite("failovers", 5, (f"SWARM_FAILOVERS=6 {_PYTEST} -s tests/long/failovers/test_whole.py",)),
    Suite(
        "target-cuts",
        40,
        (f"{_PYTEST} -s tests/long/targetcuts",),
        packages=_paths("qemu-system-x86 mmdebstrap debian-archive-keyring e2fsprogs"),
    ),
    # Other programs and versions.
    Suite(
        "migration",
        15,
        (f"{_PYTEST} tests/long/migration -k 'not test_rolling and not test_guides'",),
    ),
    Suite(
        "peers",
        30,
        (f"{_PYTEST} tests/long/peers",),
        packages=("iptables", "mmdebstrap", "rpm", "time"),
        programs=CONDA,
    ),
    Suite(
        "engine",
        2,
        (f"SWARM_DOCKER_TESTS=1 {_PYTEST} tests/integration/lab/test_docker_engine.py",),
        packages=("iptables",),
    ),
    Suite(
        "proxy-peers",
        6,
        (
            f"make browser; {_PROXY_TESTS} tests/long/proxy",
            f"new=$(tools/haproxy-trixie); PATH=$new:$PATH {_PROXY_TESTS} {_OAUTH2_TESTS}",
        ),
        servers=("bind9", "pdns-server", "pdns-backend-sqlite3", "unbound"),
        programs=CONDA,
    ),
    Suite("git-peers", 3, (f"{_PYTEST} tests/long/following",), programs=CONDA),
    Suite(
        "rust-coreutils",
        25,
        (
            f"{_PYTEST} tests/long/coreutils/test_machines.py",
            f"folder=$(tools/rust-coreutils); PATH=$folder:$PATH {_PYTEST} "
            + " ".join(_WITH_COREUTILS),
        ),
        programs=CONDA,
    ),
    # Installation, and virtual machines.
    Suite("ipv6", 15, (f"{_PYTEST} tests/long/ipv6",)),
    Suite("pythons", 20, ("make pythons",), programs=CONDA),
    Suite("machines", 110, ("make machines K='not test_pythons'",), programs=CONDA),
    Suite("vm-test", 70, (f"make vm-test K='not ({_VMS_APART})'",), programs=CONDA),
    Suite("vm-arm64", 40, ("make vm-arm64",), programs=CONDA),
    # Four cuts cover each pair of a host and a database.
    Suite(
        "vm-replication",
        40,
        ("SWARM_POWER_CUTS=4 make vm-test K=test_replication.py",),
        programs=CONDA,
    ),
    Suite("vm-reserves", 20, ("make vm-test K=test_reserves.py",), programs=CONDA),
)
SUITES = (*REQUIRED, *OTHERS)
