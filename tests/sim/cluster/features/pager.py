"""Each outage gives one alert, which each channel gets with its end, although they fail."""

import hmac
import json
import math
import re
import socket
from collections import defaultdict
from functools import partial
from http import HTTPStatus
from typing import ClassVar

from aiohttp import web
from msgspec.structs import replace

from proto.objects import Service
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models import messengers
from tests.sim.cluster.oracles.outages import SERVICE_SECONDS, Outages
from tests.sim.cluster.outside import Outage

_ADDRESS = "192.0.2.99"
_RETRY_SECONDS = 70
# A manager without a quorum can store nothing, and so forgets these when it leaves.
_LOCAL_RULES = frozenset({"quorum-lost", "state-not-stored", "manager-locked"})
_QUICK = {"restart_policy": {"delay": "1s"}}
_WEB, _CRASH = {"image": "web:1"}, {"image": "crash:1", "deploy": _QUICK}
_NOWHERE = {"image": "web:1", "deploy": {"placement": {"constraints": ["node.labels.no==such"]}}}
_ONCE = {"restart_policy": {"condition": "none"}}
_BREAKAGES = {
    "crash": ("crash-loop", [{"a": _CRASH}]),
    "exit": ("crash-loop", [{"a": _CRASH | {"image": "job:1"}}]),
    "once": ("crash-loop", [{"a": _CRASH | {"deploy": _ONCE}}]),
    "memory": ("out-of-memory", [{"a": _CRASH | {"environment": ["LEAK=1"]}}]),
    "pending": ("task-pending", [{"a": _NOWHERE}]),
    "job": ("job-failed", [{"a": _CRASH | {"deploy": _ONCE | {"mode": "replicated-job"}}}]),
    "database": ("task-pending", [{"a": _NOWHERE, "b": _CRASH}]),
    "awaited": ("task-pending", [{"a": _NOWHERE, "b": _WEB | {"depends_on": ["a"]}}]),
    "update": ("update-paused", [{"a": _WEB}, {"a": _CRASH}]),
    "twins": ("update-paused", [dict.fromkeys("ab", _WEB), dict.fromkeys("ab", _CRASH)]),
    "rollback": (
        "update-rolled-back",
        [
            {"a": _WEB},
            {"a": _CRASH | {"deploy": {"update_config": {"failure_action": "rollback"}}}},
        ],
    ),
}
"""The one alert of each, and the versions of a stack that lead to it."""
_WRONG = {
    "alert channel add OPS --url-stdin": f"http://{_ADDRESS}/",
    "alert channel add scheme --url-stdin": f"unknown://{messengers.PASSWORD}@chat.test",
    "alert channel add login --url-stdin": f"http://ops:{messengers.PASSWORD}@{_ADDRESS}/",
    "alert heartbeat --url-stdin": messengers.URLS["ntfy"],
    **dict.fromkeys(("alert channel rm missing", "alert silence node/missing --for 1h"), ""),
    **dict.fromkeys(("alert silence quorum --for 400d", "alert unsilence backup"), ""),
    **dict.fromkeys(("alert allow nothing", "alert disallow slack://"), ""),
}


