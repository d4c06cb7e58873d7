"""Finds the commands in shell scripts, units and Python modules, as far as their text shows."""

import ast
import re
import shlex
import tomllib

from tests.support.packages import ROOT

LIST = tomllib.loads((ROOT / "packaging/programs.toml").read_text())
MOVERS = frozenset({"cat", "dd", "head", "install", "split", "tac", "tee"})
"""Programs of coreutils that would move data."""

_STARTER = re.compile(
    r"""subprocess\.(run|call|check_\w+|get\w*output|Popen)|asyncio\.create_subprocess_\w+
    |os\.(system|popen|exec\w+|spawn\w+|posix_spawnp?)|(\w+\.)?(start_tool|run_tool)
    |spawn\.(run|start)\w*""",
    re.VERBOSE,
)
_KEYWORDS = frozenset(
    "! { } do done elif else esac exec fi if then until while $root".split()  # noqa: SIM905
)
_BUILTINS = frozenset(
    """: . [ break case command continue echo exit export false for printf read return set shift
    test trap true umask unset""".split()  # noqa: SIM905
)
_OURS = re.compile(r"swarmd?|python3|scheduled-backup|db_\w+|log_\w+_msg|status_of_proc")
_SCRIPT = re.compile(r"\$([@({0-9]|[A-Z].*[;|]|root)|sh -c ")
_INNERMOST = re.compile(r"\$\(\([^()]*\)\)|\$\(((?:'[^']*'|[^()'])*)\)")
_TOKEN = re.compile(
    r"""(?P<ignored>\#.*|\d*[<>]+&?\s*(?:"[^"]*"|[^\s;|&()])+)
    |(?P<operator>;;|[;|&()\n])
    |(?P<word>(?:'[^']*'|"(?:\\[\s\S]|[^"\\])*"|\$\{[^}]*\}|\\.|[^\s;|&()<>])+)""",
    re.VERBOSE,
)


def _split_script(script):
    """Yield the words of each simple command, without redirections and patterns of `case`."""
    script = re.sub(r"(?m)^\s*#.*|\\\n", "", script)
    while found := _INNERMOST.search(script):
        yield from _split_script(found[1] or "")
        script = f"{script[: found.start()]}$_{script[found.end() :]}"
    words, is_pattern = [], False
    for token in _TOKEN.finditer(f"{script}\n"):
        if is_pattern:
            is_pattern = token[0] not in {")", "esac"}
        elif token["word"]:
            words.append(token[0])
            if words[-3:][0] == "case" and words[-1] == "in":
                words, is_pattern = [], True
        elif token["operator"]:
            yield words
            words, is_pattern = [], token[0] == ";;"


def _unwrap(words):
    """Yield a command, and those that it is told to run."""
    while words and (words[0] in _KEYWORDS or re.match(r"\w+=", words[0])):
        words = words[1:]
    if not words:
        return
    name, *rest = words
    end = len(rest)
    if name in {"env", "xargs"}:
        end = next(i for i, word in enumerate(rest) if not re.match(r'-|\d|"?\w+=', word))
        yield from _unwrap(rest[end:])
    elif name == "find" and "-exec" in rest:
        yield from _unwrap(rest[rest.index("-exec") + 1 :])
    elif name == "trap" or (name.endswith("sh") and rest and re.fullmatch(r"-\w*c", rest[0])):
        yield from list_script_commands(shlex.split(rest[name != "trap"])[0])
    yield [name.rpartition("/")[2], *rest[:end]]


def list_script_commands(script):
    """Return the commands of a script that run a program of the host."""
    functions = set(re.findall(r"(\w+)\(\)", script))
    return [
        command
        for words in _split_script(script)
        for command in _unwrap(words)
        if re.fullmatch(r"[\w.+-]+", command[0])
        and command[0] not in functions | _BUILTINS
        and not _OURS.fullmatch(command[0])
    ]


def list_unit_commands(unit):
    """Return the commands of a systemd unit."""
    lines = re.findall(r"(?m)^Exec\w+=[-+]?(.*)", unit)
    return list_script_commands("\n".join(lines).replace("$$", "$"))


def _read_text(node):
    """Return a string's text, with a variable for each value of an f-string; otherwise ""."""
    if isinstance(node, ast.JoinedStr):
        return "".join(_read_text(part) or "$_" for part in node.values)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _list_starts(tree):
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    return [call for call in calls if _STARTER.fullmatch(ast.unparse(call.func))]


def starts_process(module):
    """Tell whether a Python module starts a process."""
    return bool(_list_starts(ast.parse(module)))


def list_module_commands(module):
    """Return the literal commands that a module starts, and those of the scripts in it."""
    tree, commands = ast.parse(module), []
    for call in _list_starts(tree):
        first = call.args[0]
        while isinstance(first, ast.List | ast.Tuple | ast.Starred):
            first = first.value if isinstance(first, ast.Starred) else first.elts[0]
        commands += list_script_commands(_read_text(first))
    skipped = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}  # Docstrings.
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
        if isinstance(node, ast.List | ast.Tuple):
            words = [_read_text(item) for item in node.elts]
            commands += [[word] for word in words if word in MOVERS]
            if words and words[0] in LIST["coreutils"]:
                commands.append(words)
        elif node not in skipped and _SCRIPT.search(text := _read_text(node)):
            commands += list_script_commands(re.sub(r"^[\w.]+=(?=\w*sh -c)", "", text))
    return commands
