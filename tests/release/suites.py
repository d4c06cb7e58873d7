"""The suites of `make release-check`, and the paths that they cover."""

from typing import NamedTuple

from tests.support.packages import PACKAGES

CONDA = ("micromamba",)


class Suite(NamedTuple):
    """A make target with its variables.

    Attributes:
        paths: what the suite covers: folders, files, or patterns whose `*` also matches `/`.
            A leading `!` excludes, and the last match decides. Markdown files are not covered.
        variables: for make. They shorten the soak tests.
        target: of make, if it is not the suite's name.
        pages: Markdown files that are covered, because the suite follows them.
        packages: Debian packages to install, beyond those that the target installs itself.
        servers: Debian packages to unpack, because installing them would start a service.
        programs: what must be on PATH and is in no package of Debian 12.
        ignored: test files that another suite runs.
        uses_pytest: if so, the suite has run only if a test has passed.
        may_skip: whether it counts with skipped tests, as CI does.
        has_fresh_seeds: whether it gets a SEED that is derived from the covered files.
    """

    name: str
    paths: tuple[str, ...]
    variables: str = ""
    target: str = ""
    pages: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()
    uses_pytest: bool = True
    may_skip: bool = False
    has_fresh_seeds: bool = False

    @property
    def command(self):
        """The arguments of make, as one text."""
        return f"{self.target or self.name} {self.variables}".strip()


def _paths(*groups):
    return tuple(" ".join(groups).split())


_PRODUCT = " ".join((*PACKAGES, "pyproject.toml"))
_LAB_TESTS = "tests/conftest.py tests/support tests/integration/*/conftest.py"
_PACKAGE = "packaging node/install tools/deb tools/bundle.py tools/hatch_build.py pyproject.toml"
_VM = "lab/vm tests/long/vm !tests/long/vm/test_*"
_BACKUPS = "manager/backups manager/controllers/backups worker/backups engine/backups"
_REPLICATION = "manager/replication manager/controllers/replication worker/replication"
_IMAGES = "worker/images manager/control/images manager/controllers/images"
_REGISTRY = "engine/registry manager/control/registry manager/controllers/registry"
_ROLLOUTS = "manager/orchestrator worker/task overlay"
_CONTROL = "manager/orchestrator manager/dispatcher manager/store scheduler raft"
_GIT = "manager/git manager/controllers/git node/git worker/build/git"
_ALERTS = "manager/alerts manager/controllers/alerts"
_PROXY = "worker/proxy manager/proxy manager/certificates manager/controllers/certificates"
_CONTAINERS = "worker/runtime worker/standalone worker/network"
_RECIPES = ("docs/backups.md", "docs/backup-drills.md")
_GUIDES = ("tests/docs/test_guides.py", "tests/long/migration/test_guides.py")

# Short suites come first, so that a failure shows early.
REQUIRED = (
    Suite(
        "fresh-seeds",
        _paths(_PRODUCT, "tests/sim"),
        "COUNT=150",
        target="clusters",
        uses_pytest=False,
        has_fresh_seeds=True,
    ),
    Suite(
        "upgrade",
        _paths(_PRODUCT, _LAB_TESTS, "tools/released.py tests/long/migration")
        + _paths("tests/long/restores/damage.py"),
    ),
    Suite(
        "cluster-restore",
        _paths(_PRODUCT, _LAB_TESTS, "tests/long/restores/damage.py")
        + _paths("tests/long/restores/test_disaster.py"),
        "SIZE=disaster",
        target="restores",
    ),
    Suite(
        "guides",
        _paths(_PRODUCT, _LAB_TESTS, "tools/released.py tests/docs !tests/docs/test_*", *_GUIDES),
        pages=("docs/guides",),
        programs=CONDA,
    ),
    Suite(
        "short-soak",
        _paths(_PRODUCT, _LAB_TESTS, "tools/released.py tests/long/soak tests/long/failovers"),
        "MINUTES=10 K=acknowledged",
        target="soak",
    ),
    # CI itself checks the Markdown files of every commit, and their tests need no other Python.
    Suite("package-ci", _paths("* !tests/long/vm"), programs=CONDA, may_skip=True),
    # Only what needs a real kernel, systemd or the package; the suites above cover the rest.
    Suite(
        "vm-server",
        _paths(_PACKAGE, _VM, "tests/long/vm/test_server.py node disk overlay resolver")
        + _paths(_CONTAINERS, "worker/backups worker/proxy worker/task"),
        programs=CONDA,
    ),
)

