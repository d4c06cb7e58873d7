"""The registry of three real managers: the distribution API, rights, repositories and services."""

import hmac
import http.server
import json
import os
import random
import socketserver
import threading
from urllib.parse import quote

import pytest

from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.registry.site import (
    INDEX,
    MANIFEST,
    PASSWORD,
    SHOP,
    Client,
    artifact_of,
    digest_of,
    image_of,
    in_network_of,
    index_of,
    small_image,
    tar_of,
)
from tests.support import needs
from tests.support.livefiles import stat_files

pytestmark = pytest.mark.integration
MANAGERS = ("m1", "m2", "m3")


def noise(size, seed):
    """Return bytes that no other test has."""
    return random.Random(seed).randbytes(size)


def tasks_of(site, service):
    """Return the tasks of a service, the oldest first."""
    wanted = quote(json.dumps({"service": [service]}))
    tasks = site.cluster.api("m1", "GET", f"/tasks?filters={wanted}")
    return sorted(tasks, key=lambda task: task["CreatedAt"])


def version_in(site, service):
    """Return the file /version of the service's task on w1; None while none runs."""
    names = site.cluster.docker("w1", "ps", "-qf", f"name={service}").stdout.split()
    done = names and site.cluster.docker("w1", "exec", names[0], "cat", "/version", check=False)
    return done.stdout if done and done.returncode == 0 else None


ON_WORKER = ("--detach", "--constraint", "node.role==worker")


@pytest.mark.capability("a pushed image runs as a service")
def test_docker_and_skopeo_push_and_pull_and_a_service_needs_no_credentials(site, base_layer):
    """The stock client works through the worker's daemon, and skopeo from another machine."""
    needs.program("docker")
    needs.program("skopeo")
    site.swarm("repo", "create", "ops/shop")
    name, data = f"{site.host('m2')}/ops/shop:1", site.cluster.lab.data
    (data / "rootfs.tar").write_bytes(base_layer)

    def docker(*arguments):
        return site.cluster.docker("w1", *arguments).stdout

    docker("import", str(data / "rootfs.tar"), name)
    docker("login", "-u", "alice", "-p", PASSWORD, site.host("m2"))
    pushed = docker("push", name)
    docker("rmi", name)
    assert site.alice("HEAD", "/v2/ops/shop/manifests/1").headers["Docker-Content-Digest"] in pushed
    (data / "certs").mkdir()
    (data / "certs/ca.crt").write_bytes(site.ca.read_bytes())
    options = [
        f"--{side}-{option}"
        for side in ("src", "dest")
        for option in (f"creds=alice:{PASSWORD}", f"cert-dir={data}/certs")
    ]
    target = f"docker://{site.host('m3')}/alice/copy:1"
    env = {"PATH": os.environ["PATH"], "HOME": str(data)}
    copied = site.run(
        "skopeo", "--insecure-policy", "copy", *options, f"docker://{name}", target, env=env
    )
    assert copied.returncode == 0, copied.stderr
    assert site.alice.tags("alice/copy") == ["1"]
    docker("logout", site.host("m2"))
    site.cluster.docker(
        "m1", "service", "create", *ON_WORKER, "--name", "shop", name, "sleep", "999"
    )
    eventually(lambda: [t for t in tasks_of(site, "shop") if t["Status"]["State"] == "running"])


@pytest.fixture(scope="module")
def deleted(site):
    """The images of a repository that nothing needs any more, and those that must stay."""
    site.swarm("repo", "create", "ops/gone", "--keep", "tags=pr-*,last=1")
    child, used, old, new = (small_image(f"gone {i}") for i in range(4))
    alice, signature = site.alice, artifact_of(b"gone", "application/signature", child)
    for image, tag in ((child, ""), (signature, ""), (used, "used"), (old, "pr-1"), (new, "pr-2")):
        alice.push("ops/gone", image, tag)
    index = alice.push("ops/gone", index_of([child.entry()]), "multi")
    site.swarm("service", "create", "--detach", "--replicas=0", "--name=user", "ops/gone:used")
    for image in (index, used):
        assert alice.at("m3")("DELETE", f"/v2/ops/gone/manifests/{image.digest}").status == 202
    return (index, child, signature, old), (used, new)


