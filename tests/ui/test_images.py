"""The pages for repositories, builds, findings, signatures and policies."""

import json
import re
import shlex

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from playwright.sync_api import expect

from proto.images.signatures.keys import public_pem, short_fingerprint
from tests.integration.registry.site import image_of, index_of, small_image, tar_of
from tests.integration.registry.test_scanning import serving
from tests.support.registries import running_registry
from tests.support.relays import Relay
from tests.support.storagelab import release
from tests.ui.callers import signed_in, token_client
from tests.ui.images import HOSTILE, archives, shop_image
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
SHOP = "/Shared/shop"
REPOSITORIES = "/registry/v1/repositories"


@pytest.fixture(scope="module")
def registry(site):
    """A client that may push to `SHOP`, where alice has Restricted Control and vera View Only."""
    site.post("/access/v1/collections", {"Path": SHOP})
    site.post("/access/v1/service-accounts", {"Name": "ci"})
    for name in ("alice", "vera"):
        site.add_user(name)
    site.post("/access/v1/orgs", {"Name": "acme", "AddMembers": ["alice", "ci"]})
    for subject, role in (("acme", "restricted-control"), ("vera", "view-only")):
        site.post("/access/v1/grants", {"Subject": subject, "Role": role, "Collection": SHOP})
    token = site.post("/tokens/v1", {"Name": "push", "Account": "ci"})["Token"]
    return token_client(site, token)


@pytest.fixture(scope="module")
def shop(site, registry, tmp_path_factory):
    """Advisories, and the scanned images acme/shop:1 and acme/shop:2."""
    folder, flags = tmp_path_factory.mktemp("osv"), []
    for name, data in archives().items():
        (folder / name).write_bytes(data)
        flags += ["--file", str(folder / name)]
    site.swarm("vulndb", "update", *flags)
    site.post(REPOSITORIES, {"Name": "acme/shop", "Collection": SHOP, "Description": HOSTILE})
    for tag, flask in (("1", "2.0"), ("2", "3.0")):
        registry.push("acme/shop", shop_image(flask), tag)
        site.post(f"/scans/v1/scan?name=acme/shop:{tag}")


def sign(site, folder, key, name, *flags):
    """Sign an image with the CLI, and return the public key."""
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    (folder / "key.pem").write_bytes(key.private_bytes(*form, serialization.NoEncryption()))
    site.swarm("image", "sign", "--key", str(folder / "key.pem"), *flags, name)
    return public_pem(key.public_key())


def confirm(tab):
    """Confirm a dialog that stays open."""
    tab.dialog.locator("button[type=submit]").click()


def test_advisories_are_uploaded_scheduled_and_downloaded(site, admin):
    """A damaged archive is named, and the form stays open."""
    files = archives()
    admin.open("/vulnerabilities/-/advisories")
    admin.button("Upload").click()
    chooser = admin.dialog.get_by_label("Files")
    chooser.set_input_files({"name": "bad.zip", "mimeType": "application/zip", "buffer": b"PK"})
    confirm(admin)
    expect(admin.dialog.get_by_role("alert")).to_contain_text("bad.zip")
    chooser.set_input_files(
        [{"name": name, "mimeType": "application/zip", "buffer": files[name]} for name in files]
    )
    assert admin.submit() == "swarm vulndb update --file debian.zip --file pypi.zip"
    expect(admin.row("PyPI")).to_contain_text("2")

    with serving(site, {f"/{name}": data for name, data in files.items()}) as port:
        urls = [f"http://127.0.0.1:{port}/{name}" for name in files]
        admin.act("Schedule", {"Download every": "7d", "Archives": "\n".join(urls)})
        expect(admin.main).to_contain_text("Every 7d")
        admin.act("Download now")
    database = site.get("/scans/v1/database")
    assert (database["URLs"], database["Advisories"], database["Error"]) == (urls, 6, "")


