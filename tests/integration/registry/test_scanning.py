"""Scanning on three real managers and a worker: commands, rights, sources of images, and faults."""

import contextlib
import http.server
import json
import re
import socketserver
import tarfile
import threading
from datetime import UTC, datetime, timedelta
from http import HTTPStatus

import pytest

from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.registry.site import (
    SHOP,
    Client,
    digest_of,
    image_of,
    in_network_of,
    index_of,
)
from tests.support.scansamples import (
    CRITICAL,
    DEBIAN_12,
    MEDIUM,
    STATUS,
    advisory,
    affected,
    deb,
    layer_of,
    osv_zip,
    wheel,
)

pytestmark = [pytest.mark.integration, pytest.mark.long]

CURL = advisory("DEBIAN-CVE-2024-0001", affected("Debian:12", "curl", "8-2"), vector=CRITICAL)
FLASK = advisory(
    "GHSA-1", affected("PyPI", "flask", "2.1"), aliases=["CVE-2024-0002"], vector=MEDIUM
)
DEBIAN = layer_of({"etc/os-release": DEBIAN_12, STATUS: deb("libcurl4", "8-1", "curl")})
OLD, NEW = (layer_of(wheel("flask", version)) for version in ("2.0", "2.1"))


@pytest.fixture(scope="module")
def site(site):
    """The site, with advisories from two archives and a repository that scans on push."""
    files = []
    for name, record in (("debian.zip", CURL), ("pypi.zip", FLASK)):
        (site.cluster.lab.data / name).write_bytes(osv_zip(record))
        files += ["--file", str(site.cluster.lab.data / name)]
    done = site.cluster.swarm("m2", "vulndb", "update", *files)
    assert done.stdout == "Imported 2 advisories for Debian:12, PyPI\n"
    site.swarm("repo", "create", "ops/shop", "--scan-on-push", "--collection", SHOP)
    return site


def account(site, name, role, collection=SHOP):
    """Return the client of a new service account with one grant."""
    site.post("/access/v1/service-accounts", {"Name": name})
    site.grant(name, role, collection)
    token = site.post("/tokens/v1", {"Name": name, "Account": name})["Token"]
    return Client(site, "m1", f"Bearer {token}")


def scan(site, name, manager="m1"):
    """Return the report on an image."""
    return site.cluster.api(manager, "POST", f"/scans/v1/scan?name={name}")


def ids(report):
    """Return the IDs of the findings of each platform."""
    return [[row["ID"] for row in platform["Findings"]] for platform in report["Platforms"]]


def services_with(report, vulnerability):
    """Return the services that have a vulnerability, by a list of findings."""
    rows = (row for row in report["Findings"] if row["Finding"]["ID"] == vulnerability)
    return {name for row in rows for name in row["Services"]}


def run_service(site, name, image, node):
    """Create a service on a node, and wait until it runs."""
    container = {"Image": image, "Command": ["sleep", "10000"], "StopSignal": "SIGKILL"}
    placement = {"Constraints": [f"node.hostname=={node}"]}
    spec = {"Name": name, "TaskTemplate": {"ContainerSpec": container, "Placement": placement}}
    service_id = site.post("/services/create", spec)["ID"]
    eventually(
        lambda: any(
            task["ServiceID"] == service_id and task["Status"]["State"] == "running"
            for task in site.cluster.api("m1", "GET", "/tasks")
        )
    )