def test_a_deleted_image_is_not_served_although_a_service_keeps_its_blobs(site, deleted):
    """Neither by its tag nor by a digest."""
    _, (used, _) = deleted
    for end in ("manifests/used", f"manifests/{used.digest}", f"blobs/{digest_of(used.blobs[1])}"):
        assert site.alice("GET", f"/v2/ops/gone/{end}").status == 404


def test_chunks_arrive_at_any_manager_and_a_broken_one_is_resumed(site):
    """Each request goes to another manager, as behind a load balancer."""
    data, clients = noise(5_000_000, 1), [site.alice.at(name) for name in MANAGERS]
    begun = clients[0]("POST", "/v2/ops/chunks/blobs/uploads/")
    assert begun.status == 202
    url = begun.headers["Location"]
    first = clients[1]("PATCH", url, data[:1000], {"Content-Range": "0-999"})
    assert (first.status, first.headers["Range"]) == (202, "0-999")
    for wrong in ("0-999", "1001-2000", "1000-1001", "x"):
        answer = clients[2]("PATCH", url, data[:1000], {"Content-Range": wrong})
        assert (*answer.error, answer.headers["Range"]) == (416, "BLOB_UPLOAD_INVALID", "0-999")
    headers = clients[0].headers() | {"Content-Length": len(data) - 1000}
    head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    with clients[0].connect() as broken:
        broken.sendall(f"PATCH {url} HTTP/1.1\r\n{head}\r\n".encode() + data[1000:4_000_000])
        files = site.cluster.host("m1").state / "blobs/tmp"
        eventually(lambda: any(status.st_size > 1000 for status in stat_files(files).values()))
    status = clients[2]("GET", url)
    offset = int(status.headers["Range"].partition("-")[2]) + 1
    assert (status.status, 1000 < offset <= 4_000_000) == (204, True)
    last = {"Content-Range": f"{offset}-{len(data) - 1}"}
    done = clients[1]("PUT", f"{url}?digest={digest_of(data)}", data[offset:], last)
    assert (done.status, done.headers["Docker-Content-Digest"]) == (201, digest_of(data))
    assert clients[2]("GET", done.headers["Location"]).body == data
    assert clients[1]("GET", url).error == (404, "BLOB_UPLOAD_UNKNOWN")


@pytest.mark.parametrize(
    ("header", "status", "part"),
    [
        ("bytes=10-19", 206, slice(10, 20)),
        ("bytes=990-", 206, slice(990, None)),
        ("bytes=-5", 206, slice(995, None)),
        ("bytes=500-5000", 206, slice(500, None)),
        ("bytes=0-1,5-6", 200, slice(None)),
        ("bytes=1000-", 416, None),
        ("bytes=500-0", 416, None),
    ],
)
def test_ranges(site, header, status, part):
    """Several ranges get the whole blob."""
    data = noise(1000, 2)
    answer = site.alice(
        "GET", site.alice.put_blob("ops/ranges", data).headers["Location"], None, {"Range": header}
    )
    assert answer.status == status
    assert (
        answer.headers["Content-Range"] == "bytes */1000"
        if part is None
        else answer.body == data[part]
    )