def test_a_user_manages_a_repository(site, registry, new_tab):
    """The command that the form shows has the same effect as the form."""
    alice = signed_in(new_tab, "alice")
    alice.go("Repositories")
    alice.act("Create repository", {"Name": "acme/site", "Scan on push": True})
    alice.wait_for("acme/site")
    with alice.page.expect_download() as download:
        alice.button("Download CA").click()
    assert download.value.path().read_text() == site.get("/swarm")["TLSInfo"]["TrustRoot"]
    for tag in ("v1", "nightly"):
        registry.push("acme/site", small_image(tag), tag)
    expect(alice.row("nightly")).to_be_visible()

    rule = "tags=pr-*,last=10,age=30d"
    values = {"Immutable tags": "v*", "Retention rules": rule, "Quota": "10G", "Public": True}
    command = alice.act("Settings", values | {"Keep images without a tag for": "36h"})
    saved = site.get(f"{REPOSITORIES}/acme%2Fsite")
    assert saved["Retention"] == [{"Pattern": "pr-*", "KeepLast": 10, "KeepSeconds": 30 * 86_400}]
    expect(alice.button("Remove v1")).to_have_attribute("title", "This tag is immutable.")
    alice.act("Settings", dict.fromkeys(values, "") | {"Public": False})
    assert site.get(f"{REPOSITORIES}/acme%2Fsite")["QuotaBytes"] == 0
    site.swarm(*shlex.split(command)[1:])
    assert site.get(f"{REPOSITORIES}/acme%2Fsite") == saved

    site.add_user("stranger")
    stranger = signed_in(new_tab, "stranger")
    stranger.open("/repositories/acme%2Fsite")
    expect(stranger.row("nightly")).to_be_visible()
    expect(stranger.button("Settings")).to_be_disabled()

    assert alice.act("Remove nightly") == "swarm repo rmi acme/site:nightly"
    assert registry.tags("acme/site") == ["v1"]
    site.swarm("repo", "update", "--immutable-tags", "none", "acme/site")
    alice.button("Remove").click()
    expect(alice.dialog).to_contain_text("acme/site:v1")
    assert alice.submit() == "swarm repo rm acme/site --force"
    alice.wait_for("Repositories")
    expect(stranger.main.get_by_role("alert")).to_be_visible()


def test_webhooks_are_allowed_added_and_removed(site, registry, admin):
    """A failing call is listed, and the secret is not in the command."""
    with serving(site, {}) as port:  # It hangs up on a POST.
        url = f"http://127.0.0.1:{port}/hooks"
        admin.open("/repositories/-/settings")
        admin.act("Allow target", {"URL": url})
        site.post(REPOSITORIES, {"Name": "acme/hooked", "Collection": SHOP})
        admin.open("/repositories/acme%2Fhooked/webhooks")
        command = admin.act("Add webhook", {"URL": f"{url}/a", "Secret": "swordfish"})
        assert "swordfish" not in command
        registry.push("acme/hooked", small_image("hooked"), "1")
        expect(admin.row("push 1")).to_contain_text("Pending")
        assert faults_of(admin, "webhooks") == []
        admin.act(f"Remove {url}/a")
    assert site.get(f"{REPOSITORIES}/acme%2Fhooked/webhooks") == []

    admin.open("/repositories/-/settings")
    admin.act(f"Remove {url}")
    assert site.get("/registry/v1/webhook-targets")["Targets"] == []


def test_the_cache_is_configured_and_emptied(site, admin, tmp_path):
    """It lists what a manager pulls from a cached registry."""
    admin.open("/repositories/-/settings")
    values = {"Registries to add": "127.0.0.1:5000", "Keep unused images for": "2d"}
    command = admin.act("Enable cache", values)
    assert command == "swarm registry cache enable --expiry 48h 127.0.0.1:5000"
    admin.act("Configure", {"Maximum size": "1G"})
    cache = site.get("/registry/v1/cache")
    assert (cache["ExpirySeconds"], cache["MaxSize"]) == (2 * 86_400, 1 << 30)
    with running_registry(tmp_path / "registry") as upstream:
        release("outside", f"{upstream.address}/web:1")
        with Relay([site.cluster.host("m1")], 5000, int(upstream.address.partition(":")[2])):
            site.swarm("image", "pull", "127.0.0.1:5000/web:1")
    admin.act("Remove 127.0.0.1:5000/web:1")
    expect(admin.row("127.0.0.1:5000/web:1")).to_have_count(0)
    admin.act("Disable")
    assert not site.get("/registry/v1/cache")["Enabled"]


