"""Anonymous volumes under `swarm up`, with real containers."""

import json


def test_data_is_adopted_shared_and_rolled_back(make_cluster, rootfs, tmp_path):
    """Each start appends a line to a declared volume and to one of the image."""
    cluster = make_cluster("anonymous", 1, 1, is_formed=True)
    for node in ("m1", "w1"):
        cluster.docker(node, "import", "-c", "VOLUME /state", str(rootfs), "db:1")
        cluster.docker(node, "import", "-c", "VOLUME /state /new", str(rootfs), "db:2")
        cluster.docker(node, "import", str(rootfs), "plain:1")
    common = {"init": True, "deploy": {"update_config": {"monitor": "100ms"}}}
    script = "echo $$WORD | tee -a /own/log /state/log /new/log; touch /up; exec sleep 1000"
    database = common | {
        "command": ["sh", "-c", script],
        "healthcheck": {"test": "test -e /up", "interval": "200ms", "retries": 300},
        "volumes": ["/own"],
        "tmpfs": "/scratch:exec",
    }

    def deploy(command, image, word, **others):
        services = {"db": database | {"image": image, "environment": {"WORD": word}}, **others}
        (path := tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
        cluster.swarm("m1", *command.split(), "--resolve-image=never", "-c", str(path), "shop")

    def read(service, *folders):
        paths = (f"/{folder}/log" for folder in folders)
        return cluster.swarm("m1", "exec", f"shop_{service}", "cat", *paths).stdout.split()

    deploy("stack deploy --wait", "db:1", "a")
    deploy("up --yes", "db:2", "{{b}}")
    assert read("db", "own", "state", "new") == ["a", "{{b}}"] * 2 + ["{{b}}"]
    assert (
        "noexec"
        not in cluster.swarm("m1", "exec", "shop_db", "grep", "/scratch", "/proc/mounts").stdout
    )
    reader = common | {"image": "plain:1", "command": "sleep 1000", "volumes_from": ["db:ro"]}
    deploy("up", "db:2", "c", reader=reader)
    assert read("reader", "own", "new") == ["a", "{{b}}", "c", "{{b}}", "c"]
    cluster.swarm("m1", "stack", "rollback", "--wait", "shop", "1")
    assert read("db", "own", "state") == ["a", "{{b}}", "c", "a"] * 2
