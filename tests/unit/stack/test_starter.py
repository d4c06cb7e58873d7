"""The Dockerfile that a project without one is offered."""

import json

import pytest

from proto.errors import InvalidError
from stack.starter.folder import Folder, list_exposed_ports
from stack.starter.proposal import complete_ignore_file, propose_dockerfile


def open_folder(files):
    """Dictionaries become JSON."""
    texts = {name: json.dumps(v) if isinstance(v, dict) else v for name, v in files.items()}
    return Folder({name.partition("/")[0] for name in texts}, lambda name: texts.get(name, ""))


EXPRESS = {"package.json": {"scripts": {"start": "node app.js"}}}
VITE = {"scripts": {"start": "vite", "build": "tsc && vite build"}}
FLASK = {"requirements.txt": "flask\n", "app.py": "app = Flask(__name__)\n"}
DJANGO = "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')"


@pytest.mark.parametrize(
    ("files", "parts"),
    [
        ({"index.html": "x"}, ["FROM nginx", "COPY . /usr"]),
        ({"public/index.html": "x", "notes.txt": "x"}, ["COPY public /usr"]),
        (EXPRESS, ["node:lts-slim", "RUN npm install\n", "exec npm start"]),
        (EXPRESS | {"package-lock.json": "", ".nvmrc": "v22.1.0\r\n"}, ["node:22.1.0-", "npm ci"]),
        (EXPRESS | {"pnpm-lock.yaml": ""}, ["pnpm install --frozen-lockfile"]),
        (EXPRESS | {"Procfile": "web: a && b\r\nworker: c\r\n"}, ['"-c", "a && b"]']),
        ({"package.json": {"engines": {"node": "^20 || ^22"}}, "server.js": ""}, ["node:22-"]),
        ({"package.json": {"engines": {"node": ">=14"}}, "server.js": ""}, ["node:lts-"]),
        ({"package.json": VITE, "index.html": "x"}, ["npm run build", "=build /app/dist "]),
        (FLASK, ["python:3-slim", "RUN pip install gunicorn", "$PORT app:app"]),
        (FLASK | {".python-version": "3.12\r\n", "uv.lock": "gunicorn"}, [":3.12-", "uv sync"]),
        ({"requirements.txt": "", "manage.py": DJANGO}, ["shop.wsgi"]),
        ({"pyproject.toml": "", "app/main.py": "api = FastAPI()"}, ["uvicorn", "app.main:api"]),
    ],
)
def test_dockerfile_follows_the_project(files, parts):
    """And it is short."""
    dockerfile = propose_dockerfile(open_folder(files))
    assert [part for part in parts if part not in dockerfile] == []
    assert len(dockerfile.splitlines()) <= 10


@pytest.mark.parametrize(
    ("files", "message"),
    [
        (EXPRESS | {"Gemfile": ""}, "a Ruby project needs a Dockerfile"),
        (EXPRESS | FLASK, "both Python and Node.js"),
        (EXPRESS | {"yarn.lock": "", "package-lock.json": ""}, "keep only one"),
        ({"package.json": "{"}, "package.json is invalid"),
        ({"package.json": {}}, "Procfile"),
        ({"package.json": VITE | {"dependencies": {"@sveltejs/kit": "2"}}}, "Procfile"),
        (FLASK | {"main.py": "app = Flask('other')"}, "Procfile"),
        ({"index.html": "x", "app.py": "password = 1"}, "their source is served"),
    ],
)
def test_nothing_is_guessed(files, message):
    """The error says what is needed."""
    with pytest.raises(InvalidError, match=message):
        propose_dockerfile(open_folder(files))


@pytest.mark.parametrize(
    ("dockerfile", "ports"),
    [
        ("FROM a\nENV A=1 PORT=8080\nEXPOSE ${PORT}\n", ["8080"]),
        ("FROM a\r\nENV PORT 81\r\nEXPOSE $PORT/tcp ${OTHER:-82}\r\n", ["81", "82"]),
        ("FROM a\nEXPOSE 1\nexpose 53/udp 8080\n", ["8080", "1"]),
        ("FROM a AS build\nEXPOSE 3000\nFROM nginx\n", []),
        ("FROM a AS base\nEXPOSE 3000\nFROM base\n", ["3000"]),
    ],
)
def test_exposed_ports_are_those_of_the_image(dockerfile, ports):
    """Variables count, and UDP and other stages do not."""
    assert list_exposed_ports(dockerfile) == ports


def test_ignore_file_keeps_its_lines():
    """Ours come last, so that an exception among them does not let `.env` in."""
    lines = complete_ignore_file(open_folder({".dockerignore": "*\r\n!.env"})).splitlines()
    assert lines[:4] == ["*", "!.env", "**/.git", "**/.env"]
