"""Routes come, change, move and go, and their hosts get certificates from all three sources."""

import contextlib
import json
import math
import shlex
from collections import Counter, defaultdict
from itertools import count, pairwise
from typing import ClassVar

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from pki.chain import key_to_pem
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models import acme
from tests.sim.cluster.models.edge import Edge
from tests.sim.cluster.oracles import routing
from tests.sim.cluster.oracles.routing import Written
from tests.sim.cluster.oracles.visitors import SHOP, SITE, URLS, Visitors
from tests.sim.cluster.outside import Outage
from tests.sim.node.loop import EPOCH, LoopClock

_CREATE = "service create -d --no-resolve-image --name"
_UPDATE = "service update -d --no-resolve-image"
_SERVICES = ("route-a", "route-b")
_OWN = "own.example.com"
_NAMES = ("a.example.com", "a.example.com/api", "b.example.com", *["*.w.example.com"] * 2)
_OPTIONS = (
    *("auth=route-users", "allow=10.0.0.0/8", "http", "hsts", "sticky", "issuer=cluster"),
    *("weight=10", "weight=50", "weight=0", "maintenance-page=route-page", f"redirect={SITE}"),
)
_SETTINGS = (
    *(
        "--access-log",
        "--https-port 4443",
        "--node-label edge",
        "--node-label none",
        "--node-label ''",
    ),
    *("--issuer cluster", "--issuer acme", "--acme-challenge dns", "--forwarded-from 10.1.0.0/16"),
    *("--acme-email ops@example.com", "--dns-hook FILES/hook --dns-wait 1s"),
    *(f"--acme-directory {acme.DIRECTORY}2", "--acme-eab-file FILES/eab"),
)
_VERSIONS = (
    "--force",
    "--image web:2",
    "--image crash:1",
    "--env-add BROKEN=1",
    "--env-add MUTE=1",
    "--replicas 2",
    "--replicas 1",
)
_WRONG = (
    *(
        f"{_UPDATE} --route-add wrong.example.com:80,{option} route-a"
        for option in (
            *("auth=missing", "auth=route-tls", "cert=route-users", "cert=route-tls"),
            *("maintenance-page=missing", "forward-auth=missing:80"),
        )
    ),
    *(
        f"proxy enable --{option}"
        for option in (
            *("http-port 0", "http-port 81 --https-port 81", "node-label =", "issuer nobody"),
            *("acme-email nobody", f"acme-directory http://{acme.NAME}", "dns-hook hook"),
            *("dns-wait 2h", "acme-challenge tls", "dns-key-file FILES/route-page"),
        )
    ),
    f"{_UPDATE} --route-add {SITE}:80 route-a",
    f"{_UPDATE} --route-add {_OWN}:80,weight=1 route-a",
    *("secret rm route-users", "secret rm route-tls", "config rm route-page"),
    *("secret update route-users FILES/eab", "secret update route-tls FILES/eab"),
    *(f"certificate renew {_OWN}", "certificate renew wrong.example.com"),
)
_FILES = {"route-users": "secret", "route-tls": "secret", "route-page": "config"}


def _draw_route_changes(rng):
    name = rng.choice((*_NAMES, *_NAMES, "x.w.example.com/api"))
    for service in rng.choices(_SERVICES, k=2):
        options = {option.partition("=")[0]: option for option in rng.sample(_OPTIONS, 2)}
        text = ",".join([f"{name}:80", *list(options.values())[: rng.randint(0, 2)]])
        yield f"{_UPDATE} --route-add {text} {service}"
        yield from rng.choice(
            (
                *([], [], [f"{_UPDATE} --route-rm {name} {service}"]),
                [f"{_UPDATE} --replicas {rng.choice((0, 2))} {service}"],
                [f"service rm {service}", f"{_CREATE} {service} --route {text} web:1"],
            )
        )


