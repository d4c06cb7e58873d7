"""One object of each kind, in /Shared, where the restricted user has Full Control."""

import json

from cryptography.hazmat.primitives.asymmetric import ed25519

from lab.image import make_rootfs_tar
from lab.switch import CLIENT_ADDRESS
from proto.images.signatures.keys import public_pem
from tests.integration.backups.conftest import find_content, set_directory_target
from tests.integration.cluster.conftest import _eventually
from tests.support import alertreceiver
from tests.support.gitcluster import DOCKERFILE
from tests.ui.callers import token_client
from tests.ui.images import archives, shop_image
from tests.ui.site import PASSWORD

ADMIN, MEMBER = "ada", "max"
PUBLIC_KEY = public_pem(ed25519.Ed25519PrivateKey.from_private_bytes(bytes(32)).public_key())
HOOKS = f"{alertreceiver.URL}/hooks"
GIT_PORT = 8090
GIT_URL = f"http://{CLIENT_ADDRESS}:{GIT_PORT}"
SHARED = ("--collection", "/Shared")
COMPOSE = """\
services:
  web: {image: "web:1", init: true, environment: {VERSION: "1", TITLE: "${TITLE}"}}
  db: {image: "web:1", init: true, volumes: ["data:/data"]}
volumes:
  data:
"""


def _add_access(site):
    site.add_user(ADMIN, is_admin=True)
    site.add_user(MEMBER)
    site.add_user("eve")
    for kind, body in (
        ("collections", {"Path": "/Shared/spare"}),
        ("service-accounts", {"Name": "ci"}),
        ("orgs", {"Name": "acme", "AddMembers": [MEMBER, "eve", "ci"]}),
        ("teams", {"Name": "acme/dev", "AddMembers": ["eve"]}),
        ("roles", {"Name": "reader", "Actions": ["service.list"]}),
        ("grants", {"Subject": "acme", "Role": "full-control", "Collection": "/Shared"}),
        ("grants", {"Subject": "eve", "Role": "reader", "Collection": "/Shared/spare"}),
    ):
        site.post(f"/access/v1/{kind}", body)


def _add_workloads(site, folder):
    site.swarm("image", "move", *SHARED, "web:1")
    site.swarm("image", "publish", *SHARED, "web:1")
    site.swarm("proxy", "enable", "--issuer", "cluster")
    site.swarm("domain", "assign", "example.com", "/Shared")
    site.swarm("secret", "create", *SHARED, "logins", "-", data=f"ann:$5$salt${'a' * 43}")
    for kind in ("secret", "config"):
        for name in ("key", "spare"):
            site.swarm(kind, "create", *SHARED, name, "-", data="one")
        site.swarm(kind, "update", "key", "-", data="two")
    site.swarm("network", "create", *SHARED, "backend")
    create = ("service", "create", "-d", "--init", *SHARED)
    routes = ("--route", "open.example.com:80", "--route", "staff.example.com:80,auth=logins")
    site.swarm(*create, "--name", "api", "--secret", "key", "-p", "81:8000", *routes, "web:1")
    site.swarm("service", "update", "-d", "--env-add", "OLD=1", "api")
    site.swarm(*create, "--name", "idle", "web:1")
    site.swarm("service", "stop", "-d", "idle")
    site.swarm(*create, "--name", "job", "--mode", "replicated-job", "--entrypoint=true", "web:1")
    site.swarm("stack", "env", "set", *SHARED, "shop", "TITLE=Shop")
    for text in (COMPOSE.replace('"1"', '"0"'), COMPOSE):
        (folder / "compose.yaml").write_text(text)
        site.swarm("stack", "deploy", "-d", *SHARED, "-c", str(folder / "compose.yaml"), "shop")
    site.swarm("container", "run", "-d", "--node", "w1", *SHARED, "--name", "debug", "web:1")
    site.swarm("node", "update", "--label-add", "zone=a", "w1")


def _add_volumes(site, folder):
    for name in ("files", "old"):
        site.swarm("volume", "create", "--node", "w1", *SHARED, name)
    (find_content(site.cluster, "w1", "old") / "note").write_text("An empty one is not kept.")
    site.swarm("volume", "rm", "--node", "w1", "old")
    for name in ("rows", "spare"):
        site.swarm("volume", "create", "-d", "replicated", "-o", "size=256M", *SHARED, name)
    mounts = ("--mount", "src=rows,dst=/rows", "--mount", "src=notes,dst=/notes")
    site.swarm("service", "create", "--init", *SHARED, "--name", "db", *mounts, "web:1")
    site.swarm("volume", "snapshot", "create", "rows", "good")
    set_directory_target(site.cluster, folder)
    _eventually(lambda: site.swarm("volume", "backup", "notes", check=False))


def _add_images(site, folder):
    for name, data in archives().items():
        (folder / name).write_bytes(data)
    site.swarm("vulndb", "update", *(f"--file={folder / name}" for name in archives()))
    site.swarm("repo", "create", *SHARED, "acme/shop")
    token = site.post("/tokens/v1", {"Name": "push", "Account": "ci"})["Token"]
    token_client(site, token).push("acme/shop", shop_image("2.0"), "1")
    site.post("/scans/v1/scan?name=acme/shop:1")
    site.swarm("vuln", "dismiss", *SHARED, "--reason", "unused", "--expiry=720h", "CVE-2024-1001")
    site.swarm("repo", "webhook", "allow", HOOKS)
    site.swarm("repo", "webhook", "add", "acme/shop", f"{HOOKS}/old")
    site.swarm("trust", "require", "--collection", "/Shared/spare", "--max-severity", "high")
    site.swarm("registry", "cache", "enable", "127.0.0.1:5000")


def _add_alerts(site):
    site.swarm("alert", "allow", HOOKS)
    site.swarm("alert", "channel", "add", *SHARED, "ops", "--url-stdin", data=f"{HOOKS}/ops")
    site.swarm("alert", "heartbeat", "--url-stdin", data=f"{HOOKS}/alive")
    site.swarm("alert", "silence", "service/api", "--for", "24h")


def _follow_repository(site, git_server):
    repository = git_server.create("blog")
    make_rootfs_tar(repository.path / "rootfs.tar")
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one"})
    site.swarm("stack", "follow", *SHARED, "--git", repository.url, "blog")


def _post(client, path, body):
    answer = client("POST", path, json.dumps(body), {"Content-Type": "application/json"})
    assert answer.status < 300, answer.body
    return answer


def sign_in(site, name):
    """Return a client of the API with a session of a user."""
    login = {"Username": name, "Password": PASSWORD}
    return token_client(
        site, _post(token_client(site, ""), "/signin/v1/session", login).json()["Token"]
    )


def _add_credentials(site, name):
    client = sign_in(site, name)
    _post(client, "/tokens/v1", {"Name": "script"})
    _post(client, "/clients/v1/bundle", {"Name": f"{name}-laptop"})


def create_objects(site, git_server, folder):
    """Fill a new cluster. The server of `alertreceiver` must run."""
    _add_access(site)
    _add_workloads(site, folder)
    _follow_repository(site, git_server)
    _add_volumes(site, folder)
    _add_images(site, folder)
    _add_alerts(site)
    for name in (ADMIN, MEMBER):
        _add_credentials(site, name)
