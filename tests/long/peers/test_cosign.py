"""cosign accepts our keys and signatures, and we accept its: in our registry and in Debian's.

cosign comes from conda-forge. It runs in a lab's network, without a transparency log, and with a
proxy that does not exist for all but the two registries.
"""

import base64
import json
import subprocess

import pytest

from tests.integration.cluster.conftest import eventually
from tests.integration.registry.site import (
    PASSWORD,
    SHOP,
    index_of,
    registry_site,
    small_image,
    tar_of,
)
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.registries import serving

__all__ = ["eventually"]

OUTSIDE = "127.0.0.1:5000"
OLD, NEW = "2.5.0", "3.0.4"
OFFLINE = ("--use-signing-config=false", "--tlog-upload=false")
# The version and the flags with which cosign writes and reads each format.
SIGNERS = {
    "2-tag": (OLD, "tag", ("--tlog-upload=false",), ()),
    "3-bundle": (NEW, "bundle", OFFLINE, ()),
    "3-tag": (NEW, "tag", (*OFFLINE, "--new-bundle-format=false"), ("--new-bundle-format=false",)),
}


@pytest.fixture(scope="module")
def site(tmp_path_factory, eventually):
    """One manager, with Debian's registry on its loopback, and a key pair from each program."""
    needs.root()
    folder = tmp_path_factory.mktemp("cosign")
    with registry_site("cs", 1, 0) as found, pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("COSIGN_PASSWORD", "pässword")
        patch.setenv("DOCKER_CONFIG", str(folder))
        login = {"auth": base64.b64encode(f"alice:{PASSWORD}".encode()).decode()}
        (folder / "config.json").write_text(json.dumps({"auths": {found.host(): login}}))
        found.folder = folder
        found.swarm("repo", "create", "ops/shop", "--collection", SHOP)
        found.swarm("trust", "generate-key", "--output-key-prefix", "ours")
        cosign(found, NEW, "generate-key-pair", "--output-key-prefix", "theirs")
        command = [*network(found), *serving(folder / "registry", OUTSIDE, is_locked=False)]
        with subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        ) as server:
            try:
                ping = [*network(found), "curl", "-sf", "--noproxy", "*", f"http://{OUTSIDE}/v2/"]
                eventually(lambda: subprocess.run(ping, check=False).returncode == 0)
                yield found
            finally:
                server.terminate()


def network(site):
    """Return the beginning of a command that runs in the manager's network."""
    return "nsenter", "-t", str(site.cluster.host("m1").init_pid), "--net"


def cosign(site, version, *arguments, succeeds=True):
    """Run cosign, and check its exit code."""
    environment = dict.fromkeys(("HOME", "DOCKER_CONFIG"), str(site.folder))
    environment |= {"COSIGN_PASSWORD": "pässword", "SSL_CERT_FILE": str(site.ca)}
    environment |= {"HTTPS_PROXY": "http://127.0.0.1:9", "NO_PROXY": site.host()}
    done = subprocess.run(
        [*network(site), conda_program("cosign", version), *arguments],
        env=environment | {"PATH": "/usr/bin:/bin"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert (done.returncode == 0) == succeeds, done.stderr


def cosign_verifies(site, signer, key, name, *, succeeds=True):
    """Have cosign verify an image."""
    version, _, _, flags = SIGNERS[signer]
    arguments = ("verify", "--key", key, "--insecure-ignore-tlog", *flags, name)
    cosign(site, version, *arguments, succeeds=succeeds)


def cosign_signs(site, signer, key, name):
    """Have cosign sign an image."""
    version, _, flags, _ = SIGNERS[signer]
    cosign(site, version, "sign", "--yes", "--key", key, *flags, name)


@pytest.fixture(params=["ours", "outside"])
def image(request, site, tmp_path):
    """The name of a new image without signatures; in our registry it is an index."""
    tag = tmp_path.name
    if request.param == "ours":
        child = site.alice.push("ops/shop", small_image(tag))
        entry = child.entry(platform={"os": "linux", "architecture": "amd64"})
        site.alice.push("ops/shop", index_of([entry]), tag)
        return f"{site.host()}/ops/shop:{tag}"
    (tmp_path / "files.tar").write_bytes(tar_of({"name": tag.encode()}))
    name = f"{OUTSIDE}/team/app:{tag}"
    site.cluster.docker("m1", "import", str(tmp_path / "files.tar"), name)
    site.cluster.docker("m1", "push", name)
    return name


@pytest.mark.parametrize("signer", SIGNERS)
def test_each_accepts_the_others_signature(site, image, signer):
    """Each signs with the key that the other has generated, and keeps the earlier signature."""
    form = SIGNERS[signer][1]
    site.swarm("image", "sign", "--key", "theirs.key", "--signature-format", form, image)
    cosign_verifies(site, signer, "theirs.pub", image)
    cosign_verifies(site, signer, "ours.pub", image, succeeds=False)
    assert site.swarm("image", "verify", "--key", "ours.pub", image, check=False).returncode == 1

    site.swarm("trust", "require", "--key", "ours.pub")
    create = ("service", "create", "-d", "--replicas", "0", "--no-resolve-image", image)
    assert "is refused" in site.cluster.docker("m1", *create, check=False).stderr
    cosign_signs(site, signer, "ours.key", image)
    for key in ("ours.pub", "theirs.pub"):
        assert f"({form})" in site.swarm("image", "verify", "--key", key, image).stdout
    site.cluster.docker("m1", *create)


@pytest.mark.parametrize(
    "algorithm",
    [
        ("rsa", "-pkeyopt", "rsa_keygen_bits:3072"),
        ("ec", "-pkeyopt", "ec_paramgen_curve:P-384"),
        ("ed25519",),
    ],
    ids=lambda algorithm: algorithm[0],
)
def test_keys_of_openssl(site, tmp_path, algorithm):
    """Ours are added to cosign's signatures, in both formats at once."""
    name, plain = f"{site.host()}/ops/shop:{tmp_path.name}", str(tmp_path / "plain.pem")
    site.alice.push("ops/shop", small_image(tmp_path.name), tmp_path.name)
    subprocess.run(
        ["openssl", "genpkey", "-quiet", "-algorithm", *algorithm, "-out", plain], check=True
    )
    cosign(site, NEW, "import-key-pair", "--key", plain, "--output-key-prefix", tmp_path / "k")
    public = str(tmp_path / "k.pub")
    cosign_signs(site, "2-tag", "theirs.key", name)
    site.swarm("image", "sign", "--key", plain, name)
    for signer in SIGNERS:
        cosign_verifies(site, signer, public, name)
    cosign_verifies(site, "2-tag", "theirs.pub", name)

    other = f"{name}-other"
    site.alice.push("ops/shop", small_image(other), f"{tmp_path.name}-other")
    cosign_signs(site, "2-tag", tmp_path / "k.key", other)
    cosign_signs(site, "3-bundle", tmp_path / "k.key", other)
    # cosign 3 prehashes for Ed25519, and then rejects that bundle itself.
    formats = "(tag)" if algorithm[0] == "ed25519" else "(bundle, tag)"
    assert formats in site.swarm("image", "verify", "--key", public, other).stdout