@contextlib.contextmanager
def serving(site, bodies):
    """Serve bodies by their paths in the network of m1; provide the port."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            body = bodies.get(self.path)
            self.send_response(HTTPStatus.NOT_FOUND if body is None else HTTPStatus.OK)
            self.send_header("Content-Length", str(len(body or b"")))
            self.end_headers()
            self.wfile.write(body or b"")

        def handle(self):
            if self.rfile.peek(1).startswith(b"G"):  # A registry's client tries TLS first.
                super().handle()

    host = site.cluster.host("m1")
    with in_network_of(host, lambda: socketserver.ThreadingTCPServer(("", 0), Handler)) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.capability("vulnerability scanning")
def test_pushed_and_running_images_are_scanned(site, base_layer, tmp_path):
    """One service runs a pushed image, and one an image that only the worker has."""
    image = site.alice.push("ops/shop", image_of(base_layer, DEBIAN, OLD), "1")
    viewer = account(site, "viewer", "view-only")  # It may not start a scan.
    eventually(lambda: viewer("POST", "/scans/v1/scan?name=ops/shop:1").status == HTTPStatus.OK)
    done = site.cluster.swarm("m3", "image", "scan", "ops/shop:1", "--fail-on", "high", check=False)
    layer = digest_of(image.blobs[2])[7:19]
    row = ["CVE-2024-0001", "critical", "libcurl4", "8-1", "8-2", layer]
    assert row in [line.split() for line in done.stdout.splitlines()]
    assert (done.returncode, "days old" in done.stderr) == (1, True)

    (rootfs := tmp_path / "rootfs.tar").write_bytes(base_layer)
    with tarfile.open(rootfs, "a") as archive:
        (tmp_path / "info").write_text("Name: Flask\nVersion: 1.0\n")
        archive.add(tmp_path / "info", "flask.egg-info")
    site.cluster.docker("w1", "import", str(rootfs), "private:1")
    run_service(site, "shop", f"{site.host()}/ops/shop:1", "m1")
    run_service(site, "private", "private:1", "w1")
    report = json.loads(
        site.cluster.swarm("m2", "vuln", "ls", "--running", "--format", "json").stdout
    )
    assert services_with(report, "CVE-2024-0001") == {"shop"}
    assert services_with(report, "CVE-2024-0002") == {"shop", "private"}
    assert ids(scan(site, "private:1")) == [["CVE-2024-0002"]]
    seen = viewer("GET", "/scans/v1/findings").json()
    assert {name for row in seen["Findings"] for name in row["Images"]} >= {"ops/shop:1"}
    assert (seen["Services"], "private" in json.dumps(seen)) == (0, False)


def test_a_managers_copy_is_named_as_such(site, tmp_path):
    """Its tag may have moved in the registry, and users do not know the scanner's own manifest."""
    (tmp_path / "layer.tar").write_bytes(DEBIAN)
    name = "registry.example.com/copy:1"
    image_id = site.cluster.docker("m1", "import", str(tmp_path / "layer.tar"), name).stdout.strip()
    done = site.swarm("image", "scan", name)
    assert f"Image: {name} ({image_id})" in done.stdout
    assert "this is the manager's copy" in done.stderr
    sbom = json.loads(site.swarm("image", "sbom", name).stdout)
    assert sbom["metadata"]["component"]["version"] == image_id


def test_indexes_share_layers_and_export_sboms(site):
    """Each platform has its findings. A layer that another image has is not read again."""
    amd, arm = image_of(DEBIAN, NEW), image_of(DEBIAN, OLD, architecture="arm64")
    site.swarm("repo", "create", "ops/multi", "--collection", SHOP)
    entries = [
        site.alice.push("ops/multi", image).entry(platform={"os": "linux", "architecture": name})
        for image, name in ((amd, "amd64"), (arm, "arm64"))
    ]
    site.alice.push("ops/multi", index_of(entries), "1")
    unscanned = site.cluster.api("m1", "GET", "/scans/v1/findings")["NotCovered"]
    assert any("ops/multi:1" in row["Images"] for row in unscanned)
    assert ids(scan(site, "ops/multi:1")) == [["CVE-2024-0001"], ["CVE-2024-0001", "CVE-2024-0002"]]
    assert ids(scan(site, f"ops/multi@{amd.digest}", "m2")) == [["CVE-2024-0001"]]
    log = site.cluster.host("m2").log
    logged = eventually(
        lambda: re.search(f"(?m)^(?=.*image_scanned).*{amd.digest}.*", log.read_text())
    )
    assert re.search(r"layers_read\W+0", logged[0])
    assert "choose one of" in site.cluster.refused("m1", "POST", "/scans/v1/sbom?name=ops/multi:1")
    sbom = json.loads(
        site.swarm("image", "sbom", "--platform", "linux/arm64", "ops/multi:1").stdout
    )
    assert "pkg:pypi/flask@2.0" in [row.get("purl") for row in sbom["components"]]