@pytest.mark.usefixtures("shop")
def test_findings_lead_from_a_layer_to_a_dismissal(site, new_tab):
    """The chosen layer survives a reload, and others see the dismissal at once."""
    alice, vera = signed_in(new_tab, "alice"), signed_in(new_tab, "vera")
    alice.open("/repositories/acme%2Fshop")
    expect(alice.main.get_by_label("1 critical, 2 high, 2 medium, 1 low")).to_be_visible()
    alice.link("1").click()
    expect(alice.row("CVE-")).to_have_count(6)
    alice.main.get_by_role("button", name="RUN pip install").click()
    expect(alice.row("CVE-")).to_have_text([re.compile("flask"), re.compile("jinja2")])
    alice.page.reload()
    alice.button("Only layer 2").click()

    vera.open("/images/acme/shop:1")
    vera.button("CVE-2024-1000").click()
    expect(vera.dialog).to_contain_text(HOSTILE)
    expect(vera.dialog.get_by_role("button", name="Dismiss")).to_be_disabled()
    alice.button("CVE-2024-1000").click()
    alice.dialog.get_by_role("button", name="Dismiss").click()
    alice.fill({"Reason": HOSTILE})
    alice.submit()
    for tab in (alice, vera):
        expect(tab.row("CVE-")).to_have_count(5)
    (dismissal,) = site.get("/scans/v1/dismissals")
    assert (dismissal["Repository"], dismissal["Package"]) == ("acme/shop", "libcurl4")

    alice.button("SBOM").click()
    with alice.page.expect_download() as download:
        alice.submit()
    assert json.loads(download.value.path().read_text())["bomFormat"] == "CycloneDX"
    alice.open("/vulnerabilities/-/dismissals")
    alice.link("CVE-2024-1000").click()
    alice.wait_for("CVE-2024-1000")
    alice.act("Remove the dismissal of CVE-2024-1000")
    expect(alice.row("libcurl4")).to_contain_text("acme/shop:2")


@pytest.mark.usefixtures("shop")
def test_each_platform_has_its_findings(site, registry, admin):
    """The SBOM is that of the chosen platform."""
    site.post(REPOSITORIES, {"Name": "acme/multi", "Collection": SHOP})
    entries = []
    for name in ("amd64", "arm64"):
        image = registry.push("acme/multi", image_of(tar_of({name: b""}), architecture=name))
        entries.append(image.entry(platform={"os": "linux", "architecture": name}))
    registry.push("acme/multi", index_of(entries), "1")
    admin.go("Builds")
    expect(admin.row("acme/multi:1")).to_contain_text("Not scanned")
    admin.go("Vulnerabilities")
    admin.act("Scan image", {"Image": "acme/multi:1"})
    admin.main.get_by_label("Platform").select_option("linux/arm64")
    admin.button("SBOM").click()
    assert admin.submit() == "swarm image sbom --platform linux/arm64 acme/multi:1"


def test_a_link_does_not_make_the_manager_contact_a_registry(admin):
    """The user has to ask for the scan."""
    posts = []
    admin.page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    admin.open("/images/127.0.0.1:1/app:1")
    expect(admin.button("Scan")).to_be_visible()
    assert posts == []
    admin.button("Scan").click()
    expect(admin.main.get_by_role("alert")).to_contain_text("Cannot scan 127.0.0.1:1/app:1")


