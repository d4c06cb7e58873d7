"""Users work on their own stacks and try those of others, while their rights come and go."""

import json
import shutil
from itertools import count
from pathlib import Path

from tests.sim.cluster.client import run_command
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.oracles.rights import ACCOUNTS, Rights

_PLACES = {"shop": "/Shared/shop", "bank": "/Shared/bank", "root": "/"}
_TEAMS = {"ops/web": "alice", "money/pay": "bob"}
_ROLES = ("view-only", "restricted-control", "full-control", "on-call")
_IMAGE = "registry.test/base:1"
_HOOKS = "http://hooks.test"
_READING = ("service.create", "stack.deploy")
_LISTS = {
    **{
        f"{kind}s": (f"{kind} ls", f"{kind}.list")
        for kind in ("service", "secret", "config", "network")
    },
    "stacks": ("stack ls", "service.list"),
    "routes": ("route ls", "service.list"),
    "silences": ("alert silence", "alert.list"),
}
"""These show the stack of a collection exactly to those who have the action there."""
_REPORTS = {
    "volumes": ("volume ls --all-nodes", "volume.list"),
    "alerts": ("alert ls --all --format json", "alert.list"),
    "certificates": ("certificate ls", "service.list"),
    "events": ("events --since 1 --until {now}", "service.list"),
    "nodes": ("node ls", "service.list"),
    "collections": ("collection ls", "collection.list"),
    "grants": ("grant ls", "service.list"),
    "whoami": ("access whoami", "service.list"),
}
"""These show it to no others."""
_CREATE = "service create -d --no-resolve-image --name {new}"
_THERE = f"{_CREATE} --collection {{path}} --replicas 0"
_AT_HOME = f"{_CREATE} --collection {{home}} --constraint node.hostname==n1"
_SETTINGS = " ".join(
    f"--label swarm.{setting}"
    for setting in (
        *("drain.delay=1s", "drain.timeout=2s", "endpoint.affinity=source", "file.update=swap"),
        *("file.signal=HUP", "placement.strategy=binpack", "publish.source=local"),
        *("update.canary=false", "update.on-push=true", "update.steps=1", "update.timeout=1m"),
        *("versions.kept=3", "depends.on=db"),
    )
)
_USES = {
    **{
        f"inspects-{kind}": (f"{kind} inspect {{stack}}_web", f"{kind}.inspect")
        for kind in ("service", "secret", "config", "network")
    },
    **{
        f"borrows-{kind}": (
            f"{_AT_HOME} --replicas 0 --{kind} {{stack}}_web {_IMAGE}",
            f"{kind}.use",
        )
        for kind in ("secret", "config", "network")
    },
    "reads-logs": ("service logs {stack}_web", "service.logs"),
    "lists-tasks": ("service ps {stack}_web", "task.list"),
    "explains": ("service explain {stack}_web", "service.explain"),
    "reads-history": ("stack history {stack}", "stack.inspect"),
    "labels": ("service update -d --label-add by={new} {stack}_web", "service.update"),
    "silences": ("alert silence service/{stack}_web --for 300d", "alert.silence"),
    "creates": (
        f"{_THERE} --cap-add CHOWN --ulimit nofile=99 --limit-pids 9 {_IMAGE}",
        "service.create",
    ),
    "creates-secret": ("secret create --collection {path} {new} -", "secret.create"),
    "creates-network": ("network create -d overlay --collection {path} {new}", "network.create"),
    "creates-collection": ("collection create {base}/{new}", "collection.create"),
    "deploys": (
        "stack deploy -d --resolve-image never --collection {path} -c {file} {new}",
        "stack.deploy",
    ),
    "adds-channel": ("alert channel add --collection {path} --url-stdin {new}", "channel.create"),
    "routes": (
        f"{_THERE} --route {{new}}.{{place}}.test:80,issuer=cluster {_IMAGE}",
        "service.create",
    ),
    "binds": (f"{_THERE} --mount type=bind,src=/srv,dst=/srv {_IMAGE}", "host.access"),
    "tunes": (f"{_THERE} --cap-add SYS_ADMIN --sysctl kernel.msgmax=1 {_IMAGE}", "host.access"),
    "limits": (
        f"{_THERE} --limit-cpu 1 --limit-memory 1g --publish 80 --log-driver local {_IMAGE}",
        "service.create",
    ),
    "configures": (f"{_THERE} {_SETTINGS} {_IMAGE}", "service.create"),
    "prioritizes": (f"{_THERE} --label swarm.priority=99 {_IMAGE}", "host.access"),
    "borrows-page": (
        f"{_THERE} --route {{new}}.{{place}}.test:80,maintenance-page=grant-root_web {_IMAGE}",
        "never",
    ),
    "borrows-users": (
        f"{_THERE} --route {{new}}.{{place}}.test:80,issuer=cluster,auth=grant-root_web {_IMAGE}",
        "never",
    ),
    "adds-chat": ("alert channel add --collection {path} --url-stdin {new}-chat", "never"),
    "takes-domain": (f"{_THERE} --route {{new}}.example.com:80 {_IMAGE}", "never"),
    "exceeds-quota": (f"{_CREATE} --collection /Shared/shop --replicas 99 {_IMAGE}", "never"),
    "lifts-quota": ("collection update --quota-tasks none /Shared", "never"),
    "administers": ("user update --admin alice", "never"),
    "reads-token": ("join-token -q manager", "never"),
    "mounts": (f"{_AT_HOME} --mount src={{stack}}-data,dst=/team {_IMAGE}", ""),
}
"""These succeed exactly for those who have the action."""
_WRONG = (
    *("user create ops", "team create missing/web", "team add ops/web missing"),
    *("collection rm /Shared/shop", "collection rm /Shared", "collection create /missing/x"),
    *("role rm view-only", "role create wrong --action swarm.update", "role create on-call"),
    *("org rm ops", "domain rm missing.test", "domain assign shop.test /Shared/bank"),
)


