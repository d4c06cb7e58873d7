"""Runs the jobs of the scanner's child in the test's own process."""

import itertools

import pytest

from manager.controllers.scanning import inventoryfile, jobs
from manager.controllers.scanning.importing import import_advisories
from manager.controllers.scanning.layers import take_inventory
from manager.controllers.scanning.reporting import report
from manager.scanning.inventory import ImageInventory, Layer
from manager.scanning.subjects import Subject
from proto.images.scanning import DatabaseStatus
from tests.support.scansamples import layer_of, osv_zip


class Bench:
    """Creates inventories and databases. The layers of an image are called L0, L1 and so on."""

    def __init__(self, root):
        self._root, self._numbers = root, itertools.count()

    def scratch(self):
        """Return an empty directory."""
        path = self._root / str(next(self._numbers))
        path.mkdir()
        return path

    def inventory(self, *layers):
        """Return the inventory file of an image, whose layers are archives or their files."""
        scratch, files = self.scratch(), {}
        for i, layer in enumerate(layers):
            files[f"L{i}"] = str(scratch / f"L{i}")
            (scratch / f"L{i}").write_bytes(layer if isinstance(layer, bytes) else layer_of(layer))
        image = ImageInventory("sha256:0", "linux/amd64", tuple(map(Layer, files)))
        take_inventory(jobs.TakeInventory((image,), files), scratch)
        return str(scratch / jobs.OUTPUT)

    def image(self, *layers):
        """Return the inventory of an image."""
        return inventoryfile.read_images(self.inventory(*layers))[0]

    def packages(self, *layers):
        """Return the name, the version and the layer of an image's packages."""
        found = self.image(*layers).layers
        return sorted((p.name, p.version, row.digest) for row in found for p in row.packages())

    def imported(self, *archives):
        """Return the path and the description of a database."""
        scratch = self.scratch()
        for i, data in enumerate(archives):
            (scratch / f"{i}.zip").write_bytes(data)
        files = tuple((f"{i}.zip", str(scratch / f"{i}.zip")) for i in range(len(archives)))
        described = import_advisories(jobs.ImportAdvisories(files), scratch)
        return str(scratch / jobs.OUTPUT), described

    def scan(self, advisories, *layers, dismissals=()):
        """Return the scan of an image."""
        database = self.imported(osv_zip(*advisories))[0] if advisories else ""
        subject = Subject(image="shop:1", dismissals=dismissals)
        job = jobs.ReportImage(database, DatabaseStatus(), subject, self.inventory(*layers))
        return report(job).platforms[0]


@pytest.fixture
def bench(tmp_path):
    """See `Bench`."""
    return Bench(tmp_path)
