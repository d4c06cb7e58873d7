"""Writes the Dockerfile of a Node.js project. Pure."""

from __future__ import annotations

import re

import msgspec

from proto.errors import InvalidError
from stack.starter.folder import (
    STATIC_IMAGE,
    STATIC_ROOT,
    Folder,
    UnclearStartError,
    format_command,
)

_COREPACK = "npm install --global --force corepack && corepack enable"
_INSTALLS = {
    "pnpm-lock.yaml": ("pnpm", f"{_COREPACK} && pnpm install --frozen-lockfile"),
    "yarn.lock": ("yarn", f"{_COREPACK} && yarn install --frozen-lockfile"),
    "package-lock.json": ("npm", "npm ci"),
    "npm-shrinkwrap.json": ("npm", "npm ci"),
}
_OUTPUTS = {"vite build": "dist", "astro build": "dist", "react-scripts build": "build"}
_SERVERS = re.compile(r"@sveltejs/kit|@astrojs/node|@remix-run/.*|@react-router/(dev|node|serve)")
"""With these, the output of a build is no static site."""
_DEVELOPMENT = re.compile(r"\b(vite|astro dev|react-scripts start|ng serve|next dev)\b")
_ROUTING = f"server {{ listen 80; root {STATIC_ROOT}; try_files $uri $uri/ /index.html; }}"


class _Package(msgspec.Struct, frozen=True, rename="camel"):
    scripts: dict[str, str] = {}
    engines: dict[str, str] = {}
    dependencies: dict[str, str] = {}
    dev_dependencies: dict[str, str] = {}
    package_manager: str = ""


def write_dockerfile(folder: Folder) -> list[str]:
    """Return the lines for a server, or for a site that a build makes.

    Raises:
        InvalidError: the files are invalid, or do not say enough.
    """
    try:
        package = msgspec.json.decode(folder.read("package.json"), type=_Package)
    except msgspec.DecodeError as error:
        raise InvalidError(f"package.json is invalid: {error}") from None
    manager, install = _choose_manager(folder, package)
    image = f"node:{_find_version(folder, package)}-slim"
    steps = [f"RUN {install}", *[f"RUN {manager} run build"] * ("build" in package.scripts)]
    if command := _find_command(folder, package):
        return [
            *folder.copy_source(image),
            *steps,
            "ENV NODE_ENV=production HOST=0.0.0.0 PORT=3000 PATH=/app/node_modules/.bin:$PATH",
            "EXPOSE 3000",
            format_command(command),
        ]
    outputs = (out for tool, out in _OUTPUTS.items() if tool in package.scripts.get("build", ""))
    output = next(outputs, "")
    if not output or any(map(_SERVERS.fullmatch, package.dependencies | package.dev_dependencies)):
        raise UnclearStartError
    return [
        *folder.copy_source(f"{image} AS build"),
        *steps,
        "",
        f"FROM {STATIC_IMAGE}",
        f"RUN echo '{_ROUTING}' > /etc/nginx/conf.d/default.conf",
        f"COPY --from=build /app/{output} {STATIC_ROOT}",
        "EXPOSE 80",
    ]


def _choose_manager(folder: Folder, package: _Package) -> tuple[str, str]:
    found = dict(_INSTALLS[name] for name in _INSTALLS if name in folder.names)
    if (named := package.package_manager.partition("@")[0]) in found:
        return named, found[named]
    if len(found) > 1:
        raise InvalidError(f"the project has lock files of {' and '.join(found)}: keep only one")
    if not found and any(name.startswith("bun.lock") for name in folder.names):
        raise InvalidError("a project for Bun needs a Dockerfile")
    return next(iter(found.items()), ("npm", "npm install"))


def _find_version(folder: Folder, package: _Package) -> str:
    """Return a tag. A range without an upper limit gets the newest version with long support."""
    for text in (folder.read(".nvmrc"), folder.read(".node-version")):
        if found := re.fullmatch(r"v?(\d+(?:\.\d+){0,2})|lts/([a-z]+)", text.strip()):
            return found[1] or found[2]
    last = package.engines.get("node", "").rpartition("||")[2].strip()
    found = re.match(r"[\^~=v]*(\d+)|>=\s*(\d+)\S*\s+<", last)
    return found[1] or found[2] if found else "lts"


def _find_command(folder: Folder, package: _Package) -> str:
    if command := folder.find_command():
        return command
    if "start:prod" in package.scripts:
        return "npm run start:prod"
    if start := package.scripts.get("start"):
        return "" if _DEVELOPMENT.search(start) else "npm start"
    return "node server.js" if "server.js" in folder.names else ""
