"""The readers and writers of manifests share a model, and keep their own validation and bytes."""

import json

import pytest

from engine.imagestore.registry import manifests as registry
from proto.errors import InvalidError
from proto.images import oci
from proto.images.signatures import layout
from worker.images.formats import manifests

DIGEST = "sha256:" + "a" * 64
ENTRY = oci.Descriptor("type", DIGEST, 1)


def make_index(**members):
    """Return an index of `ENTRY` with changed members; None removes one."""
    entry = {"mediaType": "type", "digest": DIGEST, "size": 1} | members
    entry = {name: value for name, value in entry.items() if value is not None}
    return json.dumps({"schemaVersion": 2, "manifests": [entry]}).encode()


def test_all_readers_return_the_model():
    """Their results can be compared."""
    data, expected = make_index(), oci.Manifest(2, manifests=[ENTRY])
    assert manifests.parse_manifest(data, "x") == registry.parse(data) == expected
    assert layout.entries_of(data) == [ENTRY]


def test_readers_ignore_malformed_members_that_they_do_not_use():
    """These neither fail a pull nor hide a signature."""
    assert manifests.parse_manifest(make_index(artifactType=1), "x").manifests == [ENTRY]
    assert layout.entries_of(make_index(platform=1, urls=1)) == [ENTRY]


def test_only_the_registry_requires_a_size():
    """A pull reads a missing one as 0, as Docker does."""
    assert manifests.parse_manifest(make_index(size=None), "x").manifests[0].size == 0
    with pytest.raises(InvalidError, match="missing required field `size`"):
        registry.parse(make_index(size=None))


def test_writers_keep_the_order_of_members():
    """Digests depend on it."""
    entry = oci.Descriptor("t", "d", 1)
    assert manifests.oci_manifest(entry, []).decode() == (
        f'{{"schemaVersion":2,"mediaType":"{oci.OCI_MANIFEST}",'
        '"config":{"mediaType":"t","digest":"d","size":1},"layers":[]}'
    )
    assert layout.index_of([entry]).endswith(b'[{"mediaType":"t","size":1,"digest":"d"}]}')
