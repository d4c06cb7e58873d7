"""`up`, `run` and `down` on a part of a project, and which stack and files they mean."""

import json

import pytest

from tests.integration.cluster.test_project_commands import _Folder


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """One server, with the image plain:1."""
    cluster = make_cluster("parts", 1, 0, is_formed=True)
    cluster.docker("m1", "import", str(rootfs), "plain:1")
    return cluster


def _edit(folder, old, new):
    file = folder.path / "compose.yaml"
    file.write_text(file.read_text().replace(old, new))


def test_up_deploys_the_named_services_as_the_whole_files_describe_them(cluster, tmp_path):
    """The database has the alias that only another service's link gives it."""
    services = {
        "db": {"volumes": ["./pg:/pg"], "environment": {"V": "v1"}},
        "web": {"links": ["db:sql"], "volumes": ["./data:/data"], "environment": {"V": "v1"}},
        "bot": {"environment": {"V": "v1"}, "secrets": ["key"]},
        "extra": {"profiles": ["more"]},
    }
    shop = _Folder(cluster, tmp_path / "shop", services, secrets={"key": {"file": "key"}})
    for name in ("pg", "data"):
        (shop.path / name).mkdir()
        (shop.path / name / "seed").write_text(name)
    (shop.path / "key").write_text("one")
    shop.up("db")
    assert shop.ps() == {"db": "Running"}
    first = shop.sh("db", "hostname")
    shop.up()
    assert shop.sh("db", "hostname") == first
    assert shop.sh("web", "cat /data/seed; nslookup -type=a sql. >/dev/null") == "data"

    _edit(shop, "v1", "v2")
    (shop.path / "key").write_text("two")
    shop.up("--prune", "--no-deps", "web")
    assert [shop.sh(name, "echo -n $V") for name in ("web", "db", "bot")] == ["v2", "v1", "v1"]
    assert shop.sh("bot", "cat /run/secrets/key") == "one"
    shop.up("--no-recreate", "--scale=extra=2", "bot", "extra")
    assert (shop.sh("bot", "echo -n $V"), shop.ps("Replicas")["extra"]) == ("v1", "2/2")
    shop.up("-p", "shop", "web")
    assert shop.sh("db", "echo -n $V") == "v2"
    for words in (["db", "weeb"], ["weeb"]):
        assert "did you mean web?" in shop("up", *words, code=1)

    shop("stack", "env", "set", "bot", "A=b")
    assert "swarm up -p shop bot" in shop("up", "bot", code=1)
    assert "shop_bot" in shop("up", "--dry-run", "--resolve-image=never", "shop", code=2)
    shop("down", "-y", "db")
    assert shop.ps().keys() == {"bot", "extra"}
    shop.up("--no-start")
    assert shop("ps", "--services", "--status=exited").split() == ["db", "web"]
    shop("start", "--wait", "web")
    assert shop.sh("db", "cat /pg/seed") == "pg"
    shop("down", "-y")


def test_run_needs_no_deployment_and_never_has_old_files(cluster, tmp_path):
    """A service that only `run` has needed never runs its own command."""
    seed = {"profiles": ["tools"], "volumes": ["./tools:/tools", "./rows:/rows"]}
    seed |= {"command": "touch /rows/seeded", "depends_on": ["db"]}
    app = {"volumes": ["./app:/app"], "depends_on": ["db"]}
    wiki = _Folder(cluster, tmp_path / "wiki", {"db": {}, "app": app, "seed": seed})
    for name in ("app", "tools", "rows"):
        (wiki.path / name).mkdir()
        (wiki.path / name / "step").write_text(f"old {name}")
    assert wiki("run", "db", "echo", "first").endswith("first\n")
    assert wiki("run", "app", "cat", "/app/step").endswith("old app")
    assert wiki.ps() == {"app": "No tasks", "db": "Running"}
    assert wiki("run", "seed", "cat", "/tools/step", "/rows/step").endswith("old toolsold rows")
    assert "warning" not in wiki.up()
    assert wiki("run", "app", "cat", "/app/step").endswith("old app")

    for name in ("app", "tools"):
        (wiki.path / name / "step").write_text(f"new {name}")
    first = wiki.sh("app", "hostname")
    assert wiki("run", "seed", "cat", "/tools/step").endswith("new tools")
    for words in (["app"], ["-p", "wiki", "app"]):
        assert "service wiki_app: its files have changed" in wiki("run", *words, "true", code=1)
    assert wiki("run", "wiki_app", "cat", "/app/step").endswith("old app")
    assert wiki.sh("app", "hostname") == first
    wiki("stop")
    assert wiki("run", "app", "cat", "/app/step").endswith("new app")
    assert wiki.ps() == {"app": "Stopped", "db": "Running", "seed": "No tasks"}
    wiki("start")
    wiki("restart")
    assert wiki("run", "seed", "ls", "/rows").endswith("step\n")
    assert "seeded" not in wiki("run", "seed", "ls", "/rows")
    wiki("down", "-y")
    assert wiki.ps() == {}


