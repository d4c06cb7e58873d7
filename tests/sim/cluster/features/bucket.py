"""The image store moves to an S3 bucket and back. The feature `image` checks its content."""

import json
from typing import ClassVar

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.imagestore import list_images
from tests.sim.cluster.models.s3 import ENDPOINT, get_s3
from tests.sim.cluster.models.user import User, update_possible
from tests.sim.cluster.outside import Outage
from tests.support.buckets import ACCESS_KEY, BUCKET, SECRET_KEY

_SETTINGS = f"--endpoint {ENDPOINT} --bucket {BUCKET} --access-key {ACCESS_KEY} --secret-key-stdin"
_WRONG = ("--bucket missing", "--access-key wrong", "--endpoint ftp://s3.example.com")
_FOREIGN = {"foreign/object": b"data"}


class Bucket(Feature):
    """The word after `bucket` names one of the methods `_do_…`, which gets the others."""

    needs = ("image",)
    rare_states = ("bucket: an object is lost", "bucket: the images are back on the disks")
    procedures: ClassVar = {
        "bucket-enter": ["cluster 1 0 image bucket", "bucket local n1", "wait 5", "bucket s3 n1 0"],
        "bucket-leave": ["cluster 1 0 image bucket", "bucket s3 n1 0", "bucket local n1"],
    }

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            host = rng.choice(managers)
            moves = (f"s3 {host} 0", f"s3 {host} 1g", f"local {host}")
            faults = (f"wrong {host} {rng.choice(_WRONG)}", f"server {Outage.draw_words(rng)}")
            yield f"bucket {rng.choice((*moves, *moves, *faults, f'lose {host}'))}"

    def list_programs(self, _host):
        return get_s3(self.cluster).programs

    def set_up(self):
        self._s3, self._types = get_s3(self.cluster), set()
        self._user, self._has_evicted = User(self.cluster, self._s3.outage), False
        self._objects = self._s3.buckets[BUCKET] = dict(_FOREIGN)
        self._has_lost = False
        self._do_s3("n1", "1g")

    def perform(self, words):
        getattr(self, f"_do_{words[0]}")(*words[1:])

    def _do_s3(self, host, cache_size):
        cache_size = "1g" if self._has_lost else cache_size
        self._has_evicted |= cache_size == "0"
        line = f"registry storage set s3 -d {_SETTINGS} --cache-size {cache_size}"
        update_possible(self._types, "s3", has_failed=self._user.run(host, line, SECRET_KEY).code)

    def _do_local(self, host):
        outcome = self._user.run(host, "registry storage set local -d")
        update_possible(self._types, "local", has_failed=outcome.code)

    def _do_wrong(self, host, *options):
        line = f"registry storage set s3 -d {_SETTINGS} {' '.join(options)}"
        self._user.run(host, line, SECRET_KEY, is_valid=False)

    def _do_server(self, *words):
        self._s3.outage.begin(*words)

    def _do_lose(self, host):
        """Delete an object that a manager has too, and have the bucket listed."""
        cached = {path.name for path in self.cluster.hosts[host].config.blobs_dir.rglob("*")}
        keys = [key for key in self._objects if key.rpartition("/")[2][:64] in cached]
        is_safe = self._user.is_calm(self.cluster.loop.time()) and not self._has_evicted
        if keys and is_safe and self.cluster.hosts[host].store:
            self.cluster.reach("bucket: an object is lost")
            del self._objects[keys[-1]]
            self._has_lost = True
            self._do_s3(host, "1g")
            self.cluster.wait(3)

    def summarize(self, manager):
        line = "registry storage inspect -f '{{json .}}'"
        found = json.loads(self.cluster.require(manager, line))
        return found["Type"], found["State"], found["Problems"]

    def check(self, manager):
        kind, state, problems = self.summarize(manager)
        if kind not in self._types or state != "ready" or problems:
            yield f"the store does not move: {kind}, {state}, {problems}, not {sorted(self._types)}"
        if not _FOREIGN.items() <= self._objects.items():
            yield "a foreign object of the bucket was changed"
        copies = {row["Copies"] for row in list_images(self.cluster, manager)}
        if {text == "bucket" for text in copies} != {kind == "s3"}:
            yield f"images are in the wrong place: {sorted(copies)}, for {kind}"
        if kind == "local":
            self.cluster.reach("bucket: the images are back on the disks")
            if left := [key for key in self._objects if "/sha256/" in key]:
                yield f"objects stay in a former bucket: {left}"


FEATURE = Bucket
