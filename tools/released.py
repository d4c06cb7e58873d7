"""Lists the public names of releases for tests/tidy/test_released.py. Run it after a release.

Each line has a module and its names. A function or class has its parameters, with `=` after an
optional one, and `*` before those that are only keywords.
"""

from __future__ import annotations

import ast
import io
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

RELEASES = ("7c2bdb07", "69c3d727", "de41b6a1", "fa885199", "de48d22e")
ROOT = Path(__file__).parents[1]
LIST = ROOT / "tests/tidy/released.txt"


def format_parameters(arguments: ast.arguments, *, is_method: bool) -> str:
    """Return the parameters that a caller may pass."""
    positional = [*arguments.posonlyargs, *arguments.args]
    required = len(positional) - len(arguments.defaults)
    words = [item.arg + "=" * (i >= required) for i, item in enumerate(positional)][is_method:]
    keywords = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    words += [f"*{item.arg}{'=' * (default is not None)}" for item, default in keywords]
    return f"({','.join(words)})"


def list_names(body: list[ast.stmt], owner: str = "") -> Iterator[str]:
    """Yield what a module, or the class `owner`, defines or exports."""
    for node in body:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                decorators = " ".join(map(ast.unparse, node.decorator_list))
                if any(word in decorators for word in ("property", "setter", "overload", "click")):
                    yield owner + name
                else:
                    is_method = bool(owner) and "staticmethod" not in decorators
                    called = owner[:-1] if name == "__init__" else owner + name
                    yield called + format_parameters(node.args, is_method=is_method)
            case ast.ClassDef(name=name):
                yield owner + name
                yield from list_names(node.body, f"{owner}{name}.")
            case ast.Assign(targets=[ast.Name(id="__all__")]):
                yield from ast.literal_eval(node.value)
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                parts = target.elts if isinstance(target, ast.Tuple) else [target]
                yield from (owner + part.id for part in parts if isinstance(part, ast.Name))
            case ast.ImportFrom(names=names):
                yield from (alias.name for alias in names if alias.asname == alias.name)


def is_public(entry: str) -> bool:
    """Leave out private names, and each module's logger and type variables."""
    name = entry.partition("(")[0]
    return "._" not in f".{name}" and name != "log" and len(name) > 1


def main() -> None:
    """Write the list."""
    modules: dict[str, set[str]] = {}
    for release in RELEASES:
        archive = subprocess.check_output(["git", "archive", release], cwd=ROOT)
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            files = set(tar.getnames())
            for path in files:
                package = path.partition("/")[0]
                is_source = package != "tests" and f"{package}/__init__.py" in files
                if is_source and path.endswith(".py") and (file := tar.extractfile(path)):
                    module = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
                    names = filter(is_public, list_names(ast.parse(file.read()).body))
                    modules.setdefault(module, set()).update(names)
    lines = (
        " ".join([name, *sorted(modules[name])]) for name in sorted(filter(is_public, modules))
    )
    LIST.write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    main()