def test_rights_and_dismissals(site):
    """A stranger learns nothing, and a dismissal holds on all managers until it is removed."""
    site.alice.push("ops/shop", image_of(DEBIAN, OLD), "2")
    url = "/scans/v1/scan?name=ops/shop:2"
    owner = account(site, "owner", "restricted-control")
    assert ids(owner("POST", url).json()) == [["CVE-2024-0001", "CVE-2024-0002"]]
    site.post("/access/v1/collections", {"Path": "/Shared/other"})
    stranger = account(site, "stranger", "full-control", "/Shared/other")
    assert stranger("POST", url).status == HTTPStatus.NOT_FOUND
    assert stranger("GET", "/scans/v1/findings").json()["Images"] == 0
    assert stranger("POST", "/scans/v1/database/upload", b"x").status == HTTPStatus.FORBIDDEN
    arguments = ("--image", "ops/shop", "--reason", "not called", "--expiry", "30d")
    dismissal = site.swarm("vuln", "dismiss", "cve-2024-0001", "--collection", SHOP, *arguments)
    path = f"/scans/v1/dismissals/{dismissal.stdout.strip()}"
    (platform,) = scan(site, "ops/shop:2", "m3")["Platforms"]
    assert [row["Dismissal"]["Reason"] for row in platform["Dismissed"]] == ["not called"]
    assert stranger("GET", "/scans/v1/dismissals").json() == []
    assert stranger("DELETE", path).status == HTTPStatus.NOT_FOUND
    assert owner("DELETE", path).status == HTTPStatus.NO_CONTENT
    assert ids(scan(site, "ops/shop:2", "m2")) == [["CVE-2024-0001", "CVE-2024-0002"]]


def test_only_an_administrators_dismissal_lifts_their_policy(site):
    """Both dismiss the findings on the team's collection."""
    site.alice.push("ops/shop", image_of(DEBIAN, OLD), "3")
    member = account(site, "member", "restricted-control")
    spec = {
        "Name": "gated",
        "TaskTemplate": {"ContainerSpec": {"Image": "ops/shop:3"}},
        "Mode": {"Replicated": {"Replicas": 0}},
    }
    at, as_json = f"?collection={SHOP}", {"Content-Type": "application/json"}
    expiry = (datetime.now(UTC) + timedelta(days=1)).strftime("%Y-%m-%dT%H:%M:%SZ")
    names = ("CVE-2024-0001", "CVE-2024-0002")
    dismissals = [{"Vulnerability": name, "Reason": "r", "ExpiresAt": expiry} for name in names]
    site.swarm("trust", "require", "--max-severity", "medium", "--collection", SHOP)
    try:
        for body in dismissals:
            created = member("POST", f"/scans/v1/dismissals{at}", json.dumps(body), as_json)
            assert created.status == HTTPStatus.CREATED
        refused = member("POST", f"/services/create{at}", json.dumps(spec), as_json)
        assert b"only from those who may dismiss in the cluster" in refused.body
        for body in dismissals:
            site.post(f"/scans/v1/dismissals{at}", body)
        created = member("POST", f"/services/create{at}", json.dumps(spec), as_json)
        assert created.status == HTTPStatus.CREATED
        site.swarm("service", "rm", "gated")
    finally:
        site.swarm("trust", "rm", SHOP)
        for name in names:
            site.swarm("vuln", "undismiss", name)