def test_bad_input_gets_its_error_and_leaves_nothing(site):
    """Neither a file nor a repository stays."""
    alice, data, image = site.alice, noise(3_000_000, 3), small_image("bad")
    before = site.blob_files("m1")
    uploads = "/v2/ops/bad/blobs/uploads/"
    assert alice("POST", f"{uploads}?digest={digest_of(b'x')}", data).error == (
        400,
        "DIGEST_INVALID",
    )
    assert alice("POST", f"{uploads}?digest=md5:12", b"x").error == (400, "DIGEST_INVALID")
    headers = alice.headers() | {"Content-Length": len(data) + 1}
    head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    with alice.connect() as truncated:
        truncated.sendall(
            f"POST {uploads}?digest={digest_of(data)} HTTP/1.1\r\n{head}\r\n".encode() + data
        )
        eventually(lambda: site.blob_files("m1") - before)
    assert alice("DELETE", alice("POST", uploads).headers["Location"]).status == 204
    path, document = "/v2/ops/bad/manifests/1", json.loads(image.manifest)
    assert alice.put_manifest("ops/bad", image, "1").error == (400, "MANIFEST_BLOB_UNKNOWN")
    assert alice("PUT", path, b" " * (4 << 20) + image.manifest).error == (413, "SIZE_INVALID")
    odd = [
        {**document, "manifests": []},
        {**document, "Layers": []},
        {**document, "schemaVersion": 1},
    ]
    for text in (b"", b"[]", b"\xff", b"[" * 100_000, *(json.dumps(each).encode() for each in odd)):
        assert alice("PUT", path, text).error == (400, "MANIFEST_INVALID"), text[:200]
    assert alice.put_manifest("ops/bad", image, digest_of(b"x")).error == (400, "DIGEST_INVALID")
    assert alice.put_manifest("ops/bad", image, ".hidden").error == (400, "MANIFEST_INVALID")
    assert alice("POST", "/v2/ops/Bad/blobs/uploads/").error == (400, "NAME_INVALID")
    assert alice("GET", "/v2/ops/bad/tags/list").error == (404, "NAME_UNKNOWN")
    eventually(lambda: site.blob_files("m1") <= before)


def test_a_full_disk_rejects_an_upload_of_unknown_length(site):
    """The upload is discarded with its file."""
    host, alice = site.cluster.host("m3"), site.alice.at("m3")
    assert alice.put_blob("ops/full", b"small").status == 201
    scratch = str(host.state / "blobs/tmp")
    host.exec("mount", "-t", "tmpfs", "-o", "size=4m", "none", scratch)
    try:
        url = alice("POST", "/v2/ops/full/blobs/uploads/").headers["Location"]
        answer = alice("PATCH", url, iter([bytes(1 << 20)] * 4))
        assert (answer.status, b"no space left on device" in answer.body) == (507, True)
        assert alice("GET", url).error == (404, "BLOB_UPLOAD_UNKNOWN")
        eventually(lambda: not host.exec("ls", scratch).stdout)
    finally:
        host.exec("umount", "--lazy", scratch)


def test_tags_come_in_pages(site):
    """The order ignores case."""
    image = site.alice.push("ops/pages", small_image("pages"), "b")
    for tag in ("A", "c", "D", "10"):
        assert site.alice.put_manifest("ops/pages", image, tag).status == 201
    path, pages = "/v2/ops/pages/tags/list?n=2", []
    while path:
        answer = site.alice.at("m2")("GET", path)
        pages.append(answer.json()["tags"])
        path = answer.headers.get("Link", "").partition(">")[0][1:]
    assert pages == [["10", "A"], ["b", "c"], ["D"]]
    none = site.alice("GET", "/v2/ops/pages/tags/list?n=0")
    assert (none.json()["tags"], "Link" in none.headers) == ([], False)
    assert site.alice("GET", "/v2/ops/pages/tags/list?last=c").json()["tags"] == ["D"]
    assert site.alice("GET", "/v2/_catalog?n=1&last=ops/page").json() == {
        "repositories": ["ops/pages"]
    }