def test_down_removes_what_its_files_have(cluster, tmp_path):
    """Also once the other file's service is gone, and only its volume is left."""
    site = _Folder(
        cluster,
        tmp_path / "site",
        {"db": {"volumes": ["rows:/rows", "both:/both"]}},
        volumes={"rows": {}, "both": {}},
    )
    docs = {
        "image": "plain:1",
        "init": True,
        "command": "sleep 1000",
        "volumes": ["pages:/p", "/anonymous", "both:/both:ro"],
    }
    other = {"services": {"docs": docs}, "volumes": {"pages": {}, "both": {}}}
    (site.path / "docs.yml").write_text(json.dumps(other))
    site.up()
    site.sh("db", "echo row | tee /rows/row /both/row")
    site.up("-d", "-f", "docs.yml")
    assert "services: docs" in site("down", "-f", "docs.yml", "--dry-run")
    said = site("down", "-f", "docs.yml", "-vy")
    assert (said.count("Removing volume"), "site_both is kept" in said) == (2, True)
    assert site.sh("db", "cat /rows/row /both/row") == "row\nrow\n"
    site("down", "-y")
    assert "site_rows" not in site("down", "-p", "site", "-f", "docs.yml", "-vy")
    site.up("-d")
    assert site.sh("db", "cat /rows/row") == "row\n"
    site("down", "-f", "docs.yml", "--remove-orphans", "-y")
    assert site.ps() == {}


def test_search_changes_neither_the_files_nor_the_name_of_a_stack(cluster, tmp_path):
    """From a subfolder, the project is the same."""
    blog = _Folder(cluster, tmp_path / "blog", {"web": {}})
    blog.up("-d")
    top, inner = blog.path, blog.path / "src"
    inner.mkdir()
    blog.path = inner
    blog("up", "--dry-run", "--resolve-image=never")
    assert blog.ps().keys() == {"web"}
    (inner / ".env").write_text("COMPOSE_PROJECT_NAME=other")
    assert "add -p blog for that stack" in blog("up", code=1)
    (inner / ".env").unlink()
    (top / "docker-compose.override.yml").write_text("services: {web: {environment: [A=a]}}")
    assert f"run this in {top}" in blog("up", code=1)
    blog.path = top
    assert "name the files once" in blog("up", code=1)
    blog.up("-d", "-f", "compose.yaml", "-f", "docker-compose.override.yml")
    blog("up", "--dry-run", "--resolve-image=never")
    blog("down", "-y")


def test_stored_variable_never_loses_unnoticed(cluster, tmp_path):
    """However the folder's `.env` reaches the task."""
    app = _Folder(cluster, tmp_path / "app", {"web": {"env_file": ".env"}})
    (app.path / ".env").write_text("MODE=production\nOTHER=kept\n")
    (app.path / "few.env").write_text("UNUSED=1\n")
    app("stack", "env", "set", "app", "MODE=staging")
    assert "overrides the stack's variable MODE" in app("up", "--resolve-image=never", code=1)
    for name in ("none", "few.env"):
        app.up("-d", "--env-file", name)
        assert app.sh("web", "echo $MODE $OTHER") == "staging kept\n"
    _edit(app, '"env_file": ".env"', '"volumes": ["./.env:/.env:ro"]')
    assert "tasks get .env as a file" in app(
        "up", "--resolve-image=never", "--env-file=none", code=1
    )
    app("down", "-y")
