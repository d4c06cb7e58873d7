"""Installations without the Debian package give a working node: `make pythons`.

The test of the lowest versions needs only PyPI, and is part of CI.
"""

import re
import shutil
import sys
import tomllib

import pytest

from tests.long.machines.environments import PYTHON_VERSION, conda_program, manager_of, pipx_install
from tests.long.machines.whole import PAGE, eventually, run
from tests.support.packages import ROOT

pytestmark = pytest.mark.integration
# These tests show what differs between versions of Python and of the libraries.
UNIT_TESTS = (
    "tests/unit/engine/test_server.py",
    "tests/unit/engine/test_inherited.py",
    "tests/unit/proto/test_linux.py",
    "tests/unit/cli/test_plain_ca.py",
)
TEST_TOOLS = ("pytest-asyncio", "hypothesis")
STACK = """
services:
  web:
    image: web:1
    command: httpd -f -h /www
    ports: ["8080:80"]
    volumes: ["pages:/www"]
    secrets: [word]
    stop_grace_period: 0s
    healthcheck: {test: "true", interval: 200ms}
volumes: {pages: {}}
secrets: {word: {external: true}}
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """A wheel of the working tree."""
    place = tmp_path_factory.mktemp("wheel")
    run(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", place, ROOT)
    return next(place.glob("*.whl"))


def check_node(programs, *, has_ui=True):
    """Run a published service with a filled volume, a secret and DNS, across a daemon restart."""
    with manager_of(programs) as host:
        assert str(programs.resolve().parent) in host.sh(f"cat /proc/{host.daemon_pid}/cmdline")
        (host.root / "stack.yml").write_text(STACK)
        host.sh("echo sesame | swarm secret create word -")
        host.sh(f"swarm stack deploy --wait --resolve-image never -c {host.root}/stack.yml app")
        eventually(lambda: host.page(8080) == PAGE, "the published port answers")
        tasks = host.sh("swarm service ps -q app_web")
        host.kill_daemon("TERM")
        host.start_daemon()
        inside = "swarm exec app_web -- sh -c 'cat /run/secrets/word; wget -qO- http://web/'"
        eventually(lambda: host.sh(f"{inside} || true") == f"sesame\n{PAGE}", "exec works")
        assert host.sh("swarm service ps -q app_web") == tasks
        assert host.sh("docker run --rm web:1 echo alone") == "alone\n"
        enabled = host.sh("swarm web enable 2>&1")
        assert ("Setup link:" in enabled, "install Node.js" in enabled) == (has_ui, not has_ui)
        page = host.sh("curl -sk --noproxy '*' https://127.0.0.1:8443/ui/")
        assert ("/ui/assets/" in page) == has_ui
        host.sh("swarm stack rm app")
        eventually(lambda: not host.sh("docker ps -aq"), "the task is removed")
        host.kill_daemon("TERM")
        assert not re.findall(r".*(?:Traceback|Warning).*", host.log.read_text())


def test_pipx_installs_a_wheel_on_conda_forge_python(wheel, tmp_path):
    """These builds lack memfd_create, pidfd_open and copy_file_range."""
    programs = pipx_install(wheel, conda_program("python", PYTHON_VERSION), tmp_path)
    check_node(programs)
    python = tmp_path / "venvs/swarm-orchestrator/bin/python"
    run(python, "-m", "ensurepip")
    run(python, "-m", "pip", "install", "-q", *TEST_TOOLS)
    run(python, "-m", "pytest", "-q", "-p", "no:cacheprovider", *UNIT_TESTS)


def test_pipx_installs_a_git_url(tmp_path):
    """The last commit, on the machine's own Python."""
    check_node(pipx_install(f"git+file://{ROOT}", sys.executable, tmp_path))


def test_a_git_url_works_without_npm(tmp_path, monkeypatch):
    """The cluster lacks only the web UI."""
    tools = tmp_path / "tools"
    tools.mkdir()
    for name in ("git", "uname"):
        (tools / name).symlink_to(shutil.which(name))
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(tools))
        programs = pipx_install(f"git+file://{ROOT}", sys.executable, tmp_path)
    check_node(programs, has_ui=False)


def test_lowest_dependency_versions_work(wheel, tmp_path):
    """Each lower bound in `pyproject.toml` is installed exactly."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    lowest = [re.sub(r">=([^,]+).*", r"==\1", wanted) for wanted in project["dependencies"]]
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path)
    pip = (sys.executable, "-m", "pip", "--python", tmp_path / "bin/python")
    run(*pip, "install", "--quiet", "--no-compile", wheel, *lowest)
    check_node(tmp_path / "bin")
