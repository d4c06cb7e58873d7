"""Recognizes a project without a Dockerfile, and proposes its files. Pure."""

from __future__ import annotations

from proto.errors import InvalidError
from stack.starter import nodejs, python
from stack.starter.folder import STATIC_IMAGE, STATIC_ROOT, Folder

DOCKERFILES, IGNORE_FILE = ("Dockerfile", "dockerfile"), ".dockerignore"
_IGNORED = (
    *("**/.git", "**/.env", "**/.env.*", "**/node_modules", ".venv", "**/__pycache__"),
    *("Dockerfile", IGNORE_FILE, "compose.yaml"),
)
_PAGES = {"public": "public/index.html", ".": "index.html"}
_OTHERS = {
    "go.mod": "Go",
    "Cargo.toml": "Rust",
    "Gemfile": "Ruby",
    "composer.json": "PHP",
    "index.php": "PHP",
    "pom.xml": "Java",
    "build.gradle": "Java",
    "build.gradle.kts": "Kotlin",
    "mix.exs": "Elixir",
    "deno.json": "Deno",
}
"""Their projects often have a `package.json` or an `index.html` too."""


def propose_dockerfile(folder: Folder) -> str:
    """Return a Dockerfile; "" if the folder has no project.

    Raises:
        InvalidError: it has one that needs a Dockerfile from its author, or is unclear.
    """
    is_python = not python.INSTALLS.keys().isdisjoint(folder.names)
    is_node = "package.json" in folder.names
    for name in (name for name in _OTHERS if name in folder.names):
        raise InvalidError(
            f"a {_OTHERS[name]} project needs a Dockerfile that builds it, names its port with "
            "EXPOSE, and starts it with CMD"
        )
    if is_python and is_node:
        raise InvalidError("a project with both Python and Node.js needs a Dockerfile")
    if is_python or is_node:
        lines = (python if is_python else nodejs).write_dockerfile(folder)
    elif root := next((p for p, page in _PAGES.items() if folder.read(page)), ""):
        if any(name.endswith((".py", ".php")) for name in folder.names) and root == ".":
            raise InvalidError("a site with programs needs a Dockerfile, or their source is served")
        lines = [f"FROM {STATIC_IMAGE}", f"COPY {root} {STATIC_ROOT}", "EXPOSE 80"]
    else:
        return ""
    return "".join(f"{line}\n" for line in lines)


def complete_ignore_file(folder: Folder) -> str:
    """Return the `.dockerignore`, with the lines that keep secrets and history out of the image."""
    own = folder.read(IGNORE_FILE).splitlines()
    return "".join(f"{line}\n" for line in (*own, *(new for new in _IGNORED if new not in own)))
