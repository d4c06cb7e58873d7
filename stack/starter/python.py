"""Writes the Dockerfile of a Python project. Pure."""

from __future__ import annotations

import re

from stack.starter.folder import Folder, UnclearStartError, format_command

INSTALLS = {
    "uv.lock": "pip install uv && UV_PROJECT_ENVIRONMENT=/venv uv sync --locked --no-dev --inexact",
    "poetry.lock": "pip install pipx && pipx run poetry install --only main --no-root",
    "Pipfile.lock": "pip install pipx && pipx run pipenv sync",
    "requirements.txt": "pip install -r requirements.txt",
    "pyproject.toml": "pip install .",
}
"""The first of these files that a project has decides."""
_MODULES = ("wsgi", "app", "main", "server", "app/main", "app/__init__")
_APPLICATION = re.compile(r"^(\w+)(?:: \w+)? = (?:\w+\.)?(Flask|FastAPI)\(", re.MULTILINE)
_SETTINGS = re.compile(r"""DJANGO_SETTINGS_MODULE["'],\s*["']([\w.]+?)\.settings\b""")


def write_dockerfile(folder: Folder) -> list[str]:
    """Return the lines for a web application.

    Raises:
        InvalidError: the files do not say how it starts.
    """
    lock = next(name for name in INSTALLS if name in folder.names)
    command = folder.find_command() or _find_server(folder)
    server = command.split()[0]
    is_lacking = server in {"gunicorn", "uvicorn"} and server not in folder.read(lock).lower()
    return [
        *folder.copy_source(f"python:{_find_version(folder)}-slim"),
        "ENV VIRTUAL_ENV=/venv PATH=/venv/bin:$PATH PYTHONUNBUFFERED=1 PORT=8000",
        f"RUN python3 -m venv /venv && {INSTALLS[lock]}",
        *[f"RUN pip install {server}"] * is_lacking,
        "EXPOSE 8000",
        format_command(command),
    ]


def _find_version(folder: Folder) -> str:
    """Return a tag. A range without an upper limit gets the newest version."""
    for name, pattern in (
        (".python-version", r"^(3\.\d+(?:\.\d+)?)\s*$"),
        ("runtime.txt", r"^python-(3\.\d+(?:\.\d+)?)"),
        ("Pipfile", r"""^python_version\s*=\s*["'](3\.\d+)"""),
        ("pyproject.toml", r"""^(?:requires-)?python\s*=\s*["'](?:==|~=?|>=(?=.*<))\s*(3\.\d+)"""),
    ):
        if found := re.search(pattern, folder.read(name), re.MULTILINE):
            return found[1]
    return "3"


def _find_server(folder: Folder) -> str:
    if found := _SETTINGS.search(folder.read("manage.py")):
        return f"gunicorn --bind 0.0.0.0:$PORT {found[1]}.wsgi"
    applications = [
        (f"{path.removesuffix('/__init__').replace('/', '.')}:{name}", kind)
        for path in _MODULES
        for name, kind in _APPLICATION.findall(folder.read(f"{path}.py"))
    ]
    if len(applications) != 1:
        raise UnclearStartError
    ((target, kind),) = applications
    if kind == "Flask":
        return f"gunicorn --bind 0.0.0.0:$PORT {target}"
    return f"uvicorn --host 0.0.0.0 --port $PORT {target}"