def test_referrers_may_precede_their_subject(site):
    """They are filtered by type, and have the manifests' annotations."""
    image, name = small_image("referrers"), "ops/referrers"
    sbom, note = (
        artifact_of(kind.encode(), f"application/{kind}+json", image) for kind in ("sbom", "note")
    )
    assert site.alice.try_push(name, sbom).headers["OCI-Subject"] == image.digest
    site.alice.push(name, image, "1")
    site.alice.push(name, note)
    path = f"/v2/{name}/referrers/{image.digest}"
    answer = site.alice.at("m3")("GET", path)
    assert answer.headers["Content-Type"] == INDEX
    assert {entry["digest"] for entry in answer.json()["manifests"]} == {sbom.digest, note.digest}
    answer = site.alice("GET", f"{path}?artifactType=application/sbom%2Bjson")
    assert answer.headers["OCI-Filters-Applied"] == "artifactType"
    assert answer.json()["manifests"] == [
        sbom.entry(artifactType="application/sbom+json", annotations={"size": "4"})
    ]
    assert site.alice("GET", f"/v2/{name}/referrers/{sbom.digest}").json()["manifests"] == []
    assert site.alice("GET", f"/v2/{name}/referrers/sha256:1").error == (400, "DIGEST_INVALID")
    manifest = site.alice("GET", f"/v2/{name}/manifests/{sbom.digest}")
    assert (manifest.body, manifest.headers["Content-Type"]) == (sbom.manifest, MANIFEST)


def test_a_digest_gives_a_stranger_nothing(site):
    """Not by a pull, a mount or a manifest, and the repository looks like a missing one."""
    image = site.alice.push("ops/private", small_image("private"), "1")
    site.post("/access/v1/users", {"Name": "bob", "Password": PASSWORD})
    bob, layer = site.client("bob", PASSWORD), digest_of(image.blobs[1])
    bob.push("bob/own", small_image("own"), "1")
    for method, end in (
        ("GET", "tags/list"),
        ("GET", f"blobs/{layer}"),
        ("DELETE", "manifests/1"),
        ("POST", "blobs/uploads/"),
    ):
        hidden, absent = (bob(method, f"/v2/ops/{name}/{end}") for name in ("private", "absent"))
        assert hidden.status == absent.status in {403, 404}
        assert hidden.body == absent.body.replace(b"absent", b"private")
    assert bob("GET", f"/v2/bob/own/blobs/{layer}").error == (404, "BLOB_UNKNOWN")
    assert bob("GET", f"/v2/bob/own/manifests/{image.digest}").error == (404, "MANIFEST_UNKNOWN")
    mount = f"blobs/uploads/?mount={layer}&from=ops/private"
    assert bob("POST", f"/v2/bob/own/{mount}").status == 202
    assert site.alice("POST", f"/v2/ops/mounted/{mount}").status == 201
    assert bob.put_manifest("bob/own", image).error == (400, "MANIFEST_BLOB_UNKNOWN")
    assert bob.put_manifest("bob/own", index_of([image.entry()])).error == (
        400,
        "MANIFEST_BLOB_UNKNOWN",
    )
    assert bob("GET", "/v2/_catalog").json() == {"repositories": ["bob/own"]}
    assert site.anonymous("GET", "/v2/ops/private/manifests/1").error == (401, "UNAUTHORIZED")
    site.swarm("repo", "update", "--public", "ops/private")
    assert site.anonymous.at("m2")("GET", f"/v2/ops/private/blobs/{layer}").body == image.blobs[1]
    assert site.anonymous.put_blob("ops/private", b"x").error == (401, "UNAUTHORIZED")
    assert bob.put_blob("ops/private", b"x").error == (403, "DENIED")
    site.swarm("repo", "update", "--public=false", "ops/private")
    # A follower that lags admits the first request, and refuses it once it has caught up.
    first, second = (site.anonymous.at("m3")("GET", f"/v2/ops/private/blobs/{layer}") for _ in "12")
    assert first.error in {(401, "UNAUTHORIZED"), (404, "NAME_UNKNOWN")}
    assert second.error == (401, "UNAUTHORIZED")