OTHERS = (
    Suite(
        "test-long",
        _paths(_PRODUCT, _LAB_TESTS, "tests/integration tests/docs tests/sim"),
        pages=("docs", "README.md"),
        ignored=_GUIDES[:1],
    ),
    Suite(
        "migration",
        _paths("proto nodeport raft node/stored manager/store tests/long/migration"),
        "SKIP=latest",
        ignored=_GUIDES[1:],
    ),
    Suite("ui-test", _paths("ui engine/ui engine/reach tests/ui")),
    Suite(
        "pythons",
        _paths("pyproject.toml tools/hatch_build.py tests/long/machines/test_pythons.py"),
        programs=CONDA,
    ),
    Suite(
        "machines",
        _paths(_PACKAGE, "ansible tools/repository tools/system tests/long/machines"),
        pages=("docs/access.md", "docs/tutorial.md", "node/install/README.md"),
        programs=CONDA,
        ignored=("tests/long/machines/test_pythons.py",),
    ),
    Suite(
        "peers",
        _paths("engine/routes engine/convert engine/build worker/build worker/options stack")
        + _paths("manager/trust manager/scanning manager/controllers/storage tests/long/peers")
        + _paths(_REGISTRY),
        pages=("docs/differences.md", "engine/DESIGN.md"),
        packages=("iptables", "mmdebstrap", "time"),
        programs=CONDA,
    ),
    Suite(
        "proxy-peers",
        _paths(_PROXY, "tests/long/proxy tests/netns/proxy"),
        servers=("bind9",),
        programs=CONDA,
    ),
    Suite(
        "backup-peers",
        _paths(_BACKUPS, "tests/long/restores"),
        pages=_RECIPES,
        programs=CONDA,
    ),
    Suite("git-peers", _paths(_GIT, "tests/long/following"), programs=CONDA),
    Suite(
        "engine",
        _paths("lab !lab/vm tests/integration/lab/test_docker_engine.py"),
        packages=("iptables",),
    ),
    Suite(
        "rust-coreutils",
        _paths(_PACKAGE, "worker/backups worker/children.py worker/runtime/userns.py")
        + _paths("cli/commands/setup tools/rust-coreutils tools/system tests/long/coreutils"),
        programs=CONDA,
    ),
    Suite("ipv6", _paths("overlay resolver nodeport node/connection tests/long/ipv6")),
    Suite("application", _paths(_ROLLOUTS, "resolver tests/long/application")),
    Suite("sim", _paths(_CONTROL, "node/statemachine worker/task tests/sim")),
    Suite("clusters", _paths("manager raft scheduler nodeport tests/sim"), uses_pytest=False),
    Suite("searches", _paths("manager proto/objects tests/sim/cluster"), uses_pytest=False),
    Suite("properties", _paths(_CONTROL, "worker/task stack gotext tests/property"), "FACTOR=3"),
    Suite("repetitions", _paths(_CONTROL, _CONTAINERS, "tests/support/repetitions.py")),
    Suite("torture", _paths("raft disk tests/long/torture/raft"), "MINUTES=2", uses_pytest=False),
    Suite(
        "stalls",
        _paths("manager/dispatcher node/connection raft tests/long/torture/stalls"),
        "MINUTES=2",
        uses_pytest=False,
    ),
    Suite("outages", _paths(_ALERTS, "tests/long/torture/outages"), "PLANNED=1", uses_pytest=False),
    Suite(
        "traffic", _paths(_ROLLOUTS, "tests/long/torture/traffic"), "COUNT=20000", uses_pytest=False
    ),
    Suite("floods", _paths("resolver tests/netns/resolver/test_floods.py"), "COUNT=100000"),
    Suite("cycles", _paths(_CONTAINERS, "tests/integration/node/test_cycles.py"), "CYCLES=1000"),
    Suite(
        "power-cuts",
        _paths(_IMAGES, "disk tests/integration/cluster/test_image_store.py"),
        "COUNT=10",
    ),
    Suite("pushes", _paths(_REGISTRY, "tests/integration/registry/test_faults.py"), "COUNT=200"),
    Suite(
        "restores",
        _paths(_BACKUPS, "tests/long/restores"),
        "COUNT=28",
        pages=_RECIPES,
        ignored=("tests/long/restores/test_disaster.py",),
    ),
    Suite("failovers", _paths(_REPLICATION, "tests/long/failovers"), "COUNT=6"),
    Suite(
        "soak",
        _paths("manager/controllers manager/orchestrator manager/alerts tests/long/soak"),
        "MINUTES=15 PLANNED_MINUTES=15",
    ),
    Suite(
        "year", _paths(_IMAGES, "node/space tests/integration/cluster/test_year.py"), "COUNT=100"
    ),
    Suite(
        "specs",
        _paths("manager/control worker/options tests/integration/node/test_odd_specs.py"),
        "COUNT=300",
    ),
    Suite(
        "vm-test",
        _paths(_PACKAGE, _CONTAINERS, "node/host node/standin overlay lab/vm tests/long/vm"),
        programs=CONDA,
        ignored=tuple(
            f"tests/long/vm/test_{name}.py"
            for name in ("arm64", "replication", "reserves", "server")
        ),
    ),
    Suite(
        "vm-reserves",
        _paths(_VM, "tests/long/vm/test_reserves.py node/reserves packaging/swarmd.service"),
        programs=CONDA,
    ),
    Suite("target-cuts", _paths("manager/controllers/backups tests/long/targetcuts")),
    Suite(
        "vm-arm64",
        _paths(_PACKAGE, _VM, "tests/long/vm/test_arm64.py worker/runtime"),
        programs=CONDA,
    ),
    # Four cuts cover each pair of a host and a database.
    Suite(
        "vm-replication",
        _paths(_REPLICATION, _VM, "tests/long/vm/test_replication.py"),
        "COUNT=4",
        programs=CONDA,
    ),
)
SUITES = (*REQUIRED, *OTHERS)