def test_an_image_of_an_outside_registry(site):
    """Only the platforms of the cluster's nodes are downloaded."""
    machine = site.cluster.api("m1", "GET", "/version")["Arch"]
    image = image_of(OLD, architecture=machine)
    foreign = image_of(NEW, architecture="s390x").entry(
        platform={"os": "linux", "architecture": "s390x"}
    )
    index = index_of([image.entry(platform={"os": "linux", "architecture": machine}), foreign])
    bodies = {"/v2/": b"{}", "/v2/app/manifests/1": index.manifest}
    bodies[f"/v2/app/manifests/{image.digest}"] = image.manifest
    bodies |= {f"/v2/app/blobs/{digest_of(blob)}": blob for blob in image.blobs}
    with serving(site, bodies) as port:
        report = scan(site, f"127.0.0.1:{port}/app:1")
    assert (report["Digest"], ids(report)) == (index.digest, [["CVE-2024-0002"]])
    assert [gap["Subject"] for gap in report["Platforms"][0]["NotCovered"]] == ["linux/s390x"]


def test_bad_input_and_a_full_disk_leave_nothing_behind(site):
    """The old advisories stay. The leader is left out, since it scans on its own."""
    name = next(
        m for m in ("m2", "m3") if not site.cluster.nodes("m1")[m]["ManagerStatus"].get("Leader")
    )
    before = site.cluster.api(name, "GET", "/scans/v1/database")
    (archive := site.cluster.lab.data / "bad.zip").write_bytes(osv_zip(CURL)[:-9])
    update = (name, "vulndb", "update", "--file", str(archive))
    assert "truncated or damaged" in site.cluster.swarm(*update, check=False).stderr
    member = tarfile.TarInfo("zeros")
    member.size = 1 << 40
    site.alice.push("ops/shop", image_of(member.tobuf()), "bomb")
    assert "expands to more than" in site.cluster.refused(
        name, "POST", "/scans/v1/scan?name=ops/shop:bomb"
    )
    site.alice("DELETE", "/v2/ops/shop/manifests/bomb")
    host = site.cluster.host(name)
    scans = str(host.state / "scans")
    eventually(lambda: not list((host.state / "scans").iterdir()))  # The mount would hide the rest.
    host.exec("mount", "-t", "tmpfs", "-o", "size=32k", "tmpfs", scans)
    try:
        archive.write_bytes(osv_zip(CURL))
        assert "no space left on device" in site.cluster.swarm(*update, check=False).stderr
        eventually(lambda: not host.exec("ls", scans).stdout)
    finally:
        host.exec("umount", "--lazy", scans)
    eventually(lambda: not list((host.state / "scans").iterdir()))
    assert site.cluster.api(name, "GET", "/scans/v1/database")["UpdatedAt"] == before["UpdatedAt"]


def test_scheduled_downloads_and_a_lost_manager(site):
    """A failed download is reported. The next one is found without a new scan, and outlives m2."""
    site.alice.push("ops/shop", image_of(DEBIAN, NEW), "3")
    assert ids(scan(site, "ops/shop:3", "m2")) == [["CVE-2024-0001"]]
    later = advisory("GHSA-2", affected("PyPI", "flask", "2.2"))

    def status():
        return site.cluster.api("m1", "GET", "/scans/v1/database")

    with serving(site, {"/all.zip": osv_zip(CURL, FLASK, later)}) as port:
        url = f"http://{site.cluster.host('m1').address}:{port}"
        site.swarm("vulndb", "schedule", "--url", f"{url}/missing.zip")
        assert "HTTP status 404" in site.cluster.refused(
            "m1", "POST", "/scans/v1/database/download"
        )
        assert "HTTP status 404" in scan(site, "ops/shop:3")["Database"]["Error"]
        site.post(
            "/scans/v1/database/schedule", {"URLs": [f"{url}/all.zip"], "IntervalSeconds": 3600}
        )
        eventually(lambda: status()["Advisories"] == 3)
    assert status()["Error"] == ""
    site.cluster.lab.kill("m2")
    try:
        for manager in ("m1", "m3"):
            arguments = (manager, "image", "scan", "ops/shop:3")
            eventually(lambda a=arguments: "GHSA-2" in site.cluster.swarm(*a, check=False).stdout)
    finally:
        site.cluster.lab.start("m2")
