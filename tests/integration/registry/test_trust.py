"""Signing and image policies on a real manager, with Docker's client and ours."""

import json
import subprocess
import zipfile

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from proto.images.signatures.keys import public_pem
from tests.integration.cluster.conftest import eventually
from tests.integration.registry.site import SHOP, image_of, registry_site, small_image, tar_of
from tests.support.registries import PASSWORD, USER, serving

__all__ = ["eventually"]
pytestmark = pytest.mark.integration

IN_SHOP = ("--label", f"com.docker.ucp.access.label={SHOP}")
OUTSIDE = "127.0.0.1:5000"
REFUSED = f"is refused by the image policy of collection {SHOP}"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """One manager; `site.key` and `site.pub` are the files of a key pair."""
    key, folder = ec.generate_private_key(ec.SECP256R1()), tmp_path_factory.mktemp("keys")
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    (folder / "ci.key").write_bytes(key.private_bytes(*form, serialization.NoEncryption()))
    (folder / "ci.pub").write_text(public_pem(key.public_key()))
    with registry_site("tr", 1, 0) as found, pytest.MonkeyPatch.context() as patch:
        patch.setenv("DOCKER_CONFIG", str(found.cluster.lab.data / "docker-config"))
        found.key, found.pub = str(folder / "ci.key"), str(folder / "ci.pub")
        yield found


@pytest.fixture(autouse=True)
def no_policy_afterwards(site):
    """Remove the policies that a test has set."""
    yield
    for path in {
        policy["Collection"] for policy in site.cluster.api("m1", "GET", "/trust/v1/policies")
    }:
        site.cluster.api("m1", "DELETE", f"/trust/v1/policies?collection={path}")


def require(site, *more):
    """Require the site's key in `SHOP`; return the output."""
    return site.swarm("trust", "require", "--key", site.pub, "--collection", SHOP, *more).stdout


def docker(site, *arguments, check=True):
    """Run Docker's client as an administrator."""
    return site.cluster.docker("m1", *arguments, check=check)


