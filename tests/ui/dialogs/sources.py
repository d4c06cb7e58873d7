"""Finds the dialogs in the UI's sources."""

import re

from tests.ui.browser import ROOT

_SOURCES = ROOT / "ui/src"
_DEFINITION = re.compile(r"^(?:export )?(?:async )?(?:function|const) (\w+)", re.MULTILINE)
_CALL = re.compile(r"(?<!function )\bopenAction(?:<\w+>)?\(")
_TITLE = re.compile(r"\btitle(?::(.*?))?,$", re.MULTILINE | re.DOTALL)


def _match_title(expression):
    texts = re.findall(r'`([^`]*)`|"([^"]*)"', expression or "")
    parts = (re.split(r"\$\{.*?\}", template or plain) for template, plain in texts)
    return re.compile("|".join(".*".join(map(re.escape, words)) for words in parts) or ".*")


def find_dialogs():
    """Map each call of `openAction`, as FOLDER/FILE:FUNCTION, to a pattern of its titles."""
    found = {}
    for path in sorted(_SOURCES.rglob("*.ts*")):
        text = path.read_text()
        module = str(path.relative_to(_SOURCES).with_suffix("")).removeprefix("pages/")
        for call in _CALL.finditer(text):
            name = f"{module}:{_DEFINITION.findall(text, 0, call.start())[-1]}"
            assert name not in found, f"give each dialog of {name} a function of its own"
            found[name] = _match_title(_TITLE.search(text, call.end())[1])
    return found