def _draw_commands(rng, hosts, version):
    return rng.choice(
        (
            *(_draw_route_changes(rng) for _ in range(3)),
            *([f"{_UPDATE} {rng.choice(_VERSIONS)} route-site"] for _ in range(2)),
            [f"deploy {name}" for name in rng.sample(("old", "new", "next", "sso"), 2)],
            [f"proxy enable {rng.choice(_SETTINGS)}"],
            rng.choice(
                (
                    ["proxy disable", "proxy enable"],
                    ["route stats"],
                    [f"certificate renew -d {_NAMES[0]}"],
                )
            ),
            [f"proxy enable --node-label {rng.choice(('none', 'edge'))}"],
            [f"node update --label-add edge {rng.choice(hosts)}", "proxy enable --node-label edge"],
            [f"replace {rng.choice(list(_FILES))} {version}"],
            [rng.choice(_WRONG)],
        )
    )


class _TrueClock(LoopClock):
    """The time outside, which moves with the clocks of all hosts but not with their faults."""

    def __init__(self, cluster):
        super().__init__(cluster.loop)
        self._cluster, self.offset = cluster, 0.0

    def wall(self):
        if all(f.ended < math.inf for f in self._cluster.faults if "clock" in f.kind):
            self.offset = min(host.clock.offset for host in self._cluster.hosts.values())
        return super().wall() + self.offset


