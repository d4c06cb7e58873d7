"""A site answers every request through deployments that fail, and through renames."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

URL = "https://serving.test/"
SERVER = "mkdir /tmp/w; echo $V >/tmp/w/index.html; exec httpd -f -p 80 -h /tmp/w"


def _deploy(lab, version, name="web", migration="true", **more):
    web = {
        "image": "web:1",
        "init": True,
        "entrypoint": ["sh", "-c", SERVER.replace("$V", version)],
        "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        "deploy": {
            "labels": {"swarm.route": "serving.test:80"},
            "update_config": {"monitor": "1s", "order": "stop-first"},
        },
    }
    migrate = {"image": "web:1", "restart": "no", "entrypoint": [migration]}
    return lab.swarm(
        *("m1", "stack", "deploy", "--prune", "--wait", "--resolve-image", "never", "-c", "-", "s"),
        data=json.dumps({"services": {name: web | more, "migrate": migrate}}),
        check=False,
    )


@pytest.mark.capability("failed deployments leave the site up")
def test_no_request_fails(proxy_lab, eventually):
    """The service has one replica and the order stop-first."""
    lab, done = proxy_lab, threading.Event()

    def request():
        found = set()
        while not done.wait(0.05):
            found.add(lab.get("w1", URL))
        return found

    def count_containers():
        return len(
            "".join(lab.docker(n, "ps", "-qf", "name=s_").stdout for n in ("m1", "w1")).split()
        )

    with ThreadPoolExecutor() as pool:
        try:
            assert _deploy(lab, "one").returncode == 0
            lab.wait_for(URL)
            responses = pool.submit(request)
            assert "s_migrate" in _deploy(lab, "two", migration="false").stderr
            assert "/missing" in _deploy(lab, "three", volumes=["/missing:/data"]).stderr
            assert _deploy(lab, "four", "site", migration="false").returncode == 1
            lab.swarm("m1", "stack", "rollback", "--wait", "s")
            assert _deploy(lab, "five", "site").returncode == 0
            eventually(lambda: count_containers() == 1, what="the former service has stopped")
            assert lab.get("w1", URL) == (200, "five\n")
            done.set()
            assert responses.result() == {(200, "one\n"), (200, "five\n")}
        finally:
            done.set()
            lab.swarm("m1", "stack", "rm", "s")
