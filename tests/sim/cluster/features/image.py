"""Images are published as `image:TAG`, and pushed to the repository `image-repo`."""

import hmac
import itertools
import json
from collections import defaultdict
from typing import ClassVar

from aiohttp import web

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.imagestore import RegistryError, StoreUser, install_store, list_images
from tests.sim.cluster.models.s3 import get_s3
from tests.sim.cluster.models.user import agree, check_commands, has_clock_jumped, update_possible
from tests.sim.cluster.models.web import serve_http
from tests.sim.cluster.outside import Outage
from tests.support.mockregistry import digest, layer

_RECEIVER, _SECRET = "192.0.2.72", "secret-of-the-webhook"
_ABSENT, _LIVE, _IMMUTABLE = "", "image-repo:live", "image-repo:v1"
_MARK = b"/image "
_LARGE_BYTES = 4 << 20
_WRONG = (
    *("image publish image:missing", "image rm --cluster image:missing", "repo create image-repo"),
    *("repo rmi image-repo:missing", "repo rm image-repo", "repo update missing --public"),
    *("image retention set --keep names=image,last=1", "image retention set --keep names=image:*"),
    *("repo webhook add image-repo http://192.0.2.73/", "repo webhook rm image-repo missing"),
    *("repo update image-repo --keep tags=a/b,last=1", "repo create nobody/image"),
    *(f"image move --collection /Shared {_LIVE}", "repo webhook allow ftp://192.0.2.73"),
)
_HARMLESS = (
    *("repo ls", "repo inspect image-repo", "repo tags image-repo", "image prune --cluster -f"),
    *("repo update image-repo --public --quota 1g", "repo update image-repo --collection /Shared"),
    *("repo webhook ls image-repo", f"image tag {_LIVE} image-copy:1", "image retention ls"),
)


