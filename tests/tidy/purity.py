"""Which modules act, and what a module does that one that only decides must not.

A module is pure unless `shells.toml` names it. What it does is found in its syntax, unimported.
"""

import ast
import re
import tomllib
from pathlib import Path

from tests.tidy.syntax import find_parts

SHELLS = tomllib.loads(Path(__file__).with_name("shells.toml").read_text())

# Parts of the library that act, or that tell what cannot be told beforehand.
IMPURE = {
    "aiohttp", "asyncio", "concurrent", "ctypes", "fcntl", "grp", "grpc", "http", "logging", "mmap",
    "multiprocessing", "os", "pathlib", "platform", "pwd", "queue", "random", "resource", "secrets",
    "select", "selectors", "shutil", "signal", "socket", "sqlite3", "ssl", "structlog",
    "subprocess", "sys", "tempfile", "threading", "time", "urllib", "uuid",
}  # fmt: skip
WORLD = {"proto.world", "proto.system.machine"}
IMPURE_FUNCTIONS = {"input", "open", "print"}

# What of these is a number, a name or a computation.
HARMLESS = re.compile(
    r"http\.HTTPStatus"
    r"|os\.(PathLike|fspath|strerror)"
    r"|pathlib\.Pure\w+"
    r"|proto\.world\.SecureRandom"
    r"|random\.Random"
    r"|signal\.(SIG[A-Z0-9]+|Signals)"
    r"|socket\.(AF_\w+|AddressFamily|inet_\w+)"
    r"|sys\.(byteorder|getsizeof|intern|maxsize|version_info)"
    r"|urllib\.parse(\.\w+)?"
)

# The parts of the syntax by which a module can use something; see `_used`.
_USERS = (
    ast.AsyncFunctionDef, ast.Await, ast.AsyncFor, ast.AsyncWith, ast.Import, ast.ImportFrom,
    ast.Attribute, ast.Call,
)  # fmt: skip


def impurities(source):
    """List what a module uses or does that makes it a shell, sorted."""
    unused = {
        part
        for node in find_parts(source, ast.ClassDef, ast.If)
        for root in _never_run(node)
        for part in ast.walk(root)
    }
    nodes = [node for node in find_parts(source, *_USERS) if node not in unused]
    whole = {
        alias.asname or alias.name.partition(".")[0]
        for node in nodes
        if isinstance(node, ast.Import)
        for alias in node.names
        if alias.name.partition(".")[0] in IMPURE
    }
    used = {name for node in nodes for name in _used(node, whole)}
    return sorted(name for name in used if not HARMLESS.fullmatch(name))


def _never_run(node):
    """Return what does not run: types, and protocols, which say what somebody else does."""
    match node:
        case ast.ClassDef(bases=bases) if any(_name(base) == "Protocol" for base in bases):
            return [node]
        case ast.If(test=test, body=body) if _name(test) == "TYPE_CHECKING":
            return [test, *body]
    return []


def _used(node, whole):
    """Yield what one part of the syntax uses; `whole` are the modules that are imported whole."""
    match node:
        case ast.AsyncFunctionDef() | ast.Await() | ast.AsyncFor() | ast.AsyncWith():
            yield "async"
        case ast.ImportFrom(module=str(module), names=names, level=0):
            if module.partition(".")[0] in IMPURE or module in WORLD:
                yield from (f"{module}.{alias.name}" for alias in names)
        case ast.Attribute(value=ast.Name(id=module), attr=attr) if module in whole:
            yield f"{module}.{attr}"
        case ast.Call(func=ast.Name(id=name)) if name in IMPURE_FUNCTIONS:
            yield f"{name}()"


def _name(node):
    """Return the last part of a name such as `typing.Protocol` or `Protocol[T]`."""
    match node:
        case ast.Subscript(value=value):
            return _name(value)
        case ast.Attribute(attr=name) | ast.Name(id=name):
            return name
    return ""
