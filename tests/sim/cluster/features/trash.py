"""Users remove, prune, restore and purge volumes, on any node."""

from itertools import count

from proto.objects import TrashedVolume
from tests.sim.cluster.feature import Feature

_NAMES = ("trash-a", "trash-b")
_LABEL, _FILE, _BOUND = "trash=yes", "content", "trash-bound"
_VERBS = ("fill", "fill", "rm", "rm", "prune", "restore", "restore", "rename", "purge")


class Trash(Feature):
    """`trash HOST fill|rm|prune|restore|rename|purge NAME` acts on that host's volume.

    Each content is in one volume or once in the trash, unless it was purged or a disk was full.
    No prune takes the volume of the stopped service `trash_db`.
    """

    is_alone = True
    likes = ("site", "data")
    rare_states = ("a removed volume is restored", "a restore finds its name taken")

    def __init__(self, cluster):
        super().__init__(cluster)
        self._numbers, self._contents, self._bound = count(), {}, []

    @staticmethod
    def draw_lines(rng, _managers, hosts):
        host = rng.choice(hosts)
        while True:
            host = rng.choice((host, host, host, rng.choice(hosts)))
            name = rng.choice(_NAMES)
            yield "\n".join(f"trash {host} {verb} {name}" for verb in rng.sample(_VERBS, 3))

    def set_up(self):
        mount = f"source={_BOUND},target=/rows,volume-label={_LABEL}"
        self.cluster.require(
            "n1", f"service create -d --no-resolve-image --name trash_db --mount {mount} web:1"
        )
        self.cluster.wait(8)
        self.cluster.require("n1", "service scale -d trash_db=0")
        self.cluster.wait(4)
        self._bound = [path for host in self._hosts for path in _root(host).glob(_BOUND)]

    @property
    def _hosts(self):
        return self.cluster.hosts.values()

    def perform(self, words):
        name, verb, volume = words
        cluster, host = self.cluster, self.cluster.hosts[name]
        file = _root(host) / volume / "_data" / _FILE
        if verb == "fill":
            is_created = not cluster.run(name, f"volume create --label {_LABEL} {volume}").code
            if is_created and not file.exists():
                file.write_text(content := str(next(self._numbers)))
                self._contents[content] = host
        elif verb == "rm":
            cluster.run(name, f"volume rm {volume}")
        elif verb == "prune":
            cluster.run(name, f"volume prune --all --force --filter label={_LABEL}")
        elif entries := sorted(_root(host).glob(f".trash-*-{volume}")):
            self._act_on_entry(verb, entries[0], is_taken=file.parent.exists())
        for finding in self._check_contents():
            cluster.violate(finding)

    def _act_on_entry(self, verb, entry, *, is_taken):
        cluster, key = self.cluster, entry.name.split("-")[3]
        leader = cluster.find_leader().name
        if verb == "purge":
            self._contents.pop((entry / "_data" / _FILE).read_text(), None)
            cluster.run(leader, f"volume trash purge --force {key}")
        elif verb == "restore" and is_taken:
            cluster.reach("a restore finds its name taken")
            if not cluster.run(leader, f"volume trash restore {key}").code:
                cluster.violate(f"a restore has replaced a volume: {entry.name}")
        else:
            option = f"--name trash-{key}" * (verb == "rename")
            if not cluster.run(leader, f"volume trash restore {option} {key}").code:
                cluster.reach("a removed volume is restored")
                if entry.exists():
                    cluster.violate(f"a restored volume is still in the trash: {entry.name}")

    def _check_contents(self):
        was_full = any(fault.kind == "fill-disk" for fault in self.cluster.faults)
        for content, host in self._contents.items():
            files = _root(host).glob(f"*/_data/{_FILE}")
            found = [f for f in files if f.read_text() == content and ".purged-" not in str(f)]
            if len(found) > 1 or not (found or was_full):
                yield f"a content is in {len(found)} places: {content} on {host.name}"
        for path in self._bound:
            if not path.exists():
                yield "a prune has taken the volume of a stopped service"

    def check(self, manager):
        yield from self._check_contents()
        paths = (path for host in self._hosts for path in _root(host).glob(".trash-*-trash-*"))
        stored = {path.name.split("-")[3] for path in paths}
        rows = self.cluster.list(manager, "volume trash ls")
        if stored != {row["ID"] for row in rows if row["Name"].startswith("trash-")}:
            yield "the list of the trash differs from the disks"
        rows = self.cluster.committed.table(TrashedVolume)
        if stored != {row.entry_id for row in rows if row.name.startswith("trash-")}:
            yield "the leader's table of the trash differs from the disks"


def _root(host):
    return host.config.worker_dir / "volumes"


FEATURE = Trash
