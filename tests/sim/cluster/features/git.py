"""The stack `git` follows a repository, whose branches get previews."""

import base64
import hmac
import json
from http import HTTPStatus
from pathlib import Path
from typing import ClassVar, NamedTuple
from unittest import mock

from engine.git.keys import _create_key
from proto.objects import NodeAvailability
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models import deployer
from tests.sim.cluster.models.git import MAIN, Repository
from tests.sim.cluster.models.registry import DOMAIN, get_registry
from tests.sim.cluster.models.user import (
    User,
    agree,
    has_clock_jumped,
    resume_update,
    update_possible,
)
from tests.sim.cluster.models.web import send_request
from tests.sim.cluster.outside import Outage

_TOKEN, _PASSWORD = "token-of-git", "password-of-git"
_HTTPS = "--git https://192.0.2.71/shop.git --token-stdin"
_HOST_KEY = f"192.0.2.71 ssh-ed25519 {base64.b64encode(b'key').decode()}"
_WAYS = {
    "branch": f"{_HTTPS} --branch main",
    "default": f"{_HTTPS} --branch '' --tag '' --account ''",
    "tag": f"{_HTTPS} --tag stable --account git-robot",
    "ssh": "--git git@192.0.2.71:shop.git --known-hosts - --branch main",
    "routed": f"{_HTTPS} --branch main --host git.internal --service web",
    "brief": f"{_HTTPS} --branch main --preview-expiry 10s",
}
_WRONG = (
    *("--branch a --tag b", "--branch a..b", "--git nowhere", "--git https://a:b@192.0.2.71/x"),
    *("--directory ../up", "--preview-limit 0", "--account nobody", "--host *.internal"),
    *("--git git@192.0.2.71:x --token-stdin", "--known-hosts -", "--collection /Missing"),
)
_BRANCHES = ("feature/a", "feature/b", "feature/c")
_KINDS = (*["good"] * 6, "same", "crashing", "invalid", "privileged", "intruding")
_ATTEMPTS = 4
_DAY_SECONDS = 86_400


class _Version(NamedTuple):
    """A compose file. `colors` are the values of the stack's variable with which it may run."""

    number: int
    branch: str
    kind: str
    colors: set

    def is_valid(self, *, is_preview):
        return self.kind in {"good", "crashing"} or (self.kind == "intruding" and not is_preview)

    def write(self):
        web = {
            "image": f"{DOMAIN}/git:{'crashing' if self.kind == 'crashing' else 'good'}",
            "environment": {"VERSION": str(self.number), "COLOR": "${COLOR}"},
            "secrets": ["key"],
        }
        db = {"image": f"{DOMAIN}/git:good", "volumes": ["db:${DATA:-/scratch}"]}
        volume = {"labels": {"swarm.volume.writers": "one"}}
        web |= {"ports": ["8070:80"]} if self.number % 2 else {}
        web |= {"deploy": {"replicas": "many"}} if self.kind == "invalid" else {}
        web |= {"cap_add": ["SYS_ADMIN"]} if self.kind == "privileged" else {}
        volume |= {"name": "git_db"} if self.kind == "intruding" else {}
        services = {"web": web, "db": db} if self.has_database else {"web": web}
        secrets = {"key": {"environment": "KEY"}}
        return json.dumps({"services": services, "volumes": {"db": volume}, "secrets": secrets})

    @property
    def has_database(self):
        return self.number % 3 != 2 or self.kind == "intruding"


def _read_environment(entries):
    return dict(entry.split("=", 1) for entry in entries)


