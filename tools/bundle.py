"""Stages Python and the wheels for `tools/deb`: bundle.py ARCHITECTURE WHEEL STAGE.

It fills STAGE/usr/lib/swarm, and lists each part with its licence. Nothing that it stages is run,
so any machine can build for any architecture. The result needs no environment variable.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from importlib.metadata import PackageMetadata, distributions
from pathlib import Path

_ROOT = Path(__file__).parents[1]
_PREFIX = "usr/lib/swarm"
_PLATFORMS = {"amd64": ("linux-64", "x86_64"), "arm64": ("linux-aarch64", "aarch64")}
_SYSTEM_ROOTS = "/etc/ssl/certs/ca-certificates.crt"
_WHEEL_ROOTS = ("certifi/cacert.pem", "botocore/cacert.pem", "grpc/_cython/_credentials/roots.pem")
# Tests, development tools, and what needs readline (GPL), ncurses or Tk.
_UNUSED = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "config-3.*", "*.orig", "_sysconfigdata_*conda*"),
    *("test", "_test*", "_ctypes_test.*", "_xxtestfuzz.*", "xx*", "ensurepip", "venv"),
    *("idlelib", "pydoc_data", "tkinter", "_tkinter.*", "turtle*"),
    *("curses", "_curses*", "readline.*.so"),
)
# Some wheels have a licence's whole text in the field for its name.
_LICENSE_NAME = re.compile(r".{1,60}")

_Part = dict[str, str]


def _describe_part(name: str, version: str, license_name: str, source: str) -> _Part:
    if not license_name:
        sys.exit(f"deb: {name} {version} does not name its licence")
    return {"Name": name, "Version": version, "License": license_name, "Source": source}


def _run(purpose: str, *command: str | Path) -> None:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}deb: cannot {purpose}")


def _fetch_python(architecture: str, environment: Path) -> list[dict[str, str]]:
    """Install the pinned packages as if in their final place, and return conda's records."""
    pins = tomllib.loads((_ROOT / "packaging/python.toml").read_text())[architecture]
    _run(
        f"get the packages of packaging/python.toml for {architecture} from conda-forge",
        *("micromamba", "create", "--quiet", "--yes", "--no-deps", "--no-pyc"),
        *("--override-channels", "--channel", "conda-forge"),
        *("--platform", _PLATFORMS[architecture][0]),
        *("--prefix", environment, "--relocate-prefix", f"/{_PREFIX}", *pins),
    )
    records = []
    for pin, digest in pins.items():
        record = json.loads((environment / f"conda-meta/{pin.replace('=', '-')}.json").read_text())
        if record["sha256"] != digest:
            sys.exit(f"deb: {pin} has the SHA-256 {record['sha256']}, but {digest} is pinned")
        records.append(record)
    return records


def _copy_python(environment: Path, version: str, prefix: Path) -> None:
    library = f"lib/python{version}"
    shutil.copytree(environment / library, prefix / library, ignore=_UNUSED)
    shutil.copy(environment / f"bin/python{version}", prefix / "bin/python3")
    for path in (environment / "lib").iterdir():
        if re.fullmatch(r"lib[a-z]+\.so\.[0-9]+", path.name):
            shutil.copy(path, prefix / "lib")


def _run_pip(command: str, machine: str, version: str, *arguments: str | Path) -> None:
    _run(
        f"get the wheels of packaging/constraints.txt for Python {version} on {machine}",
        *(sys.executable, "-m", "pip", command, "--only-binary=:all:"),
        *("--constraint", _ROOT / "packaging/constraints.txt"),
        *("--python-version", version, "--implementation", "cp"),
        *(f"--platform=manylinux{tag}_{machine}" for tag in ("_2_28", "2014")),
        *arguments,
    )


def _fetch_immutables(machine: str, version: str, scratch: Path) -> Path:
    """Return its last wheel, which is for Python 3.13, under our tag."""
    _run_pip("download", machine, "3.13", "--no-deps", "--dest", scratch, "immutables")
    (wheel,) = scratch.glob("immutables-*.whl")
    return wheel.rename(scratch / wheel.name.replace("cp313", f"cp{version.replace('.', '')}"))


