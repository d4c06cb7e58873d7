"""Real projects without a Dockerfile go up. The base images are stand-ins that need no network."""

import json
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.integration.cluster.conftest import _eventually as until
from tests.long.application.images import make_image
from tests.long.machines.environments import conda_program
from tests.support.gitcluster import run_git_lab

pytestmark = pytest.mark.long

_NGINX = {
    "etc/nginx/nginx.conf": "user root; pid /tmp/pid; daemon off; error_log stderr; events {}\n"
    "http { access_log off; include /etc/nginx/conf.d/*.conf; }\n",
    "etc/nginx/conf.d/default.conf": "",
    "var/lib/nginx/empty": "",
    "var/log/nginx/error.log": "",
}
_EXPRESS = "require('express')().get('/', (_, r) => r.send('hello')).listen(process.env.PORT)"
_FLASK = "from flask import Flask\napp = Flask(__name__)\napp.get('/')(lambda: 'hello')\n"
_DJANGO = {
    "manage.py": "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')\n",
    "shop/settings.py": "SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = 'k', ['*'], 'shop.urls'\n",
    "shop/urls.py": "from django import http, urls\n"
    "urlpatterns = [urls.path('', lambda _: http.HttpResponse('hello'))]\n",
    "shop/wsgi.py": "import os\nos.environ['DJANGO_SETTINGS_MODULE'] = 'shop.settings'\n"
    "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n",
}
PROJECTS = {
    "express": {
        "package.json": {"scripts": {"start": "node app.js"}, "dependencies": {"express": "5"}},
        "app.js": _EXPRESS,
    },
    "vite": {
        "package.json": {"scripts": {"build": "vite build"}, "devDependencies": {"vite": "*"}},
        "index.html": "hello<script type=module>console.log(1)</script>",
    },
    "flask": {"requirements.txt": "flask\n", "app.py": _FLASK},
    "django": {"requirements.txt": "django\n", **_DJANGO},
}


def _import_image(cluster, archive, name, trees, *changes):
    with tarfile.open(archive, "a") as tar:
        for place, path in trees.items():
            tar.add(path, f"./{place}")
    options = (f"--change={change}" for change in changes)
    cluster.swarm("m1", "image", "import", *options, str(archive), name)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """One server with the three base images, and the folder of the projects."""
    root = tmp_path_factory.mktemp("starters")
    for name, files in PROJECTS.items():
        for path, text in files.items():
            (root / name / path).parent.mkdir(parents=True, exist_ok=True)
            (root / name / path).write_text(text if isinstance(text, str) else json.dumps(text))
        if "package.json" in files:
            # With addresses in the lock file, the cache alone has all that `npm ci` needs.
            options = (f"--cache={root}/npm", "--omit-lockfile-registry-resolved=false")
            subprocess.run(["npm", "install", *options], cwd=root / name, check=True)
    download = (
        "download",
        "-q",
        f"--dest={root}/wheels",
        "--python-version=3.11",
        "--only-binary=:all:",
    )
    subprocess.run(
        [sys.executable, "-m", "pip", *download, "flask", "django", "gunicorn"], check=True
    )
    archive, path = root / "image.tar", "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin"
    with run_git_lab("start", 1, 0) as cluster:
        make_image(archive, ["python3-venv"], programs={})
        offline = "ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels"
        _import_image(cluster, archive, "python:3-slim", {"wheels": root / "wheels"}, path, offline)
        make_image(archive, ["coreutils", "libstdc++6"], programs={})
        trees = {
            "usr/local": conda_program("node", package="nodejs").parents[1],
            "npm": root / "npm",
        }
        offline = "ENV npm_config_offline=true npm_config_cache=/npm"
        _import_image(cluster, archive, "node:lts-slim", trees, path, offline)
        make_image(archive, ["nginx"], programs=_NGINX)
        _import_image(cluster, archive, "nginx:alpine", {}, path, 'CMD ["nginx"]')
        yield cluster, root


@pytest.mark.parametrize("name", PROJECTS)
def test_one_command_serves_the_project(lab, name):
    """Its `.env` is not in the image."""
    cluster, root = lab
    (root / name / ".env").write_text("KEY=sesame\n")
    swarm = (Path(sys.executable).with_name("swarm"), f"--host=unix://{cluster.host('m1').socket}")
    up = [*swarm, "up", "--yes", f"--route={name}.test"]
    done = subprocess.run(up, cwd=root / name, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    until(lambda: "hello" in cluster.get("m1", f"https://{name}.test/")[1])
    listed = cluster.swarm(
        "m1", "exec", f"{name}_app.1", "busybox", "find", "/", "-xdev", "-name", ".env"
    )
    assert "/app/.env" not in listed.stdout