def _draw_change(rng):
    subject = rng.choice((*_TEAMS, "ops", "alice", "bob", "robot"))
    grant = (
        f"{subject} {rng.choice(_ROLES)} {rng.choice(('/Shared/shop', '/Shared/bank', '/Shared'))}"
    )
    team, user = rng.choice(list(_TEAMS)), rng.choice(("alice", "bob"))
    return rng.choice(
        (
            *([f"grant {grant}", f"revoke {grant}"] for _ in range(4)),
            *(
                [f"team {a} {team} {user}", f"team {b} {team} {user}"]
                for a, b in (("add", "remove"), ("remove", "add"))
            ),
            [f"user update --disabled={value} {user}" for value in ("true", "false")],
            [f"role update --action-{verb} secret.list on-call" for verb in ("add", "rm")],
            [f"service rm grant-{rng.choice(list(_PLACES))}-db"],
            [
                rng.choice(
                    (f"withdraw {rng.choice(list(ACCOUNTS))}", "user rm bob", "team rm money/pay")
                )
            ],
            [rng.choice(_WRONG)],
        )
    )


class Grant(Feature):
    """Each of `_PLACES` has a stack, and a volume on every node.

    - `grant HOST admin …` changes rights.
    - `grant HOST CALLER lists KIND` and `grant HOST CALLER USE PLACE` are a user's commands.
    """

    likes = ("pager",)
    rare_states = (
        "a user is denied",
        "a user works in another team's collection",
        "a user's task mounts a team's volume",
        "a revoked credential is rejected",
    )

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        def draw_use():
            use = rng.choice((*_USES, "mounts", "mounts"))
            words = f"{use} {rng.choice(('shop', 'bank', *_PLACES))}"
            if rng.random() < 0.35:
                words = f"lists {rng.choice((*_LISTS, *_REPORTS))}"
            return f"grant {rng.choice(managers)} {rng.choice(('alice', 'bob', *ACCOUNTS))} {words}"

        while True:
            for change in _draw_change(rng):
                uses = (draw_use() for _ in range(3))
                yield "\n".join((f"grant {rng.choice(managers)} admin {change}", *uses))

    def set_up(self):
        cluster, self._rights, self._numbers = self.cluster, Rights(), count()
        self._folder, self._grants, self._authors = cluster.root / "users", {}, {}
        self._are_credentials_current, self._removed = True, set()
        self._folder.mkdir()
        for host in cluster.hosts.values():
            host.on_start.append(self._check_mount)
        for line in (
            *("user create alice", "user create bob", "service-account create robot"),
            *("org create ops", "org create money", *(f"team create {team}" for team in _TEAMS)),
            *(f"collection create /Shared/{name}" for name in ("shop", "bank", "base")),
            "collection update --quota-tasks 90 --quota-ports 50 /Shared",
            "role create on-call --action task.*,service.list,service.inspect,service.logs",
            "role create images --action image.list,image.inspect,image.use",
            *(
                f"grant create --subject {name} --role images --collection /Shared/base"
                for name in ("alice", "bob", "robot")
            ),
            f"image tag --collection /Shared/base web:1 {_IMAGE}",
            *(
                "access update --schedule-on-managers",
                f"alert allow {_HOOKS} ntfys://ntfy.test",
                "web enable",
            ),
        ):
            cluster.require("n1", line)
        for line in (
            *(f"team add {team} {user}" for team, user in _TEAMS.items()),
            "grant ops/web restricted-control /Shared/shop",
            "grant money/pay restricted-control /Shared/bank",
            "grant robot on-call /Shared/bank",
        ):
            self._administer("n1", line.split())
        self._create_credentials()
        for place, path in _PLACES.items():
            self._deploy(place, path)
        own = {"services": {"web": {"image": _IMAGE, "deploy": {"replicas": 0}}}}
        (self._folder / "stack").write_text(json.dumps(own))
        cluster.wait(2)

    def _create_credentials(self):
        for caller, account in ACCOUNTS.items():
            bundle = self._folder / caller
            if caller in _TEAMS.values():
                self.cluster.require("n1", f"client create {caller} --user {account} -o {bundle}")
            else:
                limits = "--role restricted-control --collection /Shared/shop" * (caller == "token")
                token = self.cluster.require(
                    "n1", f"token create {caller} --account {account} {limits}"
                )
                bundle.mkdir()
                (bundle / "token").write_text(token)
                shutil.copy(self._folder / "alice/ca.pem", bundle)
            for fact in (("valid", caller), ("enabled", account)):
                self._rights.record(fact, True)

    def _deploy(self, place, path):
        stack, file, text = f"grant-{place}", self._folder / "stack", self._folder / "text"
        text.write_text("text")
        parts = {"secrets": {"web": {"file": str(text)}}, "networks": {"web": {}}}
        parts["configs"] = parts["secrets"]
        labels = {"swarm.route": f"{stack}.{place}.test:80,issuer=cluster"}
        web = {"image": "web:1", "deploy": {"labels": labels}, **{kind: ["web"] for kind in parts}}
        web["environment"] = {"PASSWORD": f"value-in-{place}"}
        file.write_text(json.dumps({"services": {"web": web}, **parts}))
        mount = f"--mode global --mount src={stack}-data,dst=/team"
        for line in (
            f"domain assign {place}.test {path}",
            f"stack deploy -d --resolve-image never --collection {path} -c {file} {stack}",
            f"{_CREATE.format(new=f'{stack}-db')} --collection {path} {mount} web:1",
            f"alert silence service/{stack}_web --for 300d",
        ):
            self.cluster.require("n1", line)

    def _check_mount(self, config):
        """A team's task leaves a file in its volume, which only those who may use it can find."""
        service = config.name.partition(".")[0]
        for file in (
            Path(mount.source) / "data" for mount in config.mounts if mount.target == "/team"
        ):
            if service not in self._authors:
                file.touch()
            elif file.exists():
                self.cluster.reach("a user's task mounts a team's volume")
                if not self._authors[service]:
                    self.cluster.violate(f"a user exceeds her grants: {service} mounts a volume")

    def announce(self, words):
        self._are_credentials_current &= words[0] != "ca"

    def perform(self, words):
        match words:
            case [host, "admin", *command]:
                self._administer(host, command)
            case [host, caller, "lists", kind]:
                self._list(host, caller, kind)
            case [host, caller, use, place]:
                self._use(host, caller, use, place)

    def _translate(self, words):
        """Return an administrator's command, the facts that it sets, and their new value."""
        line, facts, value = " ".join(words), [], False
        match words:
            case ["grant", subject, role, path]:
                line = f"grant create --subject {subject} --role {role} --collection {path}"
                facts, value = [tuple(words)], True
            case ["revoke", *grant]:
                facts = [("grant", *grant)]
                line = f"grant rm {self._grants.get(facts[0], 'missing')}"
            case ["team", verb, team, user]:
                facts, value = [("member", team, user)], verb == "add"
            case ["user", "update" | "rm", *flags, user]:
                facts, value = [("enabled", user)], flags == ["--disabled=false"]
            case ["role", "update", flag, action, role]:
                facts, value = [(role, action)], flag == "--action-add"
            case ["team", "rm", team]:
                facts = [("member", team, user) for user in _TEAMS.values()]
            case ["withdraw", caller]:
                is_bundle, facts = caller in _TEAMS.values(), [("valid", caller)]
                line = f"client revoke {caller}" if is_bundle else f"token rm {caller}"
        return line, facts, value

    def _administer(self, host, words):
        line, facts, value = self._translate(words)
        outcome, is_exact = self._run(host, line)
        if line in _WRONG and not outcome.code:
            self.cluster.violate(f"a wrong command succeeds: {line}")
        is_possible = not any(name in line for name in (*self._removed, "missing"))
        for fact in facts:
            if outcome.code and is_exact and is_possible and value not in self._rights.facts[fact]:
                self.cluster.violate(f"a valid command failed: {line}: {outcome.errors}")
            if not (outcome.code and is_exact):
                self._rights.record(fact, value, has_succeeded=not outcome.code)
            if words[0] == "grant" and not outcome.code:
                self._grants[fact] = outcome.output.strip()
        if line in {"user rm bob", "team rm money/pay"}:
            self._removed |= {words[2], "grant rm"}

    def _run(self, name, line, caller=""):
        """Return the outcome of a command, and whether only its rights can have made it fail."""
        cluster, host, faults = self.cluster, self.cluster.hosts[name], len(self.cluster.faults)
        was_calm = cluster.is_calm() and host.store and self._are_credentials_current
        text = "ntfys://elsewhere.test/topic" if line.endswith("-chat") else _HOOKS
        outcome = run_command(cluster.loop, host, line, caller and self._folder / caller, text)
        cluster.note(f"exit {outcome.code}", errors=outcome.errors.strip())
        assert outcome.code != 125, outcome.errors
        return outcome, was_calm and faults == len(cluster.faults)

    def _is_stale(self, outcome):
        """A manager without a quorum answers reads by the grants that it knows."""
        return self._rights.has_withdrawals and "may be stale" in outcome.errors

    def _check_text(self, caller, line, action, outcome):
        for place, path in () if self._is_stale(outcome) else _PLACES.items():
            text = outcome.output + outcome.errors * (f"grant-{place}" not in line)
            text = text.replace(f"grant-{place}-data is taken", "")  # A user has guessed that name.
            if f"grant-{place}" in text and not self._rights.allows(any, caller, action, path):
                self.cluster.violate(f"a user sees what is hidden: {caller}: {line}: {outcome}")
            may_read = any(self._rights.allows(any, caller, way, path) for way in _READING)
            if f"value-in-{place}" in text and not may_read:
                self.cluster.violate(f"a user reads a variable: {caller}: {line}: {outcome}")

    def _judge(self, host, caller, line, needs):
        outcome, is_exact = self._run(host, line, caller)
        may, must = (
            all(self._rights.allows(j, caller, *need) for need in needs) for j in (any, all)
        )
        if not outcome.code and not may and not self._is_stale(outcome):
            self.cluster.violate(f"a user exceeds her grants: {caller}: {line}")
        if outcome.code and is_exact:
            is_known = self._rights.allows(any, caller, "", "/")
            self.cluster.reach(
                "a user is denied" if is_known else "a revoked credential is rejected"
            )
            if must:
                self.cluster.violate(f"a user cannot use her grant: {caller}: {line}: {outcome}")
        return outcome, is_exact

    def _list(self, host, caller, kind):
        line, action = (_LISTS | _REPORTS)[kind]
        line = line.format(now=int(self.cluster.hosts[host].clock.wall()))
        outcome, is_exact = self._judge(host, caller, line, [("", "/")])
        self._check_text(caller, line, action, outcome)
        for place, path in _PLACES.items() if is_exact and kind in _LISTS else ():
            if (
                self._rights.allows(all, caller, action, path)
                and f"grant-{place}" not in outcome.output
            ):
                self.cluster.violate(f"a user misses what she may see: {caller}: {line}: {place}")

    def _use(self, host, caller, use, place):
        (line, action), path, new = _USES[use], _PLACES[place], f"grant{next(self._numbers)}"
        home = "/Shared/bank" if caller in {"bob", "robot"} else "/Shared/shop"
        needs = [(action, path)] + [("service.create", home)] * ("{home}" in line)
        may_mount = home == path or self._rights.allows(any, caller, "volume.use", path)
        self._authors[new] = may_mount
        names = {
            "stack": f"grant-{place}",
            "file": self._folder / "stack",
            "base": path.rstrip("/"),
        }
        line = line.format(new=new, path=path, home=home, place=place, **names)
        outcome, is_exact = self._judge(host, caller, line, needs)
        self._check_text(caller, line, "service.list", outcome)
        if not outcome.code and action and path != home:
            self.cluster.reach("a user works in another team's collection")
        if is_exact and caller != "token" and action.startswith(("service.", "host.", "secret.")):
            self._compare_explanation(host, caller, action, path)

    def _compare_explanation(self, host, caller, action, path):
        outcome, is_exact = self._run(host, f"access check {caller} {action} {path}")
        possible = {self._rights.allows(judge, caller, action, path) for judge in (any, all)}
        is_valid = self._rights.facts["valid", caller] == {True}
        if is_exact and is_valid and (not outcome.code) not in possible:
            self.cluster.violate(f"access check is wrong: {caller} {action} {path}: {outcome}")

    def repair_services(self, manager):
        """Remove what users have created: tasks may be rejected, and channels lead nowhere."""
        for kind in ("service", "alert channel"):
            names = self.cluster.require(manager, f"{kind} ls --format {{{{.Name}}}}").split()
            if own := [name for name in names if name.partition("_")[0] in self._authors]:
                self.cluster.require(manager, f"{kind} rm {' '.join(own)}")

    def check(self, manager):
        for caller in ACCOUNTS:
            self._list(manager, caller, "services")
        for place in _PLACES:
            if len(self.cluster.list_running(f"grant-{place}_web.")) != 1:
                yield f"a team's service does not run: {place}"

    def tear_down(self, manager):
        """A new user and a new collection get nothing of their removed namesakes."""
        for line in (
            *("collection create /Shared/old", "user rm alice", "user create alice"),
            "grant create --subject alice --role full-control --collection /Shared/old",
            *("collection rm /Shared/old", "collection create /Shared/old"),
        ):
            self.cluster.require(manager, line)
        self._rights.record(("valid", "alice"), False)
        self._list(manager, "alice", "services")
        for path in ("/Shared/old", "/Shared/shop"):
            if not self.cluster.run(manager, f"access check alice service.list {path}").code:
                self.cluster.violate(f"a grant outlives its user or collection: {path}")


FEATURE = Grant
