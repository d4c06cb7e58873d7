"""Every public name of a release can still be imported, and called with its parameters."""

import ast
import importlib
import inspect
import subprocess
import sys

from proto.aliases import find_present_path
from proto.moved import NAMES
from tests.support.packages import ROOT
from tests.tidy.syntax import parts_of
from tests.tidy.test_house import tracked


def accepts(function, parameters, *, needs_self=False):
    """Tell whether each released parameter has its name and place, and no other is required."""
    words = [word for word in parameters.split(",") if word]
    signature, first = inspect.signature(function), [None] * needs_self
    positional = [word.rstrip("=") for word in words if word[0] != "*"]
    for given in (words, [word for word in words if word[-1] != "="]):
        by_place = [word.rstrip("=") for word in given if word[0] != "*"]
        keywords = dict.fromkeys(word.strip("*=") for word in given if word[0] == "*")
        try:
            signature.bind(*first, *by_place, **keywords)
        except TypeError:
            return False
    return list(signature.parameters)[needs_self:][: len(positional)] == positional


def is_kept(module, entry):
    """Tell whether a module still offers an entry of the list."""
    path, is_called, parameters = entry.removesuffix(")").partition("(")
    owner, value = None, module
    for name in path.split("."):
        if not hasattr(value, name):
            bases = getattr(value, "__mro__", ())
            return any(name in inspect.get_annotations(base) for base in bases)
        owner, value = value, getattr(value, name)
    is_method = inspect.isclass(owner) and inspect.isfunction(inspect.getattr_static(owner, name))
    return not is_called or accepts(value, parameters, needs_self=is_method)


def test_released_names_keep_working():
    """`tools/released.py` writes the list."""
    lost = []
    for line in (ROOT / "tests/tidy/released.txt").read_text().splitlines():
        name, *entries = line.split()
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError:
            lost.append(name)
        else:
            lost += [f"{name}.{entry}" for entry in entries if not is_kept(module, entry)]
    assert not lost, "\n".join(lost)


def test_a_former_path_gives_the_same_module():
    """A second copy would break `isinstance`. The daemon itself loads no equivalent."""
    program = """if True:
        import sys, node.main, node.managers.manager
        assert "node.released" not in sys.modules
        import node.tls.messages as former, manager.controllers.certificates.messages as present
        from engine import timestamps
        assert former is present and timestamps is sys.modules["gotext.timestamps"]
        import node.tls.missing
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert done.stderr.endswith(b"No module named 'node.tls.missing'\n"), done.stderr


def test_a_former_path_can_be_run():
    """As `python -m` does it."""
    assert subprocess.call([sys.executable, "-m", "proto.references"]) == 0


def test_our_own_code_uses_only_present_paths():
    """Tests too, which mypy does not read."""
    former = []
    for path in tracked("*.py"):
        for node in parts_of(path.read_text()):
            if isinstance(node, ast.Import | ast.ImportFrom):
                prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                names = (prefix + alias.name for alias in node.names)
                former += [f"{path}: {n}" for n in names if find_present_path(n) or n in NAMES]
    assert former == []