class Image(Feature):
    """The word after `image` names one of the methods `_do_…`, which gets the others.

    Each image has a command of its own. Retention keeps the last tag `pr-…` of each name.
    """

    likes = ("bucket",)
    rare_states = (
        *("image: a blob is damaged", "image: a service outlives its tag"),
        *("image: retention has removed a tag", "image: an upload has failed"),
    )
    procedures: ClassVar = {
        "image-push": ["cluster 1 1 image", "image insist n1 live"],
        "image-expire": ["cluster 1 0 image", "image push n1 pr-1", "image insist n1 pr-2"],
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        for number in itertools.count(1, 2):
            host, tag = rng.choice(managers), rng.choice("ab")
            name, add = rng.choice(
                (
                    (f"image:{tag}", f"publish {host} {rng.choice(hosts)}"),
                    (f"image-repo:{tag}", f"push {host}"),
                )
            )
            use = [f"{add} {tag}", f"deploy {rng.choice(managers)} {name}"]
            lines = rng.choice(
                (
                    *([*use, f"rm {host} {name}"], [*use, f"prune {host}"]),
                    *([*use, f"rollback {host}"], [*use, f"{add} {tag}"]),
                    [use[0], f"rm {host} {name}", f"idle {rng.randint(0, 30)}", f"{use[0]} again"],
                    [f"publish {host} {host} {tag} {rng.choice(('index', 'repo'))}", use[1]],
                    [f"retract {host}", f"exceed {host}"],
                    [f"{add} {tag} large", f"damage {host}", use[1]],
                    [f"{add} pr-{number}", f"{add} pr-{number + 1}"],
                    [f"push {host} live", f"damage {host}"],
                    [f"push {host} v1", rng.choice((f"push {host} v1", f"rm {host} {_IMMUTABLE}"))],
                    [f"receiver {Outage.draw_words(rng)}", f"push {host} live"],
                    [f"wrong {host} {rng.choice(_WRONG)}", f"run {host} {rng.choice(_HARMLESS)}"],
                    [f"{add} {tag}", f"move {host} {tag}", f"save {host}"],
                )
            )
            yield "\n".join(f"image {line}" for line in lines)

    def install(self):
        return install_store(self.cluster)

    def set_up(self):
        cluster, self._user = self.cluster, StoreUser(self.cluster)
        self._names, self._count = defaultdict(lambda: {_ABSENT}), 0
        self._named, self._current = set(), ""
        self._events, self._acknowledged = {}, []
        self._receiver = serve_http(cluster, _RECEIVER, self._receive)
        rules = "--immutable-tags v* --keep tags=pr-*,last=1 --keep-untagged 20s"
        cluster.require("n1", f"repo create image-repo {rules}")
        cluster.require("n1", "repo create image-small --quota 15k")
        cluster.require("n1", "image retention set --keep names=image:pr-*,last=1")
        cluster.require("n1", f"repo webhook allow http://{_RECEIVER}")
        line = f"repo webhook add --secret-stdin image-repo http://{_RECEIVER}/hook"
        cluster.require("n1", line, _SECRET)
        self._do_push("n1", "live")
        cluster.require("n1", f"service create -d --name image --replicas 2 {_LIVE}")
        cluster.require("n1", f"service create -d --name image-live --update-on-push {_LIVE}")
        self._running, self._deployed = {*self._names[_LIVE]}, {*self._names[_LIVE]}

    def _receive(self, request, body):
        signature = hmac.digest(_SECRET.encode(), body, "sha256").hex()
        if request.headers["X-Swarm-Signature"] != f"sha256={signature}":
            self.cluster.violate("a webhook has the wrong signature")
        event = json.loads(body)
        self._events.setdefault(event["id"], (event["action"], event["tag"]))
        return web.Response()

    def perform(self, words):
        getattr(self, f"_do_{words[0]}")(*words[1:])

    def _choose_command(self, variant):
        self._count += variant != "again"
        return f"{_MARK.decode()}{self._count}"

    def _record(self, name, command, has_failed):
        repository, _, tag = name.partition(":")
        for other, possible in self._names.items():
            if tag.startswith("pr-") and other.startswith(f"{repository}:pr-"):
                possible.add(_ABSENT)
        update_possible(self._names[name], command, has_failed=has_failed)
        if repository == "image-repo" and not has_failed:
            self._acknowledged.append(("push" if command else "delete", tag))
        if command and has_failed and name != _IMMUTABLE:
            self.cluster.reach("image: an upload has failed")

    def _do_push(self, host, tag, variant=""):
        name, registry = f"image-repo:{tag}", self._user.registry
        image = registry.add_image("image", command := self._choose_command(variant))
        if self._count % 3 == 0:
            image = registry.index("image", {"linux/amd64": image})
        is_valid = name != _IMMUTABLE or agree(old == _ABSENT for old in self._names[name])
        is_repeated = command in self._names[name]
        error = self._user.push(host, name, image, is_valid=is_valid)
        if is_valid is not False:
            self._record(name, command, error)
        if is_repeated and not error:
            self._acknowledged.pop()
        return error

    def _do_insist(self, host, tag):
        if self._do_push(host, tag):
            self.cluster.wait(5)
            self._do_push(host, tag, "again")

    def _do_publish(self, host, node, tag, variant=""):
        name = f"image-repo:{tag}" if variant == "repo" else f"image:{tag}"
        command = self._choose_command(variant)
        files = {"command": command.encode(), "zeros": bytes(_LARGE_BYTES * (variant == "large"))}
        (archive := self.cluster.root / "image.tar").write_bytes(layer(files))
        line = f"image import -c 'CMD {json.dumps(command.split())}' {archive} {name}"
        if not self._user.run(node, line).code:
            outcome = self._user.run(host, f"image publish --node {node} {name}")
            self._record(name, command, outcome.code)
            if variant == "index" and not outcome.code:
                self._user.combine(host, name)

    def _do_idle(self, seconds):
        self.cluster.wait(float(seconds))

    def _do_retract(self, host):
        """Push an image, and delete it by its digest."""
        if not self._do_push(host, "retracted"):
            image = digest(self._user.registry.manifests["image"][1])
            outcome = self._user.run(host, f"repo rmi image-repo@{image}")
            self._record("image-repo:retracted", _ABSENT, outcome.code)

    def _do_exceed(self, host):
        image = self._user.registry.add_image("image", "/large")
        self._user.push(host, "image-small:1", image, is_valid=False)

    def _exists(self, name):
        return agree(map(bool, self._names[name]))

    def _do_rm(self, host, name):
        line = f"image rm --cluster {name}" if name.startswith("image:") else f"repo rmi {name}"
        if name == _IMMUTABLE:
            self._user.run(host, line, is_valid=False if self._exists(name) else None)
        elif self._exists(name):
            self._record(name, _ABSENT, self._user.run(host, line).code)

    def _do_deploy(self, host, name):
        if self._exists(name):
            self._named.add(name)
            self._current = ""
            if not self._user.run(host, f"service update -d --image {name} image").code:
                self._running, self._current = set(), name
            self._running |= self._names[name]
            self._deployed |= self._running

    def _do_rollback(self, host):
        outcome = self._user.run(host, "service rollback -d image", is_valid=None)
        if "is missing from" in outcome.errors:
            self.cluster.violate(f"an image in use was collected: {outcome.errors}")
        self._running, self._current = set(self._deployed), ""

    def _do_prune(self, host):
        outcome = self._user.run(host, "image prune --cluster -af --filter reference=image:?")
        for name in ("image:a", "image:b"):
            possible = self._names[name]
            may_stay = outcome.code or name in self._named or possible & self._deployed
            if name != self._current:
                update_possible(possible, _ABSENT, has_failed=may_stay)

    def _do_move(self, host, tag):
        name = f"image:{tag}"
        # Without a name in the store, it moves the image that the host itself may have.
        is_valid = self._exists(name) or None
        self._user.run(host, f"image move --collection /Shared {name}", is_valid=is_valid)

    def _do_save(self, host):
        file = self.cluster.root / f"images-{len(self.cluster.trace)}.backup"
        self.cluster.require(host, f"backup-key {file}.key")
        self._user.run(host, f"backup --images --recipient {file}.key.pub {file}")

    def _do_wrong(self, host, *words):
        self._user.run(host, " ".join(words), is_valid=False)

    def _do_run(self, host, *words):
        self._user.run(host, " ".join(words))

    def _do_receiver(self, *words):
        self._receiver.begin(*words)

    def _list_layers(self, name):
        host = self.cluster.hosts[name]
        paths = sorted(host.config.blobs_dir.glob(f"**/{'?' * 64}")) if host.store else ()
        return {path: data for path in paths if _MARK in (data := path.read_bytes())}

    def _do_damage(self, host):
        """Damage the layers of which another manager has an intact copy."""
        others = (self._list_layers(name).values() for name in self.cluster.hosts if name != host)
        intact = set(map(digest, itertools.chain(*others)))
        for path in self._list_layers(host):
            if f"sha256:{path.name}" in intact and "bucket" not in self.cluster.features:
                self.cluster.reach("image: a blob is damaged")
                path.write_bytes(path.read_bytes()[:-1] + b"!")

    def _list_rows(self, manager):
        return self.cluster.list(manager, "image ls --cluster --no-trunc image*")

    def check(self, manager):
        cluster, rows = self.cluster, self._list_rows(manager)
        count = sum(bool(host.store) for host in cluster.hosts.values())
        for row in list_images(cluster, manager, "image*"):
            if row["Copies"] not in {"bucket", f"{count}/{count}"}:
                yield f"an image lacks copies: {row}"
            if row["Tag"] == "<none>" and "image" in row["Users"].partition(" (")[0].split(", "):
                cluster.reach("image: a service outlives its tag")
        yield from check_commands(cluster, manager, "image", self._running, 2)
        (service,) = json.loads(cluster.require(manager, "service inspect image"))
        for spec in filter(None, (service["Spec"], service.get("PreviousSpec"))):
            image = spec["TaskTemplate"]["ContainerSpec"]["Image"]
            if image.partition("@")[2] not in {row["Digest"] for row in rows}:
                yield f"an image in use was collected: {image}"
        received = iter(self._events.values())
        # Each jump of the leader's clock costs an attempt, and so doubles the pause after it.
        is_late = has_clock_jumped(cluster) and self._receiver.until
        if not all(event in received for event in self._acknowledged) and not is_late:
            yield f"a webhook lacks events: {list(self._events.values())}, for {self._acknowledged}"
        for name in cluster.hosts:
            if any(digest(d) != f"sha256:{p.name}" for p, d in self._list_layers(name).items()):
                yield f"a damaged blob is not replaced: {name}"
        yield from self._check_names(manager, {f"{r['Repository']}:{r['Tag']}" for r in rows})

    def _check_names(self, manager, listed):
        prefixes, admin = ["image:pr-", "image-repo:pr-"], self.cluster.features.get("admin")
        if admin and admin.has_touched("retention"):
            prefixes.remove("image:pr-")  # Its rules have replaced ours.
        for prefix in prefixes:
            if sum(name.startswith(prefix) for name in listed) > 1 and not has_clock_jumped(
                self.cluster
            ):
                yield f"retention keeps too much: {sorted(listed)}"
        for name, possible in self._names.items():
            try:
                found = self._user.pull(manager, *name.split(":")) if name in listed else _ABSENT
            except RegistryError as error:
                found = str(error)
            if found not in possible:
                yield f"a name has lost its image: {name} is {found!r}, not {sorted(possible)}"
            if name == _LIVE:
                yield from check_commands(self.cluster, manager, "image-live", {found})
            if ":pr-" in name and not found:
                self.cluster.reach("image: retention has removed a tag")

    def summarize(self, manager):
        rows = self._list_rows(manager)
        return sorted((row["Tag"], row["Digest"]) for row in rows if row["Tag"] != "<none>")

    def tear_down(self, manager):
        webhook = self.cluster.require(manager, "repo webhook ls -q image-repo").strip()
        for line in (
            *("service rm image image-live", f"repo webhook rm image-repo {webhook}"),
            *(
                "repo update image-repo --immutable-tags none",
                "repo rm --force image-repo image-small",
            ),
        ):
            self.cluster.require(manager, line)

    def check_leftovers(self, manager):
        self.cluster.require(manager, "image prune --cluster -af --filter reference=image")
        if has_clock_jumped(self.cluster):
            return
        if rows := self._list_rows(manager):
            yield f"an unused image is not collected: {rows[0]}"
        if hosts := list(filter(self._list_layers, self.cluster.hosts)):
            yield f"unused blobs stay on a disk: {hosts}"
        if any(_MARK in data for data in get_s3(self.cluster).buckets.get("images", {}).values()):
            yield "unused blobs stay in the bucket"


FEATURE = Image
