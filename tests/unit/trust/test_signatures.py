"""Which signatures count, and how they are found in a registry."""

import json
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from engine.images.trust.inspector import Inspector
from manager.scanning.sources import RemoteImage
from manager.trust.queries import DigestQuery, SignatureQuery
from proto.errors import DeniedError, InvalidError
from proto.images.oci import OCI_INDEX, OCI_MANIFEST, Descriptor
from proto.images.signatures import keys, layout
from proto.images.signatures.payloads import IN_TOTO, new_signature, signed_formats
from proto.images.trust import Format, Signature
from proto.objects import RegistryAuth
from tests.support.mockregistry import MockRegistry, Reply, error

SAMPLES = Path(__file__).with_name("cosign")
DIGEST = "sha256:09ade42fe3e69018a3360bb092265af902f9e7d6013146cf152c82ac3a944707"
OTHER_DIGEST = "sha256:" + "1" * 64
KEY, OTHER_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
PEM = keys.public_pem(KEY.public_key())
EACH_FORMAT = pytest.mark.parametrize("form", list(Format))


@pytest.fixture
def registry():
    """Serve an empty registry without the referrers API."""
    mock = MockRegistry()
    with mock.serving() as mock.address:
        yield mock


def store(registry, reference, manifest, blobs=(), media_type=OCI_MANIFEST):
    """Put a manifest and its blobs into the registry."""
    registry.manifests[reference] = (media_type, manifest)
    registry.blobs |= {layout.digest_of(blob): blob for blob in blobs}


def attach(registry, signature, *, is_listed=True):
    """Store a signature for `DIGEST`, whatever it says; return its entry as a referrer."""
    tag, fallback = layout.signature_tag(DIGEST), layout.referrers_tag(DIGEST)
    if signature.format is Format.TAG:
        upload = layout.tag_upload(signature, DIGEST, registry.manifests.get(tag, (0, None))[1])
    else:
        subject = Descriptor(OCI_MANIFEST, DIGEST, 1)
        upload = layout.bundle_upload(signature, subject, KEY.public_key(), 0)
    store(registry, upload.reference, upload.manifest, upload.blobs)
    if upload.entry is not None and is_listed:
        present = registry.manifests.get(fallback, (0, None))[1]
        store(registry, fallback, layout.index_with(present, upload.entry, DIGEST), (), OCI_INDEX)
    return upload.entry


async def signers(registry, pem=PEM, *, auth=None, has_host_access=True):
    """Ask whether a key has signed `DIGEST`."""
    name = f"{registry.address}/ops/shop@{DIGEST}"
    inspector = Inspector(None, None, None, has_host_access=has_host_access)
    source = RemoteImage(name, auth, has_host_access=True)
    return await inspector.answer(SignatureQuery(source, name, (pem,)))


@EACH_FORMAT
async def test_what_cosign_wrote_is_found_and_verified(registry, form):
    """It counts for the key of cosign, and for no other."""
    sample = {path.name: path.read_bytes() for path in SAMPLES.iterdir()}
    if form is Format.TAG:
        tag = layout.signature_tag(DIGEST)
        store(registry, tag, sample["tag-manifest.json"], [sample["payload.json"]])
    else:
        manifest = sample["bundle-manifest.json"]
        store(registry, layout.digest_of(manifest), manifest, [sample["bundle.json"]])
        store(registry, layout.referrers_tag(DIGEST), sample["referrers-index.json"])
    pem = sample["cosign.pub"].decode()
    assert (await signers(registry, pem)).keys == {pem}
    other = await signers(registry)
    assert (other.keys, other.count, other.error) == (set(), 1, "")


@EACH_FORMAT
async def test_only_the_keys_signature_for_this_digest_counts(registry, form):
    """The name in the payload does not matter, and invalid signatures hide no valid one."""
    elsewhere = new_signature(KEY, form, "ops/shop", OTHER_DIGEST)
    forged = elsewhere.payload.replace(OTHER_DIGEST[7:].encode(), DIGEST[7:].encode())
    attach(registry, elsewhere)
    attach(registry, msgspec.structs.replace(elsewhere, payload=forged))
    attach(registry, new_signature(OTHER_KEY, form, "ops/shop", DIGEST))
    attach(registry, Signature(form, b"\xff not JSON", b"x"))
    found = await signers(registry)
    assert (found.keys, found.count) == (set(), 4)
    attach(registry, new_signature(KEY, form, "another/name", DIGEST))
    assert (await signers(registry)).keys == {PEM}