@pytest.mark.usefixtures("shop")
def test_signatures_are_verified_against_keys_and_policies(site, admin, new_tab, tmp_path):
    """The browser accepts each type of key with which the CLI signs."""
    keys = [
        ec.generate_private_key(curve()) for curve in (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
    ]
    keys += [rsa.generate_private_key(65537, 2048), ed25519.Ed25519PrivateKey.generate()]
    pems = [sign(site, tmp_path, key, "acme/shop:2") for key in keys]
    admin.open("/images/acme%2Fshop%3A2/-/signatures")
    for pem in pems:
        admin.button("Verify with a key").click()
        admin.fill({"Public key": pem})
        confirm(admin)
        expect(admin.dialog).to_contain_text("Signed by this key (bundle, tag)")
        admin.dialog.get_by_role("button", name="Done").click()
    admin.button("Verify with a key").click()
    admin.fill({"Public key": public_pem(ec.generate_private_key(ec.SECP256R1()).public_key())})
    confirm(admin)
    expect(admin.dialog.get_by_role("alert")).to_contain_text("is not signed by this key")

    admin.open("/policies")
    admin.button("Require signature").click()
    admin.fill({"Collection": SHOP, "Public keys": (tmp_path / "key.pem").read_text()})
    confirm(admin)
    expect(admin.dialog.get_by_role("alert")).to_contain_text("Enter only public keys")
    admin.fill({"Public keys": pems[0]})
    admin.submit()
    admin.act("Limit severity", {"Collection": SHOP, "Only warn": True})
    admin.act(f"Edit the severity policy of {SHOP}", {"Worst allowed finding": "low"})
    expect(admin.row("No finding above low")).to_contain_text("Only warns")
    assert faults_of(admin, "policies") == []

    alice = signed_in(new_tab, "alice")
    alice.open("/images/acme/shop:2")
    alice.section("Signatures")
    expect(alice.main).to_contain_text(f"Signed by {short_fingerprint(keys[0].public_key())}")
    assert faults_of(alice, "image-signed") == []
    alice.go("Policies")
    expect(alice.button(f"Remove the signature policy of {SHOP}")).to_be_disabled()
    for kind in ("signature", "severity"):
        admin.act(f"Remove the {kind} policy of {SHOP}")
    assert site.get("/trust/v1/policies") == []


def test_a_copied_signature_does_not_count(site, registry, admin, tmp_path):
    """It is by the right key, but for another digest."""
    site.post(REPOSITORIES, {"Name": "acme/copy", "Collection": SHOP})
    signed, other = (registry.push("acme/copy", small_image(tag), tag) for tag in ("a", "b"))
    key = ec.generate_private_key(ec.SECP256R1())
    pem = sign(site, tmp_path, key, "acme/copy:a", "--signature-format", "tag")
    source, target = (
        f"/v2/acme/copy/manifests/{image.digest.replace(':', '-')}.sig" for image in (signed, other)
    )
    found = registry("GET", source)
    headers = {"Content-Type": found.headers["Content-Type"]}
    assert registry("PUT", target, found.body, headers).status == 201
    admin.open("/images/acme/copy:b")
    admin.section("Signatures")
    admin.button("Verify with a key").click()
    admin.fill({"Public key": pem})
    confirm(admin)
    expect(admin.dialog.get_by_role("alert")).to_contain_text("is not signed by this key")


@pytest.mark.usefixtures("registry")
def test_images_are_published_built_and_removed(site, admin, new_tab):
    """A failed build keeps its form, and the output stays text."""
    admin.go("Builds")
    admin.act("Publish", {"Name": "web:1", "Collection": SHOP})
    alice = signed_in(new_tab, "alice")
    alice.go("Builds")
    alice.button("Build image").click()
    dockerfile = "FROM web:1\nRUN echo '<b>größer</b>' | tee /note"
    values = {"Name": "note:1", "Collection": SHOP, "Or a Dockerfile": f"{dockerfile}; exit 3"}
    alice.fill(values)
    confirm(alice)
    expect(alice.dialog.get_by_role("alert")).to_contain_text("3")
    assert faults_of(alice, "dialog-build") == []
    alice.fill({"Or a Dockerfile": dockerfile})
    confirm(alice)
    expect(alice.dialog).to_contain_text("Built note:1.")
    expect(alice.dialog.get_by_role("log")).to_contain_text("<b>größer</b>")
    alice.dialog.get_by_role("button", name="Done").click()
    expect(admin.row("note:1")).to_contain_text(SHOP)
    with serving(site, {"/Dockerfile": b"FROM web:1\nLABEL from=url\n"}) as port:
        admin.button("Build image").click()
        url = f"http://127.0.0.1:{port}/Dockerfile"
        admin.fill({"Name": "remote:1", "Git repository or archive": url})
        confirm(admin)
        expect(admin.dialog).to_contain_text("Built remote:1.")

    assert alice.act("Remove note:1") == "swarm image rm --cluster note:1"
    expect(admin.row("note:1")).to_have_count(0)
    alice.section("Build cache")
    expect(alice.row("tee /note")).to_be_visible()
    assert faults_of(alice, "build-cache") == []
    alice.act("Prune", {"Also what images use": True})
    expect(alice.main).to_contain_text("The build cache is empty")


@pytest.mark.usefixtures("shop")
def test_pages_are_accessible_and_fit_the_screen(admin):
    """In both themes and at both widths."""
    faults = []
    for name, path, content in (
        ("repositories", "/repositories", "td"),
        ("repository", "/repositories/acme%2Fshop", ".severity-critical"),
        ("registry-settings", "/repositories/-/settings", "dd"),
        ("builds", "/builds", ".severity-critical"),
        ("vulnerabilities", "/vulnerabilities", "td"),
        ("vulnerability", "/vulnerabilities/CVE-2024-1000", "td"),
        ("advisories", "/vulnerabilities/-/advisories", "td"),
        ("image", "/images/acme/shop:1", "td"),
    ):
        admin.open(path)
        expect(admin.main.locator(content).first).to_be_attached()
        faults += faults_of(admin, name)
    admin.button("CVE-2024-1000").click()
    expect(admin.dialog).to_contain_text(HOSTILE)
    assert faults + faults_of(admin, "dialog-finding") == []