def _compile_immutables(machine: str, headers: Path, scratch: Path, package: Path) -> None:
    """Replace its extension; without one it would silently use much slower Python code."""
    (outdated,) = package.glob("_map.*.so")
    outdated.unlink()
    _run(
        "get the source of immutables",
        *(sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary=immutables"),
        *("--constraint", _ROOT / "packaging/constraints.txt", "--dest", scratch, "immutables"),
    )
    _run("unpack immutables", "tar", "-C", scratch, "-xf", *scratch.glob("immutables-*.tar.gz"))
    (source,) = scratch.glob("immutables-*/immutables/_map.c")
    _run(
        f"compile immutables for {machine}",
        *(f"{machine}-linux-gnu-gcc", "-shared", "-fPIC", "-O2", "-DNDEBUG", "-std=c11"),
        *("-fsigned-char", "-fno-strict-overflow", "-fstack-protector-strong"),
        *("-Werror=implicit-function-declaration", f"-I{headers}"),
        *(f"-ffile-prefix-map={scratch}=.", source, "-o", package / "_map.so"),
    )


def _install_wheels(
    machine: str, release: str, wheel: str, environment: Path, packages: Path
) -> None:
    version = release.rpartition(".")[0]
    wheels = (f"{wheel}[top]", _fetch_immutables(machine, version, environment))
    _run_pip("install", machine, release, "--no-compile", "--target", packages, *wheels)
    headers = environment / f"include/python{version}"
    _compile_immutables(machine, headers, environment, packages / "immutables")
    shutil.rmtree(packages / "acme/_internal/tests")  # Scanners would report its private keys.
    # What pip writes for itself differs between builds, and its programs name this Python.
    shutil.rmtree(packages / "bin")
    for name in ("direct_url.json", "RECORD", "REQUESTED", "INSTALLER"):
        for path in packages.glob(f"*.dist-info/{name}"):
            path.unlink()


def _link_system_data(prefix: Path, packages: Path) -> None:
    """Make the default paths of certificates and time zones lead to the system's."""
    for name, target in (
        ("ssl/cert.pem", _SYSTEM_ROOTS),
        ("ssl/certs", "/etc/ssl/certs"),
        ("share/zoneinfo", "/usr/share/zoneinfo"),
    ):
        (prefix / name).parent.mkdir(exist_ok=True)
        (prefix / name).symlink_to(target)
    for name in _WHEEL_ROOTS:
        (packages / name).unlink()
        (packages / name).symlink_to(_SYSTEM_ROOTS)


def find_license(metadata: PackageMetadata) -> str:
    """Return the name of a wheel's licence, or else that of its file; empty if it has neither."""
    for field in ("License-Expression", "License"):
        if _LICENSE_NAME.fullmatch(name := metadata.get(field, "").strip()):
            return name
    classifiers = metadata.get_all("Classifier", [])
    names = [c.rpartition(" :: ")[2] for c in classifiers if c.startswith("License ::")]
    return ", ".join(names or (f"see its {name}" for name in metadata.get_all("License-File", [])))


def _list_wheels(packages: Path) -> Iterator[_Part]:
    for wheel in sorted(distributions(path=[str(packages)]), key=lambda d: d.name.lower()):
        if wheel.name != "swarm-orchestrator":
            yield _describe_part(wheel.name, wheel.version, find_license(wheel.metadata), "PyPI")


def _list_ui_libraries(packages: Path) -> Iterator[_Part]:
    """List those under whose names the UI's build has written a licence."""
    lines = (packages / "engine/ui/static/assets/licenses.txt").read_text().splitlines()
    lock = json.loads((_ROOT / "ui/package-lock.json").read_text())
    for path, entry in lock["packages"].items():
        if path and (name := path.rpartition("node_modules/")[2]) in lines:
            yield _describe_part(name, entry["version"], entry.get("license", ""), "npm")


def _stage(architecture: str, wheel: str, stage: str) -> None:
    prefix = Path(stage, _PREFIX)
    parts = []
    with tempfile.TemporaryDirectory() as scratch:
        environment = Path(scratch, "python")
        records = {r["name"]: r for r in _fetch_python(architecture, environment)}
        release = records["python"]["version"]
        version = release.rpartition(".")[0]
        _copy_python(environment, version, prefix)
        packages = prefix / f"lib/python{version}/site-packages"
        _install_wheels(_PLATFORMS[architecture][1], release, wheel, environment, packages)
    for name, record in records.items():
        parts.append(_describe_part(name, record["version"], record["license"], "conda-forge"))
        texts = Path(record["extracted_package_dir"], "info/licenses")
        shutil.copytree(texts, prefix / "share/licenses" / name)
    for path in (prefix / "lib").rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)
    _link_system_data(prefix, packages)
    parts += [*_list_wheels(packages), *_list_ui_libraries(packages)]
    (packages / "proto/bundled.json").write_text(json.dumps(parts))
    lines = ["{Name:28} {Version:18} {Source:12} {License}\n".format_map(part) for part in parts]
    Path(stage, "usr/share/swarm/bundled.txt").write_text("".join(lines))


if __name__ == "__main__":
    _stage(*sys.argv[1:])