def test_an_attestation_is_not_a_signature():
    """The same key may attest that an image is vulnerable."""
    statement = json.loads(new_signature(KEY, Format.BUNDLE, "shop", DIGEST).payload)
    for predicate, formats in (
        (statement["predicateType"], [Format.BUNDLE]),
        ("https://cosign.sigstore.dev/attestation/vuln/v1", []),
    ):
        payload = json.dumps(statement | {"predicateType": predicate}).encode()
        message = f"DSSEv1 {len(IN_TOTO)} {IN_TOTO} {len(payload)} ".encode() + payload
        signature = Signature(Format.BUNDLE, payload, keys.sign(KEY, message))
        assert signed_formats(KEY.public_key(), [signature], DIGEST) == formats


async def test_referrers_are_read_page_by_page_and_junk_hides_nothing(registry):
    """Referrers of other types are not fetched."""
    entry = attach(registry, new_signature(KEY, Format.BUNDLE, "shop", DIGEST), is_listed=False)
    junk = [Descriptor(digest=f"sha256:{number:064x}") for number in range(3)]
    sboms = [
        Descriptor(digest=f"sha256:{number:064x}", artifact_type="application/spdx+json")
        for number in range(10, 500)
    ]
    store(registry, junk[0].digest, b"does not match its digest")
    store(registry, layout.signature_tag(DIGEST), b'{"layers": 5}')

    def referrers(request):
        if "/referrers/" not in request.path:
            return None
        if request.path.endswith("?page=2"):
            return Reply(200, layout.index_of([entry, *sboms]))
        return Reply(200, layout.index_of(junk), {"Link": f'<{request.path}?page=2>; rel="next"'})

    registry.intercept = referrers
    assert (await signers(registry)).keys == {PEM}
    assert len(registry.requests) < 12


async def test_too_many_referrers_are_reported(registry):
    """The user is not told that the image has no signature."""
    entries = [Descriptor(digest=f"sha256:{n:064x}") for n in range(layout.SIGNATURES_MAX + 1)]
    store(registry, layout.referrers_tag(DIGEST), layout.index_of(entries))
    assert "only 100 of its 101 referrers were read" in (await signers(registry)).error


async def test_the_credentials_are_sent_and_a_refusal_is_not_taken_for_no_signature(registry):
    """A private registry has signatures only for those who log in."""
    attach(registry, new_signature(KEY, Format.TAG, "shop", DIGEST))
    challenge = error(401, "UNAUTHORIZED", "log in", WWW_Authenticate='Basic realm="x"')
    registry.intercept = lambda request: (
        None if request.headers.get("Authorization") == "Basic Y2k6cHc=" else challenge
    )
    assert "could not be read: pull access denied" in (await signers(registry)).error
    assert (await signers(registry, auth=RegistryAuth(username="ci", password="pw"))).keys == {PEM}


async def test_a_caller_without_host_access_is_not_redirected_to_the_node(registry):
    """The guard of pulls also holds for digests and signatures."""
    local = MockRegistry()
    with local.serving() as address:
        redirect = Reply(307, b"", {"Location": f"http://{address}/v2/"})
        registry.intercept = lambda request: redirect if "/manifests/" in request.path else None
        found = await signers(registry, has_host_access=False)
        assert "needs the permission host.access" in found.error
        image = RemoteImage(f"{registry.address}/ops/shop:1", has_host_access=True)
        with pytest.raises(DeniedError, match=r"needs the permission host\.access"):
            await Inspector(None, None, None).answer(DigestQuery(image))
    assert local.requests == []


def test_a_new_signature_keeps_the_others_with_their_annotations():
    """A tag that holds something else is not overwritten."""
    present = (SAMPLES / "tag-manifest.json").read_bytes()
    signature = new_signature(KEY, Format.TAG, "shop", DIGEST)
    first, second = json.loads(layout.tag_upload(signature, DIGEST, present).manifest)["layers"]
    assert [first] == json.loads(present)["layers"]
    assert second["digest"] == layout.digest_of(signature.payload)
    with pytest.raises(InvalidError, match="no valid list of layers"):
        layout.tag_upload(signature, DIGEST, layout.index_of([]))