class Git(Feature):
    """The word after `git` names one of the methods `_do_…`, which gets the others."""

    rare_states = (
        *("git: a deployment is cancelled", "git: a deployment is tried again"),
        *("git: a branch waits for a preview", "git: a rollback stays"),
        "git: a commit is reverted",
    )
    procedures: ClassVar = {
        "git-commit": ["cluster 1 0 git", "git push main good"],
        "git-open": ["cluster 1 0 git", "git push feature/a good"],
        "git-close": ["cluster 1 0 git", "git push feature/a good", "git delete feature/a"],
    }

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            host, branch, kind = rng.choice(managers), rng.choice(_BRANCHES), rng.choice(_KINDS)
            follow = f"follow {host} {rng.choice(list(_WAYS))} {rng.choice((0, 1, 1, 2))}"
            push = f"push main {kind} {host}"
            lines = rng.choice(
                (
                    *([push], [f"push main {kind}"], [push, push], [push, "reset"]),
                    *(
                        [f"push {branch} {kind} {host}"],
                        [f"push {name} good" for name in _BRANCHES],
                    ),
                    [f"push {branch} good {host}", f"delete {branch}"],
                    [f"push {branch} good {host}", f"close {host}"],
                    [f"push main good {host}", f"rollback {host}", "push main same"],
                    [f"env {host} {rng.randint(1, 99)}", f"redeploy {host}"],
                    [f"{rng.choice(('unfollow', 'rm', 'stop'))} {host}", follow],
                    *([follow], [f"wrong {host} {rng.choice(_WRONG)}"]),
                    [push, f"server {Outage.draw_words(rng)}"],
                )
            )
            lines += ["verify"] * (rng.random() < 0.3)
            pause = rng.choice(("", "", "wait 0.5\n", "wait 3\n"))
            yield f"\n{pause}".join(f"git {line}" for line in lines)

    def install(self):
        self._repository = Repository(self.cluster.loop, _TOKEN)
        self._registry = get_registry(self.cluster)
        return mock.patch("manager.controllers.git.deployer.bind_socket", deployer.bind_socket)

    def list_models(self, _host):
        return {_create_key: lambda: ("private", "ssh-ed25519 public")}

    def list_programs(self, _host):
        return self._repository.programs | {"node.git.main": deployer.run_deployer}

    def set_up(self):
        cluster = self.cluster
        self._user = User(cluster, self._repository.outage, self._registry.outage)
        self._versions, self._colors, self._states, self._limits = [], {"0"}, set(), set()
        # Versions that a change by hand may have displaced, and commits that may have no preview.
        self._displaced, self._closed = set(), set()
        self._held, self._expires_at = None, cluster.hosts["n1"].clock.wall() + 6 * _DAY_SECONDS
        self._registry.add_image("good", "/web git")
        self._registry.add_image("crashing", "/crash")
        for host in cluster.hosts.values():
            host.on_start.append(self._check_start)
        self._do_push("main", "good")
        cluster.require("n1", "access update --schedule-on-managers")  # Roles change under volumes.
        cluster.require("n1", "stack env set git COLOR=0 DATA=/data")
        cluster.require("n1", "stack env set git KEY --secret", _PASSWORD)
        cluster.require("n1", "stack env set git --previews COLOR=preview KEY=preview")
        self._do_follow("n1", "branch", "2")
        cluster.require("n1", "service-account create git-robot")
        grant = "--subject git-robot --role restricted-control --collection /Stacks/git"
        cluster.require("n1", f"grant create {grant}")

    def perform(self, words):
        if words[0] in {"reset", "follow", "redeploy", "rm", "stop"}:
            self._held = None
        getattr(self, f"_do_{words[0]}")(*words[1:])

    def _do_verify(self):
        """Check a state that later lines would hide."""
        cluster = self.cluster
        if (
            not cluster.faults
            and self._user.is_calm(cluster.loop.time())
            and self._states == {"following"}
        ):
            cluster.wait(6)
            head = self._get_version(self._repository.refs[MAIN])
            found = self._read_deployed(cluster.find_leader().name).get("VERSION")
            is_due = head.is_valid(is_preview=False) and head.number not in self._displaced
            is_due = is_due and head.kind != "crashing"  # The former version may be back.
            wanted = self._held["VERSION"] if self._held else str(head.number) if is_due else found
            if found != wanted and not cluster.faults:
                cluster.violate(f"a stack has the wrong commit after a poll: {found}, not {wanted}")

    def _get_version(self, commit):
        return self._versions[int(self._repository.files[commit]["version"])]

    def _read_source(self, host):
        text = self._user.read(host, "stack source git --format '{{json .}}'")
        return json.loads(text or "{}")

    def _read_deployed(self, host, stack="git"):
        template = "{{json .Spec.TaskTemplate.ContainerSpec.Env}}"
        text = self._user.read(host, f"service inspect -f '{template}' {stack}_web")
        return _read_environment(json.loads(text or "[]"))

    def _do_push(self, branch, kind, webhook_host=""):
        repository, files = self._repository, {}
        if kind != "same":
            self._versions.append(
                new := _Version(len(self._versions), branch, kind, {*self._colors})
            )
            files = {"compose.yaml": new.write(), "version": str(new.number)}
        if branch == "main" and (files or len(self._versions[0].colors) > 1):
            self._held = None
        repository.commit(files, branch)
        repository.refs["refs/tags/stable"] = repository.refs[MAIN]
        if webhook_host and (source := self._read_source(webhook_host)):
            self._notify(webhook_host, "forged", is_valid=False)
            began, polls = self.cluster.loop.time(), repository.polls
            self._notify(webhook_host, source["WebhookSecret"], is_valid=True)
            self.cluster.wait(0.2)
            is_due = source["State"] == "following" and self._user.is_calm(began)
            if is_due and repository.polls == polls:
                self.cluster.violate("a webhook has started no poll")

    def _notify(self, host, secret, *, is_valid):
        url = f"https://{self.cluster.hosts[host].address}:2377/.well-known/swarm/git/git"
        headers = {"X-Gitea-Signature": hmac.digest(secret.encode(), b"{}", "sha256").hex()}
        began = self.cluster.loop.time()
        status = send_request(self.cluster, "POST", url, b"{}", headers).status
        error = "" if status == HTTPStatus.NO_CONTENT else f"status {status}"
        self._user.judge(host, "webhook", began, error, is_valid)

    def _do_reset(self):
        refs = self._repository.refs
        refs[MAIN] = refs["refs/tags/stable"] = self._repository.parents[refs[MAIN]] or refs[MAIN]

    def _do_delete(self, branch):
        self._repository.refs.pop(f"refs/heads/{branch}", None)

    def _do_server(self, *words):
        self._repository.outage.begin(*words)

    def _do_wrong(self, host, *options):
        self._user.run(host, f"stack follow -d git {' '.join(options)}", "text", is_valid=False)

    def _do_follow(self, host, way, limit):
        previews = f"feature/* --preview-limit {limit}" if int(limit) else "''"
        line = f"stack follow -d git --interval 4s {_WAYS[way]} --previews {previews}"
        has_failed = self._user.run(host, line, _HOST_KEY if way == "ssh" else _TOKEN).code
        update_possible(self._states, "following", has_failed=has_failed)
        update_possible(self._limits, int(limit), has_failed=has_failed)
        if way == "brief":
            self._expires_at = 0

    def _has_source(self):
        return agree(state != "absent" for state in self._states)

    def _do_unfollow(self, host):
        outcome = self._user.run(host, "stack unfollow git", is_valid=self._has_source() or None)
        update_possible(self._states, "absent", has_failed=outcome.code)

    def _do_rm(self, host):
        outcome = self._user.run(host, "stack rm git", is_valid=self._has_source() or None)
        update_possible(self._states, "absent", has_failed=outcome.code)

    def _do_stop(self, host):
        """Remove the services as Docker's client does."""
        self._user.run(host, "service rm git_web git_db", is_valid=None)
        self._displaced.update(range(len(self._versions)))
        if self._has_source() is not False:
            self._states.add("stopped")

    def _do_close(self, host):
        for preview in self._read_source(host).get("PreviewStacks", [])[:1]:
            self._closed.update(self._repository.files)
            self._user.run(host, f"stack rm {preview['Stack']}", is_valid=None)

    def _do_env(self, host, color):
        outcome = self._user.run(host, f"stack env set git COLOR={color}")
        update_possible(self._colors, color, has_failed=outcome.code)
        for version in self._versions:
            version.colors.add(color)

    def _has_closed_node(self, host):
        store = self.cluster.hosts[host].store
        nodes = store.view().nodes if store else ()
        return any(node.spec.availability is not NodeAvailability.ACTIVE for node in nodes)

    def _do_redeploy(self, host):
        head = self._get_version(self._repository.refs[MAIN])
        is_valid = head.is_valid(is_preview=False) and self._has_source()
        if head.kind == "crashing" or head.number in self._displaced:
            is_valid = None  # Its rollout fails, or it would undo a rollback.
        if is_valid and self._has_closed_node(host):
            is_valid = None  # It waits for the tasks, whose data may be on that node.
        has_failed = self._user.run(host, "stack redeploy git", is_valid=is_valid).code
        if self._has_source() is not False:
            update_possible(self._states, "following", has_failed=has_failed)
        if not has_failed:
            self._displaced.discard(head.number)
            found = self._read_deployed(host)
            if found and (int(found["VERSION"]), found["COLOR"] in self._colors) != (
                head.number,
                1,
            ):
                self.cluster.violate(f"a redeployment has not had its effect: {found}")

    def _do_rollback(self, host):
        self.cluster.wait(1.5)
        source, self._held = self._read_source(host), None
        self._displaced.update(range(len(self._versions)))
        has_failed = self._user.run(host, "stack rollback -d git", is_valid=None).code
        if source and not (has_failed or source["Pending"]):
            last = source["LastDeployment"] or {}
            if (last.get("Commit"), last.get("State")) == (self._repository.refs[MAIN], "deployed"):
                self._held = self._read_deployed(host)

    def _check_start(self, config):
        for mount in config.mounts if config.name.startswith("git-feature") else ():
            if mount.target == "/scratch":  # An empty volume would skip the trash anyway.
                Path(mount.source, "rows").touch()
        stack, is_web, _ = config.name.partition("_web.")
        if not (is_web and stack.startswith("git")):
            return
        found, is_preview = _read_environment(config.env), stack != "git"
        version = self._versions[int(found["VERSION"])]
        is_own = version.branch == "main" or version.branch.replace("/", "-") in stack
        if not (is_own and version.is_valid(is_preview=is_preview)):
            self.cluster.violate(f"a stack runs the wrong commit: {stack} has {version}")
        if found["COLOR"] not in ({"preview"} if is_preview else version.colors):
            self.cluster.violate(f"a stack has the wrong variables: {stack} has {found}")

    def check(self, manager):
        source = self._read_source(manager) or {"State": "absent", "PreviewStacks": []}
        if source["State"] not in self._states:
            yield f"a stack does not follow as told: {source['State']}, not {sorted(self._states)}"
        if self._held:
            self.cluster.reach("git: a rollback stays")
            if (found := self._read_deployed(manager)) != self._held:
                yield f"a rollback was undone: {found}, not {self._held}"
        if source["State"] == "following":
            if source["Error"] or source["Pending"]:
                yield f"a repository is not polled: {source['Error']}"
            yield from self._check_stack(manager, "git", self._repository.refs[MAIN])
            yield from self._check_previews(manager, source)
        yield from self._check_gone(manager, [row["Stack"] for row in source["PreviewStacks"]])

    def _check_previews(self, manager, source):
        refs, limit = self._repository.refs, source["PreviewsMax"] if source["Previews"] else 0
        heads = {name: refs[ref] for name in _BRANCHES if (ref := f"refs/heads/{name}") in refs}
        present = {row["Branch"]: row["Stack"] for row in source["PreviewStacks"]}
        due = {name for name, head in heads.items() if head not in self._closed}
        if self.cluster.hosts[manager].clock.wall() > self._expires_at:
            due.clear()
        if source["WaitingBranches"]:
            self.cluster.reach("git: a branch waits for a preview")
        if limit not in self._limits or len(present) > (2 if limit else 0):
            yield f"the limit of previews is wrong: {limit}, with {present}"
        if present.keys() - heads.keys() or (due - present.keys() and len(present) < limit):
            yield f"the previews do not match the branches: {present}, for {list(heads)}"
        if present and source["PreviewSeconds"] < 60 and not has_clock_jumped(self.cluster):
            yield f"a preview does not expire: {present}"
        for branch, stack in present.items():
            yield from self._check_stack(manager, stack, heads[branch])

    def _check_stack(self, manager, stack, head):
        cluster, version = self.cluster, self._get_version(head)
        rows = cluster.list(manager, f"stack deployments {stack}")
        if any(row["State"] == "cancelled" for row in rows):
            cluster.reach("git: a deployment is cancelled")
        if any(row["Cause"] == "retry" for row in rows):
            cluster.reach("git: a deployment is tried again")
        if not rows or not head.startswith(rows[0]["Commit"]) or not rows[0]["FinishedAt"]:
            yield f"the newest commit is not deployed: {stack} has {rows[:1]}"
        log = cluster.require(manager, f"stack deployments {stack} --logs {rows[0]['ID']}")
        if _TOKEN in log or _PASSWORD in log:
            yield f"a log shows a secret: {stack}"
        results = [row["State"] for row in rows[:_ATTEMPTS]]
        is_displaced = stack == "git" and version.number in self._displaced
        if not version.is_valid(is_preview=stack != "git"):
            if results[0] not in {"failed", "cancelled"}:
                yield f"an invalid commit is not refused: {stack} has {rows[0]}"
            deployed = [row["Commit"] for row in rows if row["State"] == "deployed"]
            if deployed and not self._displaced:
                last = next(c for c in self._repository.files if c.startswith(deployed[0]))
                yield from self._check_running(manager, stack, self._get_version(last))
        elif not is_displaced and results != ["failed"] * _ATTEMPTS:
            if results[0] not in {"deployed", "unchanged"}:
                yield f"a good commit is not deployed: {stack} has {rows[0]}"
            yield from self._check_running(manager, stack, version)

    def _check_running(self, manager, stack, version):
        cluster, deployed = self.cluster, self._read_deployed(manager, stack)
        if version.kind == "crashing" and deployed.get("VERSION") != str(version.number):
            cluster.reach("git: a commit is reverted")
            if self._versions[int(deployed["VERSION"])].kind == "crashing":
                yield f"a service was reverted to a version that has never worked: {stack}"
        elif deployed.get("VERSION") != str(version.number):
            yield f"a stack does not have its commit: {stack} has {deployed}, not {version}"
        if version.kind == "crashing":
            return  # The tasks of a removed service stay until the others work.
        resume_update(cluster, manager, f"{stack}_web")
        if len(cluster.list_running(f"{stack}_db.")) != version.has_database:
            yield f"a stack does not have the services of its commit: {stack}, {version}"
        running = [_read_environment(c.config.env) for c in cluster.list_running(f"{stack}_web.")]
        if [e["VERSION"] for e in running] != [deployed["VERSION"]]:
            yield f"a stack does not run its commit: {stack} has {running}, not {version}"

    def _check_gone(self, manager, previews):
        kinds = ("service", "network", "secret", "collection", "service-account", "grant", "domain")
        volumes = ("volume ls --all-nodes", "volume trash ls")
        for line in ("stack source", *volumes, *(f"{kind} ls" for kind in kinds)):
            for row in self.cluster.require(manager, line).splitlines():
                if "git-feature" in row and not any(stack in row for stack in previews):
                    yield f"a preview has left something behind: {line}: {row}"

    def summarize(self, manager):
        stacks = [row["Stack"] for row in self.cluster.list(manager, "stack source")]
        return [
            (stack, row["Commit"], row["Revision"])
            for stack in stacks
            for row in self.cluster.list(manager, f"stack deployments {stack}")
            if row["State"] != "failed"
        ]

    def tear_down(self, manager):
        self._do_rm(manager)

    def check_leftovers(self, manager):
        if len(self._repository.files) > 1:
            yield from self._check_gone(manager, [])
        if left := list(self.cluster.hosts[manager].config.state_dir.glob("git/*")):
            yield f"a checkout is left over: {left}"


FEATURE = Git