def refusal(site, *arguments):
    """Run a command of Docker's client that must fail; return its error."""
    done = docker(site, *arguments, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


def running(site, service):
    """Return the images of a service's running tasks."""
    tasks = site.cluster.api("m1", "GET", f'/tasks?filters={{"service":["{service}"]}}')
    return [
        task["Spec"]["ContainerSpec"]["Image"]
        for task in tasks
        if task["Status"]["State"] == task["DesiredState"] == "running"
    ]


@pytest.mark.capability("signed images")
def test_only_signed_images_run_and_a_push_waits_for_its_signature(site, base_layer, eventually):
    """The service runs the digest that was verified, whatever the client resolves."""
    site.swarm("repo", "create", "ops/shop", "--collection", SHOP)
    first = site.alice.push("ops/shop", image_of(base_layer), "1")
    assert "enforce" in require(site)
    create = ("service", "create", "-d", "--name", "shop", "--no-resolve-image", *IN_SHOP)
    create += ("--label", "swarm.update.on-push=true", "ops/shop:1")
    assert f"{REFUSED}: it must be signed by the key" in refusal(site, *create)

    site.swarm("image", "sign", "--key", site.key, "ops/shop:1")
    verified = site.swarm("image", "verify", "--key", site.pub, f"{site.host()}/ops/shop:1").stdout
    assert f"@{first.digest}: signed by" in verified
    assert "(bundle, tag)" in verified
    docker(site, *create)
    eventually(lambda: running(site, "shop") == [f"ops/shop:1@{first.digest}"])

    second = site.alice.push("ops/shop", image_of(base_layer, tar_of({"v": b"2"})), "1")
    eventually(lambda: f"{second.digest} {REFUSED}" in site.cluster.host("m1").log.read_text())
    assert running(site, "shop") == [f"ops/shop:1@{first.digest}"]
    site.swarm("image", "sign", "--key", site.key, "--signature-format", "bundle", "ops/shop:1")
    eventually(lambda: running(site, "shop") == [f"ops/shop:1@{second.digest}"])
    docker(site, "service", "rollback", "-d", "shop")
    docker(site, "service", "rm", "shop")


def test_a_failed_update_is_rolled_back_to_an_unsigned_image(site, base_layer, eventually):
    """The service has run that image before the policy; only a user cannot bring it back."""
    site.swarm("repo", "create", "ops/old", "--collection", SHOP)
    old = site.alice.push("ops/old", image_of(base_layer, tar_of({"v": b"old"})), "1")
    site.alice.push("ops/old", image_of(tar_of({"no": b"program"})), "2")
    docker(
        *(site, "service", "create", "-d", "--name", "old", *IN_SHOP),
        *("--update-failure-action", "rollback", "--restart-delay", "10ms", "ops/old:1"),
    )
    eventually(lambda: running(site, "old"))
    require(site)
    site.swarm("image", "sign", "--key", site.key, "--signature-format", "tag", "ops/old:2")
    docker(site, "service", "update", "-d", "--image", "ops/old:2", "old")

    def state():
        return (
            site.cluster.api("m1", "GET", "/services/old").get("UpdateStatus", {}).get("State", "")
        )

    eventually(lambda: state().startswith("rollback"))
    eventually(lambda: running(site, "old") == [f"ops/old:1@{old.digest}"])
    docker(site, "service", "rm", "old")


def test_stacks_and_checks_get_the_same_answer(site, tmp_path):
    """A dry run and the plan of `swarm adopt` say what a deployment would; warnings reach users."""
    site.swarm("repo", "create", "ops/site", "--collection", SHOP)
    site.alice.push("ops/site", small_image("site"), "1")
    service = {"image": "ops/site:1", "deploy": {"replicas": 0}}
    (tmp_path / "site.yml").write_text(json.dumps({"services": {"web": service}}))
    deploy = ("stack", "deploy", "-d", "--collection", SHOP, "-c", str(tmp_path / "site.yml"))
    mistyped = site.swarm("image", "sign", "--key", site.key, "ops/site:2", check=False)
    assert "has no tag or digest 2" in mistyped.stderr
    require(site)
    assert REFUSED in site.swarm(*deploy, "--dry-run", "site", check=False).stderr
    spec = {"Name": "adopted", "TaskTemplate": {"ContainerSpec": {"Image": "ops/site:1"}}}
    assert REFUSED in site.cluster.refused(
        "m1", "POST", f"/checks/v1/service?collection={SHOP}", spec
    )
    require(site, "--warn-only")
    assert "(warn-only): it must be signed" in site.swarm(*deploy, "site").stderr


def test_containers_need_a_signed_image_or_get_a_warning(site, base_layer, tmp_path):
    """A name says nothing: the signature must be for the image that the node has under it."""
    (tmp_path / "rootfs.tar").write_bytes(base_layer)
    docker(site, "import", str(tmp_path / "rootfs.tar"), "tool:1")
    require(site, "--warn-only")
    create = ("create", "--network", "none", *IN_SHOP, "tool:1", "true")
    assert "(warn-only): it must be signed" in docker(site, *create).stderr
    assert "image_policy_warned" in site.cluster.host("m1").log.read_text()
    require(site)
    assert "it exists only on this node" in refusal(site, *create)
    site.swarm("image", "publish", "tool:1")
    assert "it has no signature" in refusal(site, *create)
    site.swarm("image", "sign", "--key", site.key, "tool:1")
    assert docker(site, *create).stderr == ""
    docker(site, "import", "--change", "ENV OTHER=1", str(tmp_path / "rootfs.tar"), "tool:1")
    assert REFUSED in refusal(site, *create)


def test_an_outside_registry_is_asked_with_the_users_credentials(site, tmp_path, eventually):
    """It has no referrers API. A container is checked with the credentials of its pull."""
    name = f"{OUTSIDE}/team/app:1"
    (tmp_path / "files.tar").write_bytes(tar_of({"app": b"1"}))
    network = ("nsenter", "-t", str(site.cluster.host("m1").init_pid), "--net")
    command = [*network, *serving(tmp_path / "registry", OUTSIDE, is_locked=True)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            login = ("login", "--username", USER, "--password", PASSWORD, OUTSIDE)
            eventually(lambda: docker(site, *login, check=False).returncode == 0)
            docker(site, "import", str(tmp_path / "files.tar"), name)
            docker(site, "push", name)
            require(site)
            create = ("service", "create", "-d", "--name", "app", "--replicas", "0", *IN_SHOP)
            create += ("--no-resolve-image",)
            assert "it has no signature" in refusal(site, *create, "--with-registry-auth", name)
            signed = site.swarm("image", "sign", "--key", site.key, name).stdout
            assert "(bundle, tag)" in site.swarm("image", "verify", "--key", site.pub, name).stdout
            assert "may require 'docker login'" in refusal(site, *create, name)
            docker(site, *create, "--with-registry-auth", name)
            spec = site.cluster.api("m1", "GET", "/services/app")["Spec"]
            tagged, _, digest = spec["TaskTemplate"]["ContainerSpec"]["Image"].partition("@")
            assert (tagged, f"@{digest} " in signed) == (name, True)

            container = ("create", "--network", "none", *IN_SHOP, name, "true")
            assert "pull the image again" in refusal(site, *container)
            docker(site, "pull", name)
            docker(site, *container)
        finally:
            process.terminate()


def test_findings_refuse_new_images_and_leave_services_alone(site, tmp_path):
    """The real scanner decides; without a database it admits nothing."""

    def image_with(version):
        metadata = f"Metadata-Version: 2.1\nName: leaky\nVersion: {version}\n".encode()
        return image_of(tar_of({f"lib/site-packages/leaky-{version}.dist-info/METADATA": metadata}))

    def create(name, tag):
        options = ("-d", "--name", name, "--replicas", "0", *IN_SHOP)
        return "service", "create", *options, f"ops/py:{tag}"

    site.swarm("repo", "create", "ops/py", "--collection", SHOP)
    site.alice.push("ops/py", image_with("1.0"), "old")
    site.alice.push("ops/py", image_with("2.0"), "fixed")
    docker(site, *create("before", "old"))
    site.swarm("trust", "require", "--max-severity", "high", "--collection", SHOP)
    assert "it could not be scanned" in refusal(site, *create("after", "fixed"))

    affected = {"package": {"ecosystem": "PyPI", "name": "leaky"}}
    affected["ranges"] = [{"type": "ECOSYSTEM", "events": [{"introduced": "0"}, {"fixed": "2.0"}]}]
    advisory = {"id": "CVE-2026-1000", "modified": "2026-01-01T00:00:00Z", "affected": [affected]}
    vector = "CVSS:3.1/AV:N/AC:L/PR:N/UI:N/S:U/C:H/I:H/A:H"
    advisory["severity"] = [{"type": "CVSS_V3", "score": vector}]
    with zipfile.ZipFile(tmp_path / "osv.zip", "w") as archive:
        archive.writestr("CVE-2026-1000.json", json.dumps(advisory))
    site.swarm("vulndb", "update", "--file", str(tmp_path / "osv.zip"))
    assert "CVE-2026-1000 (critical) in leaky" in refusal(site, *create("after", "old"))
    docker(site, *create("after", "fixed"))
    docker(site, "service", "update", "-d", "--force", "--image", "ops/py:old", "before")