class Pager(Feature):
    """The webhook `ops` exists from the start.

    - `pager [chat] fails|hangs SECONDS` is a fault of that webhook, or of mail and chats.
    - `pager HOST breaks KIND` deploys a stack that fails.
    - `pager HOST adds|tests|removes CHANNEL` and `pager HOST alert …` are commands.
    """

    rare_states = (
        "the outage of a node is paged in time",
        "the outage of a service is paged in time",
        "a lost quorum is paged",
        "a chat gets an alert",
        "an alert is silenced",
    )
    procedures: ClassVar = {
        "alert": ["cluster 1 0 pager", "pager n1 adds mail", "pager n1 breaks once"],
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        kinds, channel = rng.sample(list(_BREAKAGES), 4), rng.choice(list(messengers.URLS))
        yield f"pager {rng.choice(managers)} adds {channel}"
        while True:
            user, host = f"pager {rng.choice(managers)}", rng.choice(hosts)
            subject = rng.choice((f"node/{host}", *(f"service/pager-{k}_a" for k in kinds[-1:])))
            silence = f"{user} alert silence {subject} --for {rng.choice((40, 300))}s"
            outage = f"pager {rng.choice(('', 'chat '))}{Outage.draw_words(rng)}"
            if kinds and rng.random() < len(kinds) / 6:
                lines = [f"{user} breaks {kinds.pop()}" for _ in range(2)]
                if rng.random() < 0.5:
                    fault = rng.choice(("unplug", "unplug", "isolate", "kill", "reboot"))
                    lines[1] = f"after {rng.choice((0, 4))} {fault} {host} for 60"
                lines += rng.choice(([], [], [silence], [outage]))
                yield "\n".join([*lines, f"wait {rng.choice((30, 62, 62))}"])
            commands = (
                *(f"{verb} {channel}" for verb in ("adds", "tests", "removes")),
                *(f"alert heartbeat {url}" for url in (f"http://{_ADDRESS}/beat", "--disable")),
                *("tests ops", f"alert unsilence {subject}", rng.choice(list(_WRONG))),
            )
            yield rng.choice((silence, outage, *(f"{user} {command}" for command in commands)))

    def install(self):
        self._chats = messengers.Messengers(self.cluster.loop)
        return self._chats.install()

    def list_programs(self, _host):
        return messengers.PROGRAMS

    def set_up(self):
        cluster = self.cluster
        self._outage, self._outages = Outage(cluster.loop), Outages(cluster)
        self._messages, self._firing, self._channels, self._doubtful = {}, {}, {}, set()
        # Until when each object may be silenced, and in which period it surely is.
        self._silenced_until, self._silences = defaultdict(float), {}
        self._beats, self._beat_at, self._broken = {True}, cluster.loop.time(), {}
        self._removed = set()
        cluster.on_change.append(self._see_change)
        cluster.start_server(_ADDRESS, self._serve)
        key = cluster.require("n1", "alert channel add ops --url-stdin", f"http://{_ADDRESS}/")
        self._key = key.strip().encode()
        cluster.require("n1", f"alert heartbeat http://{_ADDRESS}/beat")
        for host in cluster.hosts.values():
            host.on_start.append(partial(_leak_memory, host))
        cluster.repeat(1.0, self._watch)

    def _see_change(self, old, new):
        if isinstance(old, Service) and not new:
            self._removed.add(f"service/{old.spec.name}")

    async def _serve(self):
        loop = self.cluster.loop
        listener = loop.network.create_socket(socket.AF_INET)
        listener.bind((_ADDRESS, 80))
        await loop.create_server(web.Server(self._receive), sock=listener)

    async def _receive(self, request):
        cluster = self.cluster
        if await self._outage.refuses():
            return web.Response(status=HTTPStatus.SERVICE_UNAVAILABLE)
        if request.path == "/beat":
            if (
                self._beats == {False}
                and cluster.is_calm()
                and cluster.loop.time() > self._beat_at + 1
            ):
                cluster.violate("a disabled heartbeat goes on")
            self._beat_at = cluster.loop.time()
            return web.Response()
        try:
            body = await request.read()
        except ConnectionError:
            return web.Response(status=HTTPStatus.BAD_REQUEST)
        if request.headers["X-Swarm-Signature"][7:] != hmac.digest(self._key, body, "sha256").hex():
            cluster.violate("a webhook gets a wrong signature")
        self._read(json.loads(body))
        return web.Response()

    def _read(self, message):
        cluster, alert, now = self.cluster, message["Alert"], self.cluster.loop.time()
        cluster.note("paged", id=message["ID"], summary=alert["Summary"], affects=alert["Affects"])
        key = rule, subject = alert["Rule"], alert["Object"]
        if "Log" in message:
            cluster.violate(f"a channel without --logs gets log lines: {key}")
        if message["ID"] in self._messages and not cluster.faults:
            cluster.violate(f"a message is repeated without a fault: {key}")
        if message["ID"] in self._messages or rule == "test":
            return
        self._messages[message["ID"]] = message
        is_local = rule in _LOCAL_RULES
        # A service that is created again has its own alerts, beside those of its namesake.
        is_unique = not is_local and subject not in self._removed
        if message["Status"] == "resolved":
            if self._firing.pop(key, None) is None and is_unique:
                cluster.violate(f"an alert has ended before it began: {key}")
            return
        if self._firing.get(key, alert)["ID"] != alert["ID"] and is_unique:
            cluster.violate(f"one outage has two alerts: {key}")
        self._firing[key] = alert
        if rule == "quorum-lost":
            cluster.reach("a lost quorum is paged")
        if not self._outages.has_cause(*key):
            cluster.violate(f"an alert has no cause: {key}: {alert['Summary']}")
        start, end = self._silences.get(subject, (0, 0))
        if (
            start < now < end
            and self._is_listening()
            and self._outages.has_right_clocks()
            and not is_local
        ):
            cluster.violate(f"a silenced alert is sent: {key}")

    def _is_listening(self):
        is_up = self.cluster.loop.time() > self._outage.until + _RETRY_SECONDS
        return is_up and self._outages.steady_seconds > 5

    def _watch(self):
        cluster, now, overdue = self.cluster, self.cluster.loop.time(), self._outages.list_overdue()
        if not self._is_listening():
            return
        if self._beats == {True} and min(now - self._beat_at, self._outages.steady_seconds) > 65:
            cluster.violate("the heartbeat stops although the cluster has a leader")
        for subject in overdue:
            kind, _, name = subject.partition("/")
            if any(now < until + 5 for until in self._silenced_until.values()):
                cluster.reach("an alert is silenced")
            elif any(_tells_of(alert, kind, name) for alert in self._firing.values()):
                cluster.reach(f"the outage of a {kind} is paged in time")
            else:
                cluster.violate(f"an outage is not paged: {subject}")
        for kind, began in self._broken.items():
            if now > began + SERVICE_SECONDS and cluster.is_calm():
                self._check_breakage(kind, began)

    def _check_breakage(self, kind, began):
        prefix, alerts = f"service/pager-{kind}_", (m["Alert"] for m in self._messages.values())
        rules = {a["ID"]: a["Rule"] for a in alerts if a["Object"].startswith(prefix)}
        is_undisturbed = all(fault.ended < began for fault in self.cluster.faults)
        is_exact = is_undisturbed and not self._silenced_until and "nodes" not in self._doubtful
        if is_exact and list(rules.values()) != [_BREAKAGES[kind][0]]:
            self.cluster.violate(f"one cause does not give its one alert: {kind}: {rules}")

    def announce(self, words):
        if "--availability" in words:
            self._doubtful.add("nodes")

    def perform(self, words):
        cluster, host, line = self.cluster, words[0], " ".join(words[1:])
        match words:
            case [*chat, "fails" | "hangs" as kind, seconds]:
                (self._chats.outage if chat else self._outage).begin(kind, seconds)
            case _ if line in _WRONG:
                outcome = cluster.run(host, line, _WRONG[line])
                if not outcome.code or messengers.PASSWORD in outcome.errors:
                    cluster.violate(f"a wrong command succeeds or shows a password: {line}")
            case [_, "breaks", kind]:
                self._break_stack(host, kind)
            case [_, "alert", "heartbeat", url]:
                self._beats.add(is_on := url != "--disable")
                if not cluster.run(host, line).code:
                    self._beats, self._beat_at = {is_on}, cluster.loop.time()
            case [_, "alert", _, subject, *duration]:
                self._silence(host, line, subject, float(duration[1][:-1]) if duration else 0)
            case [_, verb, channel]:
                self._use_channel(host, verb, channel)

    def _break_stack(self, host, kind):
        cluster, file = self.cluster, self.cluster.root / "broken.yml"
        is_exact, count = cluster.is_calm(), len(cluster.faults)
        for number, services in enumerate(_BREAKAGES[kind][1]):
            cluster.wait(3 * number)
            file.write_text(json.dumps({"services": services}))
            is_exact &= cluster.attempt(
                host, f"stack deploy -d --resolve-image never -c {file} pager-{kind}"
            )
        if is_exact and count == len(cluster.faults):
            self._broken[kind] = cluster.loop.time()

    def _silence(self, host, line, subject, seconds):
        now, until = self.cluster.loop.time, self._silenced_until[subject]
        self._silences.pop(subject, None)
        began, self._silenced_until[subject] = now(), math.inf
        if not self.cluster.run(host, line).code:
            self._silences[subject], until = (now() + 3, began + seconds), 0
        self._silenced_until[subject] = max(until, now() + seconds)

    def _use_channel(self, host, verb, name):
        cluster, texts = self.cluster, self._chats.texts[name]
        exists, count = name in {"ops", *self._channels}, len(texts)
        outage = self._outage if name == "ops" else self._chats.outage
        command, is_valid = {
            "adds": ("add --logs --url-stdin", not exists),
            "removes": ("rm", exists),
            "tests": ("test", exists and outage.until < cluster.loop.time()),
        }[verb]
        arguments = host, f"alert channel {command} {name}", messengers.URLS.get(name, "")
        if is_valid and name not in self._doubtful:
            has_succeeded = cluster.attempt(*arguments)
        else:
            has_succeeded = not cluster.run(*arguments).code
        if verb == "tests":
            if has_succeeded and name != "ops" and "Test: " not in "".join(texts[count:]):
                cluster.violate(f"a test message does not arrive: {name}")
        elif has_succeeded and verb == "adds":
            self._channels[name] = len(self._messages)
        elif is_valid:
            self._channels.pop(name, None)
            self._doubtful |= set() if has_succeeded else {name}

    def repair_services(self, manager):
        self._broken.clear()
        self._silences.clear()
        names = self.cluster.require(manager, "stack ls --format {{.Name}}").split()
        for name in (name for name in names if name.startswith("pager-")):
            self.cluster.require(manager, f"stack rm {name}")

    def check(self, manager):
        firing = {key for key in self._firing if key[0] not in _LOCAL_RULES}
        seen = {message["Alert"]["ID"][:12] for message in self._messages.values()}
        for row in self.cluster.list(manager, "alert ls --all"):
            if row["State"] != "resolved":
                firing.discard((row["Rule"], row["Object"]))
            # An alert in a collection may be for its team alone.
            is_addressed = row["Object"] not in self._silenced_until and row["Collection"] == "/"
            is_addressed &= not row["Object"].startswith("service/grant-root_")  # It is silenced.
            is_addressed &= row["Rule"] not in {"channel-failing", "quorum-lost"}
            if is_addressed and row["ID"] not in seen:
                yield f"an alert was not sent: {row['Rule']} {row['Object']}"
        if firing:
            yield f"the end of an alert was not sent: {sorted(firing)}"
        for row in self.cluster.list(manager, "alert channel ls"):
            if row["Name"] in {"ops", *messengers.URLS} and int(row["Pending"]):
                yield f"messages wait for a channel that works: {row}"
        for name, position in self._channels.items():
            if (
                self._outages.has_right_clocks()
                and not self._silenced_until
                and not self._outage.until
            ):
                yield from self._check_chat(name, list(self._messages.values())[position:])

    def _check_chat(self, name, messages):
        """A chat gets at least the starts and ends of the alerts that began after it was added."""
        ids = {m["Alert"]["ID"] for m in messages if m["ID"].endswith("-1-firing")}
        wanted = {
            (message["Alert"]["ID"], message["Status"])
            for message in messages
            if message["Alert"]["ID"] in ids and message["Alert"]["Rule"] not in _LOCAL_RULES
        }
        titles = [text.splitlines()[0] for text in self._chats.texts[name] if text[:4] != "Test"]
        got = sum(sum(map(int, re.findall(r"\d+", t))) if t[0].isdigit() else 1 for t in titles)
        if got:
            self.cluster.reach("a chat gets an alert")
        if got < len(wanted):
            yield f"a chat misses messages: {name} has {titles}, not {len(wanted)}"

    def summarize(self, _manager):
        return sorted(self._firing), bool(self._chats.texts["mail"])

    def tear_down(self, manager):
        self._beats.add(False)
        self.cluster.require(manager, "alert heartbeat --disable")

    def check_leftovers(self, manager):
        yield from self.check(manager)
        if any(
            messengers.PASSWORD in str(f) for _, event, f in self.cluster.trace if "alert" in event
        ):
            yield "the URL of a channel is in a log"


def _leak_memory(host, config):
    if "LEAK=1" in config.env:
        container = host.machine.runtime._containers[config.id]
        container.script = replace(container.script, is_oom_killed=True)


def _tells_of(alert, kind, name):
    """The alert of a node stands for its services, and that of a service for its stack."""
    if alert["Object"] == f"{kind}/{name}":
        return kind == "service" or alert["Rule"] in {"node-down", "manager-locked"}
    is_of_stack = alert["Object"].startswith(f"service/{name.partition('_')[0]}_")
    return kind == "service" and (is_of_stack or alert["Rule"] in {"node-down", "manager-locked"})


FEATURE = Pager