def test_roles_decide_and_pushing_does_not_include_overwriting(site):
    """A removed grant holds for the next request."""
    image = site.alice.push("ops/roles", small_image("roles"), "1")
    site.swarm("role", "create", "pusher", "--action", "repo.push")
    viewer, pusher = site.account("viewer", "view-only"), site.account("pusher")
    grant_id = site.grant("pusher", "pusher")
    assert viewer.has("ops/roles", image)
    assert viewer.put_blob("ops/roles", b"x").error == (403, "DENIED")
    other = pusher.push("ops/roles", small_image("other"), "2")
    assert pusher.put_manifest("ops/roles", other, "1").error == (403, "DENIED")
    assert pusher("DELETE", "/v2/ops/roles/manifests/1").error == (403, "DENIED")
    assert site.alice.put_manifest("ops/roles", other, "1").status == 201
    site.swarm("grant", "rm", grant_id)
    assert pusher.at("m2").put_manifest("ops/roles", other, "3").error == (403, "DENIED")


def test_a_token_is_limited_to_its_scope_and_ends_with_the_password(site):
    """It is no token of the Engine API, either."""
    site.post("/access/v1/users", {"Name": "carol", "Password": PASSWORD})
    carol = site.client("carol", PASSWORD).at("m2")
    image = carol.push("carol/a", small_image("token"), "1")
    challenge = site.anonymous("GET", "/v2/carol/a/tags/list").headers["WWW-Authenticate"]
    assert (
        challenge
        == f'Bearer realm="https://{site.host()}/v2/token",service="swarm",scope="repository:carol/a:pull"'
    )
    token = carol("GET", "/v2/token?service=swarm&scope=repository:carol/a:pull").json()["token"]
    holder = Client(site, "m3", f"Bearer {token}")
    assert holder.has("carol/a", image)
    assert "insufficient_scope" in holder.put_blob("carol/a", b"x").headers["WWW-Authenticate"]
    assert [
        holder("GET", path).status for path in ("/v2/carol/b/tags/list", "/v2/token", "/services")
    ] == [401] * 3
    assert Client(site, "m3", f"Bearer {token[:-4]}wxyz")("GET", "/v2/").status == 401
    assert site.client("carol", "wrong")("GET", "/v2/token").error == (401, "UNAUTHORIZED")
    site.post("/access/v1/users/carol/update", {"Password": "another long password"})
    assert holder("GET", "/v2/").status == 401
    assert carol("GET", "/v2/token").status == 401


def test_immutable_tags_and_the_quota_hold_for_pushes_and_builds(site, base_layer):
    """A built image is in the same repository, and can be pulled from it."""
    site.swarm("repo", "create", "ops/strict", "--immutable-tags", "v*", "--quota", "20m")
    image = site.alice.push("ops/strict", small_image("v1"), "v1")
    assert site.alice.put_manifest("ops/strict", image, "v1").status == 201
    assert site.alice.try_push("ops/strict", small_image("v2"), "v1").error == (409, "DENIED")
    for reference in ("v1", image.digest):
        assert site.alice.at("m2")("DELETE", f"/v2/ops/strict/manifests/{reference}").error == (
            409,
            "DENIED",
        )
    archive = site.cluster.lab.data / "strict.tar"
    archive.write_bytes(base_layer)
    for tag in ("v1", "built"):
        site.cluster.swarm("m2", "image", "import", str(archive), f"ops/strict:{tag}")
    assert (
        "immutable"
        in site.cluster.swarm("m2", "image", "publish", "ops/strict:v1", check=False).stderr
    )
    assert (
        "immutable" in site.swarm("image", "rm", "--cluster", "ops/strict:v1", check=False).stderr
    )
    assert "immutable" in site.swarm("repo", "rm", "--force", "ops/strict", check=False).stderr
    site.cluster.swarm("m2", "image", "publish", "ops/strict:built")
    layer = site.alice("GET", "/v2/ops/strict/manifests/built").json()["layers"][0]["digest"]
    assert digest_of(site.alice("GET", f"/v2/ops/strict/blobs/{layer}").body) == layer
    assert site.alice.put_blob("ops/strict", noise(12 << 20, 4)).status == 201
    refused = site.alice.put_blob("ops/strict", noise(12 << 20, 5))
    assert (refused.error, b"quota" in refused.body) == ((403, "DENIED"), True)