class Route(Feature):
    """The proxy with its services, and an ACME server.

    - `route HOST COMMAND` is a command of `swarm`, in which FILES is a directory of the user.
    - `route HOST deploy NAME` deploys a stack whose routed service has this name.
    - `route HOST replace NAME VERSION` gives a secret or config a new content.
    - `route acme|dns fails|hangs SECONDS`, `route acme limits|shortens|misses SECONDS`, and
      `route acme revokes|forgets` are faults of the outside services.
    - `route ages` lets two months pass.
    - `route haproxy HOST SECONDS` kills HAProxy, and another program takes its port for a while.
    """

    likes = ("pager",)
    rare_states = (
        "a proxy serves without managers",
        "a route conflicts with another",
        "two services share a route",
        "an order is rate-limited",
        "a certificate is renewed",
        "a challenge fails",
    )
    procedures: ClassVar = {
        name: ["cluster 1 1 route", *(f"route n1 {line}" for line in lines)]
        for name, lines in {
            "route-order": [f"{_UPDATE} --route-add a.example.com:80 route-a"],
            "route-wildcard": [f"{_UPDATE} --route-add *.w.example.com:80 route-a"],
            "route-renewal": [f"certificate renew -d {SITE}"],
            "route-rename": ["deploy old", "deploy new"],
        }.items()
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        for version in count(2):
            if rng.random() < 0.25:
                faults = ("limits 20", "limits 40", "shortens 60", "revokes", "forgets", "misses 5")
                outages = (f"{name} {Outage.draw_words(rng)}" for name in ("acme", "acme", "dns"))
                fault = rng.choice((*outages, *(f"acme {fault}" for fault in faults)))
                yield f"route {fault}\nroute {rng.choice(managers)} certificate renew -d {SITE}"
            if rng.random() < 0.15:
                yield f"route haproxy {rng.choice(hosts)} {rng.choice((0, 0, 5, 40))}"
            if rng.random() < 0.05:
                yield "route ages"
            commands = [c for _ in range(2) for c in _draw_commands(rng, hosts, version)]
            pause = f"\nwait {rng.choice((0, 0.3, 3))}\n"
            yield pause.join(f"route {rng.choice(managers)} {command}" for command in commands)

    @contextlib.contextmanager
    def install(self):
        self.edge, self._clock = Edge(self.cluster), _TrueClock(self.cluster)
        self._authority = acme.Authority(self.cluster.loop, self._clock, self._fetch_proof)
        with self.edge.install(), self._authority.install():
            yield

    def list_programs(self, _host):
        return acme.PROGRAMS

    def _fetch_proof(self, name, path):
        proxies = self.edge.list_proxies().values()
        is_known = (
            self._clock.monotonic() > self._visitors.changed_at + 10 and self.cluster.is_calm()
        )
        if is_known and not proxies and not self._authority.outage.until:
            self.cluster.violate(f"a challenge is attempted without a proxy: {name}")
        texts = {proxy.answer(name, path, is_tls=False).text for proxy in proxies}
        return min(texts, default="") * (self._clock.monotonic() > self._misses_until)

    def set_up(self):
        cluster = self.cluster
        self._files = cluster.root / "routes"
        self._visitors = Visitors(cluster, self.edge)
        self._possible, self._versions = defaultdict(lambda: {None}), {n: {1} for n in _FILES}
        # How often the certificates of a host, or with "" of any, had a cause to be replaced.
        self._causes, self._requested, self._misses_until = Counter(), {}, 0
        self._files.mkdir()
        (self._files / "hook").touch(0o700)
        (self._files / "eab").write_text("swarm:c2VjcmV0")
        for name, kind in _FILES.items():
            cluster.require("n1", f"{kind} create {name} {self._write_file(name, 1)}")
        zone = f"--dns-server ns.test --dns-key-file {self._files}/eab --dns-wait 1s"
        own = f"{_OWN}:80,cert=route-tls,auth=route-users,maintenance-page=route-page"
        update = "--update-order start-first --update-failure-action rollback"
        for line in (
            "node update --label-add edge n1",
            f"proxy enable --acme-directory {acme.DIRECTORY} {zone}",
            f"{_CREATE} route-site --route {SITE}:80 --route {own} {update} web:1",
            *(f"{_CREATE} {name} web:1" for name in _SERVICES),
        ):
            cluster.require("n1", line)
        self._visitors.written.update(routing.read_routes(cluster.inspect("n1", "service")))
        self._possible.update({(r.service, r.name): {r} for r in self._visitors.written})

    def _write_file(self, name, version):
        key = ec.derive_private_key(version, ec.SECP256R1())
        pem = acme.sign_certificate("secret", _OWN, key.public_key(), version, (0, 2 * EPOCH))
        texts = {"route-tls": pem + key_to_pem(key), "route-users": f"u{version}:$5$s${'x' * 43}"}
        (self._files / name).write_text(texts.get(name, f"page {version}"))
        return self._files / name

    def announce(self, words):
        self._visitors.is_node_drained |= "drain" in words

    def _disturb_outside(self, words):
        authority = self._authority
        match words:
            case [name, "fails" | "hangs" as kind, seconds]:
                (authority if name == "acme" else authority.zone).outage.begin(kind, seconds)
            case ["acme", "limits", seconds]:
                authority.limited_until = self._clock.monotonic() + float(seconds)
                authority.refusals.clear()
            case ["acme", "shortens", seconds]:
                authority.lifetimes.append(float(seconds))
                self._causes[""] += 1
            case ["acme", "revokes"]:
                authority.revoked = len(authority.orders)
                self._causes[""] += 1
            case ["acme", "forgets"]:
                authority.accounts.clear()
                self._causes[""] += 1
            case ["acme", "misses", seconds]:
                self._misses_until = self._clock.monotonic() + float(seconds)

    def perform(self, words):
        match words:
            case ["acme" | "dns", *_]:
                self._disturb_outside(words)
            case ["ages"]:
                self._age_certificates()
            case ["haproxy", name, seconds]:
                processes = self.edge.get_processes(self.cluster.hosts[name])
                processes.kill_all()
                processes.taken_ports.add(80)
                self.cluster.loop.after(float(seconds), processes.taken_ports.clear)
                self._visitors.changed_at = self._clock.monotonic()
            case [host, "replace", name, version]:
                path = self._write_file(name, int(version))
                has_failed = self._run(host, f"{_FILES[name]} update {name} {path}")
                self._versions[name] = {int(version), *(self._versions[name] if has_failed else ())}
            case [host, "deploy", name]:
                self._deploy(host, name)
            case [host, *command]:
                self._run(host, " ".join(command))

    def _age_certificates(self):
        """Let two thirds of their lifetime pass, unless other features' credentials would end."""
        is_young = self._clock.wall() < EPOCH + acme.LIFE_SECONDS / 2
        if len(self.cluster.features) == 1 and self.cluster.is_calm() and is_young:
            with self.cluster.disturb("aging"):
                for host in self.cluster.hosts.values():
                    host.clock.offset += 0.68 * acme.LIFE_SECONDS
            self._causes[""] += 1

    def _deploy(self, host, name):
        text = f"{SHOP}:80" + ",forward-auth=route-site:80" * (name == "sso")
        service = {"image": "web:1", "deploy": {"labels": {"swarm.route": text}}}
        (self._files / "stack").write_text(json.dumps({"services": {name: service}}))
        if name == "sso":  # It loses its route at once to a successor without a login.
            self._visitors.sites = (SITE,)
        self._visitors.visit(4, SHOP)
        self._visitors.written.add(Written(f"routes_{name}", text))
        self._run(host, "stack deploy -d --prune --resolve-image never -c FILES/stack routes")

    def _list_changes(self, words):
        flags = dict(pairwise(words))
        service = flags.get("--name", words[-1])
        if words[:2] == ["service", "rm"]:
            return dict.fromkeys(key for key in self._possible if key[0] == service)
        if text := flags.get("--route-add") or flags.get("--route"):
            return {(service, Written(service, text).name): Written(service, text)}
        return {(service, flags["--route-rm"]): None} if "--route-rm" in flags else {}

    def _predict_success(self, host, words, changes):
        """Tell whether a healthy cluster accepts a command; None if that is not known."""
        if not self.cluster.is_calm() or not self.cluster.hosts[host].store:
            return None
        if words[0] != "service":
            return None if words[0] == "certificate" or words[1] == "enable" else True
        outcome = self.cluster.run(host, f"service inspect {' '.join(_SERVICES)} route-site")
        services = json.loads(outcome.output or "[]")
        exists = any(service["Spec"]["Name"] in words for service in services)
        routes = routing.read_routes(services)
        if any(new.conflicts_with(old) for new in filter(None, changes.values()) for old in routes):
            self.cluster.reach("a route conflicts with another")
            return False
        if "--route-rm" in words:
            return any((route.service, route.name) in changes for route in routes)
        return exists != (words[1] == "create")

    def _run(self, host, line):
        """Run a command, note what it may have changed, and return its exit code."""
        cluster, words, began = self.cluster, shlex.split(line), self._clock.monotonic()
        faults = len(cluster.faults)
        changes = {} if line in _WRONG else self._list_changes(words)
        is_valid = line not in _WRONG and self._predict_success(host, words, changes)
        self._visitors.written.update(filter(None, changes.values()))
        if words[-1] == "route-site":
            self._visitors.visit(12)
        if "disable" in words or "--node-label" in words:
            self._visitors.changed_at = began
        if line not in _WRONG and {"--route", "--route-add", "--route-rm", "deploy"} & set(words):
            line = " ".join([*line.split()[:2], "--accept open-route", *line.split()[2:]])
        outcome = cluster.run(host, line.replace("FILES", str(self._files)))
        cluster.note(f"exit {outcome.code}", errors=outcome.errors.strip())
        if is_valid == bool(outcome.code) and (line in _WRONG or faults == len(cluster.faults)):
            what = "a valid command fails" if is_valid else "a wrong command succeeds"
            cluster.violate(f"{what}: {line}: {outcome.errors}")
        for key, route in changes.items():
            self._possible[key] = {route, *(self._possible[key] if outcome.code else ())}
        self._causes[""] += "--acme-directory" in words
        if "renew" in words:
            self._causes[words[-1]] += 1
        return outcome.code

    def _count_orders(self, status):
        return Counter(order.host for order in self._authority.orders if order.status == status)

    def check(self, manager):
        cluster = self.cluster
        settings = json.loads(cluster.require(manager, "proxy status -f '{{json .}}'"))
        services = cluster.inspect(manager, "service")
        routes = routing.read_routes(services)
        yield from self._repair_services(manager, services)
        found = {(route.service, route.name): route for route in routes}
        for key, possible in self._possible.items():
            if found.get(key) not in possible:
                yield f"a route is not as it was written: {found.get(key)}, not {possible}"
        proxies = self.edge.list_proxies()
        wanted = {
            node["Description"]["Hostname"]
            for node in cluster.inspect(manager, "node")
            if settings["Enabled"] and settings["NodeLabel"] in {"", *node["Spec"]["Labels"]}
        }
        shown = {node["Name"] for node in settings["Nodes"] if node["State"] == "running"}
        if not wanted == shown == {host.name for host in proxies}:
            yield f"proxies run on the wrong nodes: {settings['Nodes']}, not {sorted(wanted)}"
        for host, proxy in proxies.items():
            if proxy.ports != (settings["HTTPPort"], settings["HTTPSPort"]):
                yield f"a proxy has the wrong ports: {host.name} has {proxy.ports}"
            for url in URLS:
                yield from self._check_request(host, proxy, url, routes)
        if proxies:
            yield from self._check_certificates(manager, routes, settings["Issuer"]["Default"])
            yield from self._check_list(manager, routes)
        for finding in self._check_orders():
            cluster.violate(finding)

    def _check_list(self, manager, routes):
        answered = {
            r.name for r in routes if r.options.get("weight") != "0" or "redirect" in r.options
        }
        for row in self.cluster.list(manager, "route ls"):
            tasks = len(self._list_containers({row["Service"]}))
            wanted = f"{tasks}/{tasks}", row["Route"] in answered
            if row["Service"].startswith("route") and (row["Tasks"], not row["Error"]) != wanted:
                yield f"route ls is wrong: {row}"

    def _repair_services(self, manager, services):
        for service in services:
            name, state = service["Spec"]["Name"], service.get("UpdateStatus", {}).get("State", "")
            image = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]
            if name.startswith("route") and ("paused" in state or image == "crash:1"):
                self.cluster.require(manager, f"{_UPDATE} --force --image web:1 {name}")
                yield f"a service cannot be repaired: {name}: {state}"

    def _list_containers(self, services):
        return sorted(
            config.name
            for host in self.cluster.hosts.values()
            for config in host.machine.runtime.running().values()
            if config.name.partition(".")[0] in services
        )

    def _check_request(self, host, proxy, url, routes):
        chosen, options = routing.choose_routes(routes, *url)
        weights = {route.service: int(route.options.get("weight", 100)) for route in chosen}
        containers = self._list_containers({name for name in weights if weights[name]})
        users = [f"u{version}" for version in sorted(self._versions["route-users"])]
        user = min(users, key=lambda user: proxy.answer(_OWN, user=user).status)
        for client in ({}, {"is_tls": False}, {"source": "10.0.0.1", "user": user}):
            status = routing.predict_refusal(options, **client) if chosen else 404
            wanted = (status, []) if status else (200 if containers else 503, containers)
            answer = proxy.answer(*url, **client)
            reached = self.edge.list_reached(host, answer)
            got = answer.status, sorted(found.config.name for found in reached)
            if got != wanted or len(reached) != len(answer.servers):
                yield f"a request is misrouted: {url} {client} on {host.name}: {got}, not {wanted}"
        pages = {f"page {version}" for version in self._versions["route-page"]}
        if (answer.text in pages) != (answer.status == 503 and "maintenance-page" in options):
            yield f"a route has the wrong maintenance page: {url}: {answer.text!r}"
        shares = Counter()
        for found in reached:
            shares[found.service] += found.server.weight / weights[found.service]
        if len(shares) > 1:
            self.cluster.reach("two services share a route")
            if not math.isclose(min(shares.values()), max(shares.values()), rel_tol=0.05):
                yield f"requests are not divided by weight: {url}: {shares}"

    def _check_certificates(self, manager, routes, default):
        rows = {row["Host"]: row for row in self.cluster.list(manager, "certificate ls")}
        for name in sorted({route.host for route in routes if route.service.startswith("route")}):
            issuer = routing.choose_issuer(routes, name, default)
            if (rows[name]["Issuer"], rows[name]["State"]) != (issuer, "valid"):
                is_forgotten = "accountDoesNotExist" in rows[name]["Error"]
                rejections = self._count_orders("invalid")[name] + is_forgotten
                has_failed_often = rejections > 1 or self._causes[name] > 3
                if has_failed_often and name not in self._requested:
                    # The backoff is minutes by now, and the user does not wait for it.
                    self._requested[name] = self._run(manager, f"certificate renew -d {name}")
                yield f"a certificate does not arrive: {rows[name]}"
            for host, proxy in self.edge.list_proxies().items():
                pem = proxy.find_certificate(name.replace("*", "y")).encode()
                if not pem or not self._is_right(pem, name, issuer):
                    yield f"a proxy serves the wrong certificate: {name} on {host.name}"

    def _is_right(self, pem, name, issuer):
        leaf, key = x509.load_pem_x509_certificate(pem), load_pem_private_key(pem, None)
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        orders, now = enumerate(self._authority.orders, 1), self._clock.wall()
        issued = [serial for serial, o in orders if (o.host, o.status) == (name, "valid")]
        # After a failed request for renewal information, the next one is due in six hours.
        revoked = 0 if self._authority.outage.until else self._authority.revoked
        signer, serials = {
            "acme": (acme.NAME, [s for s in issued[-1:] if s > revoked]),
            "secret": ("secret", self._versions["route-tls"]),
            "cluster": ("Swarm proxy CA", [leaf.serial_number]),
        }[issuer]
        return (
            list(names) == [x509.DNSName(name)]
            and leaf.public_key() == key.public_key()
            and signer in leaf.issuer.rfc4514_string()
            and leaf.serial_number in serials
            and leaf.not_valid_before_utc.timestamp() <= now
            and now + acme.LIFE_SECONDS * 0.33 < leaf.not_valid_after_utc.timestamp()
        )

    def _check_orders(self):
        for counts, state, rare, limit in (
            (self._count_orders("valid"), "a certificate is renewed", 2, 1),
            (self._count_orders("invalid"), "a challenge fails", 1, 5),
            (self._authority.refusals, "an order is rate-limited", 1, 2),
        ):
            for name, times in counts.items():
                if times >= rare:
                    self.cluster.reach(state)
                if times > limit + self._causes[""] + self._causes[name]:
                    yield f"{state} too often: {name}, {times} times"

    def summarize(self, manager):
        rows = self.cluster.list(manager, "route ls")
        routes = [[row[k] for k in ("Route", "Service", "Tasks", "Certificate")] for row in rows]
        return routes, self._count_orders("valid"), self._authority.zone.records

    def tear_down(self, manager):
        self._visitors.changed_at = math.inf
        names = self.cluster.require(manager, "service ls --format {{.Name}}").split()
        own = " ".join(name for name in names if name.startswith("route"))
        for line in (f"service rm {own}", "proxy disable"):
            self.cluster.require(manager, line)

    def check_leftovers(self, _manager):
        for host in self.cluster.hosts.values():
            access = host.machine.network.networks.proxy_access
            if access or self.edge.get_processes(host).list_running():
                yield f"a disabled proxy is left over: {host.name}"


FEATURE = Route