def test_an_index_of_blobs_is_refused_with_the_remedy(site):
    """That is the older form of BuildKit's registry cache."""
    data = b"a cached layer"
    assert site.alice.put_blob("ops/cache", data).status == 201
    index = {"schemaVersion": 2, "manifests": [{"digest": digest_of(data), "size": len(data)}]}
    refused = site.alice("PUT", "/v2/ops/cache/manifests/cache", json.dumps(index).encode())
    assert refused.error == (400, "MANIFEST_INVALID")
    assert b"image-manifest=true" in refused.body


def test_a_service_runs_its_platform_of_an_index_and_follows_pushes(site, base_layer):
    """The second push is a plain image. A layer that a manifest only claims is not taken."""
    name, first = "ops/follow", tar_of({"version": b"one"})
    images = {
        kind: site.alice.push(name, image_of(base_layer, first, architecture=kind))
        for kind in ("s390x", "amd64")
    }
    entries = [
        image.entry(platform={"os": "linux", "architecture": kind})
        for kind, image in images.items()
    ]
    site.alice.push(name, index_of(entries), "live")
    create = ("service", "create", *ON_WORKER, "--collection", SHOP)
    site.swarm(*create, "--name", "follow", "--update-on-push", f"{name}:live")
    eventually(lambda: version_in(site, "follow") == "one")
    site.alice.at("m2").push(name, image_of(base_layer, tar_of({"version": b"two"})), "live")
    eventually(lambda: version_in(site, "follow") == "two")
    claimed = [digest_of(base_layer), digest_of(first)]
    site.alice.push(name, image_of(base_layer, tar_of({"other": b""}), diff_ids=claimed), "claimed")
    site.swarm(*create, "--name", "claimed", "--restart-condition", "none", f"{name}:claimed")
    eventually(
        lambda: any(
            "is not the layer" in task["Status"].get("Err", "")
            for task in tasks_of(site, "claimed")
        )
    )


def test_a_webhook_needs_an_allowed_target_and_is_retried_in_order(site):
    """The receiver fails once."""
    received = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            received.append((self.rfile.read(int(self.headers["Content-Length"])), self.headers))
            self.send_response(500 if len(received) == 1 else 204)
            self.end_headers()

    host = site.cluster.host("w1")
    with in_network_of(
        host, lambda: socketserver.TCPServer((host.address, 9000), Receiver)
    ) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            target = f"http://{host.address}:9000/hooks"
            site.swarm("repo", "create", "ops/hooked")
            add = ("repo", "webhook", "add", "--secret-stdin", "ops/hooked", f"{target}/1")
            assert "not an allowed target" in site.swarm(*add, data="sesame", check=False).stderr
            site.swarm("repo", "webhook", "allow", target)
            site.swarm(*add, data="sesame\n")
            image = site.alice.push("ops/hooked", small_image("hooked"), "1")
            site.swarm("repo", "rmi", "ops/hooked:1")
            eventually(lambda: len(received) >= 3)
        finally:
            server.shutdown()
    events = [json.loads(body) for body, _ in received]
    assert [(e["action"], e["tag"], e["digest"]) for e in events] == [
        (action, "1", image.digest) for action in ("push", "push", "delete")
    ]
    assert events[0] == events[1]
    assert events[0]["actor"] == "alice"
    body, headers = received[0]
    assert headers["X-Swarm-Signature"] == f"sha256={hmac.digest(b'sesame', body, 'sha256').hex()}"


def test_deleting_frees_all_disks_but_keeps_what_a_service_uses(site, deleted):
    """An index takes its images and their signatures along; a retention rule does the same."""
    gone, kept = (
        {digest_of(data) for image in images for data in (image.manifest, *image.blobs[1:])}
        for images in deleted
    )
    eventually(lambda: all(gone.isdisjoint(site.blob_files(m)) for m in MANAGERS), within=120)
    assert all(kept <= site.blob_files(name) for name in MANAGERS)
    assert site.alice.tags("ops/gone") == ["pr-2"]
