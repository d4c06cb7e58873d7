"""Makes all changes of a deployment in one transaction. Pure apart from the transaction.

A dry run is the same function on a transaction that is never proposed, so it finds the same
problems and the same changes. Problems are collected, so that the user learns all of them at once.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from manager.allocator.endpoints import allocate_endpoint
from manager.allocator.growth import check_capacity
from manager.allocator.networks import create_network
from manager.control.admission import placed, require_on_named, with_spec
from manager.control.deployments.request import Deployment, WantedService, refuse
from manager.control.files.contents import (
    content_of,
    give_contents,
    is_borrowed,
    is_superseded,
    keep_content,
    set_content,
)
from manager.control.files.control import KINDS, check_file_spec
from manager.control.networks import check_network_spec, note_on
from manager.control.services.control import (
    delete_service,
    warn_of_no_failover,
    write_creation,
    write_update,
)
from manager.control.specs import oneoffs, service_changes
from manager.control.specs.advice import warn_of_kept_ports, warn_of_spec
from manager.control.specs.authorization import authored, shown_network
from manager.control.specs.data import name_volumes
from manager.control.specs.image_pinning import pinned, source_notes
from manager.control.specs.registry_auth import AuthSource
from manager.control.specs.routes import refuse_conflicts, refuse_new_errors
from manager.control.stacks import defaults, obstacles
from manager.control.stacks.projects import find_stranded_volumes, judge_project
from manager.control.stacks.specs import SpecChecks, merged_spec, with_files
from manager.store import Transaction, View
from manager.store.services.privileges import refuse_disallowed
from manager.store.services.retiring import find_revivable, retire_service
from manager.store.tasks.completion import find_final_failure, find_one_offs, is_server
from manager.store.volumes.locations import has_volumes
from manager.store.volumes.replicated.rows import find_volume
from proto.errors import (
    DeniedError,
    InvalidError,
    ResourceExhaustedError,
    SwarmError,
)
from proto.ids import NetworkID, ServiceID, new_id
from proto.objects import (
    Config,
    File,
    FileSpec,
    NetworkSpec,
    RetiringService,
    Secret,
    Service,
    ServiceSpec,
    StackProject,
    is_job,
    with_contents,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.consequences import Harm
from proto.services.schedules import schedule_of
from proto.text import printable

if TYPE_CHECKING:
    from manager.control.specs.together import Homes
    from manager.trust.review import Review

replace = msgspec.structs.replace


class Applied(NamedTuple):
    """What a deployment has done, besides what the states of its stack show.

    Attributes:
        followers: the services of other stacks, or of none, that get new contents of its files.
        project, question: as in `manager.control.stacks.projects.Verdict`.
        together: the nodes of the services that have bind mounts.
    """

    followers: list[ServiceID]
    warnings: list[str]
    project: StackProject | None = None
    question: str = ""
    together: Homes | None = None


def apply_deployment(
    tx: Transaction,
    deployment: Deployment,
    checks: SpecChecks,
    rng: random.Random,
    review: Review | None = None,
) -> Applied:
    """Create, update and remove the objects of a stack.

    Raises:
        InvalidError: with all problems. The transaction must then be discarded.
    """
    return _Application(tx, deployment, checks, rng, review).run()


def service_named(view: View, name: str) -> Service | None:
    """Return the service with a name, in any case."""
    return next(view.services.find("name", name), None)


class _Application:
    def __init__(
        self,
        tx: Transaction,
        deployment: Deployment,
        checks: SpecChecks,
        rng: random.Random,
        review: Review | None,
    ) -> None:
        self._tx = tx
        self._review = review
        self._deployment = deployment
        self._stack = deployment.stack
        self._checks = checks
        self._rng = rng
        self._problems: list[str] = []
        self._warnings = list(deployment.warnings)
        # The kinds and names of objects with problems. Their users are not reported as well.
        self._failed: set[tuple[str, str]] = set()
        self._contents: dict[str, int] = {}
        # The contents that users have given to files, and that stay in the place of the stack's.
        self._kept: dict[str, int] = {}
        self._changed_files: list[File] = []
        self._routed: list[tuple[ServiceSpec, ServiceSpec | None]] = []
        self._is_denied = False
        self._specs = {spec.name: spec for spec in deployment.list_specs()}
        self._homes = _plan_homes(tx, deployment)
        self._has_defaults = deployment.project is not None and not deployment.restores
        self._servers = defaults.list_servers(deployment) if self._has_defaults else set()
        # The services that await each one-off service, and the names of all that have changed.
        self._one_offs: dict[str, set[str]] = {}
        self._changed: set[str] = set()
        self._one_off_updates: list[tuple[Service, ServiceSpec, WantedService]] = []

    def run(self) -> Applied:
        tx, deployment = self._tx, self._deployment
        specs = [wanted.spec for wanted in deployment.services]
        own = sorted(tx.services.find("stack", self._stack), key=lambda row: row.spec.name)
        verdict = judge_project(tx, deployment)
        self._problems += verdict.problems
        self._warnings += self._homes.notes if self._homes else []
        self._problems += obstacles.volume_obstacles(
            (row.spec for row in own), specs, self._stack, lambda name: bool(find_volume(tx, name))
        )
        for name in deployment.external_networks:
            self._attempt("network", name, self._check_external, name)
        # A subnet from the pool must not take the place of one that the file names.
        for network in sorted(deployment.networks, key=lambda spec: not spec.subnets):
            self._attempt("network", network.name, self._put_network, network)
        for secret in deployment.secrets:
            self._attempt("secret", secret.name, self._put_file, Secret, secret)
        for config in deployment.configs:
            self._attempt("config", config.name, self._put_file, Config, config)
        names = {spec.name.lower() for spec in specs}
        others = [service for service in own if service.spec.name.lower() not in names]
        pruned = [service for service in others if deployment.removes(service.spec.name)]
        self._check_capacity(specs, {service.spec.name for service in pruned})
        for service in pruned:
            delete_service(tx, service)
            retire_service(tx, service)
        self._release_moving_ports(specs)
        self._put_services([row for row in others if not deployment.removes(row.spec.name)])
        # Only now, since a route may move from one service of the stack to another.
        for spec, former in self._routed:
            self._attempt("service", spec.name, self._check_routes, spec, former)
        if not own:
            self._problems += dict.fromkeys(find_stranded_volumes(tx, deployment))
        followers = self._update_other_users(names)
        refuse(self._stack, self._problems, is_denied=self._is_denied)
        for service in sorted(tx.services.find("stack", self._stack), key=lambda s: s.spec.name):
            self._warnings += warn_of_no_failover(tx, service) if tx.shows(service) else []
        deployed = filter(None, (service_named(tx, spec.name) for spec in specs))
        for name, text in warn_of_kept_ports(tx, deployed).items():
            self._warnings.append(f"service {name}: {text}")
        warnings = self._warnings + self._warn_of_volumes(own, pruned)
        return Applied(followers, warnings, verdict.project, verdict.question, self._homes)

    def _put_services(self, omitted: list[Service]) -> None:
        services = self._deployment.services
        specs = (*(row.spec for row in omitted), *self._deployment.list_specs())
        self._one_offs = find_one_offs(self._stack, specs)
        for wanted in sorted(services, key=_has_dynamic_port):
            self._attempt("service", wanted.spec.name, self._put_service, wanted)
        # Only now is it known which of the services that await them have changed.
        for service, spec, wanted in self._one_off_updates:
            self._attempt("service", spec.name, self._update_one_off, service, spec, wanted)
        oneoffs.retry_gated_updates(self._tx, self._stack)

    def _warn_of_volumes(self, before: list[Service], pruned: list[Service]) -> list[str]:
        tx, former = self._tx, {service.id: service for service in before}
        present = sorted(tx.services.find("stack", self._stack), key=lambda row: row.spec.name)
        if not any(has_volumes(tx, service.spec) for service in (*present, *pruned)):
            return []
        from manager.store.volumes.specs import deployment as deployed_volumes  # noqa: PLC0415 -- only then

        changed = (
            row for row in present if deployed_volumes.changes_volumes(tx, row, former.get(row.id))
        )
        return deployed_volumes.warn_of_splits(tx, changed)

    def _attempt(self, noun: str, name: str, step: Callable[..., str], *arguments: object) -> None:
        """Run a step for one object, which returns its problem or raises it."""
        try:
            problem = step(*arguments)
        except SwarmError as error:
            problem = error.message
            self._is_denied |= isinstance(error, DeniedError) and self._tx.caller is not None
        if problem:
            self._failed.add((noun, name))
            is_named = problem.startswith((f"{noun} {name}", f'{noun} "{name}"'))
            self._problems.append(
                problem if is_named else f"{noun} {printable(name, 100)}: {problem}"
            )

    def _check_capacity(self, specs: list[ServiceSpec], pruned: set[str]) -> None:
        """End at once if the tasks cannot all get addresses: each service would report that."""
        targets = {attachment.target for spec in specs for attachment in spec.task.networks}
        if self._tx.caller is not None and not all(
            shown_network(self._tx, name) for name in targets
        ):
            return  # The size of a hidden network must not show; its services report it as missing.
        try:
            check_capacity(self._tx, specs, pruned)
        except ResourceExhaustedError as error:
            refuse(self._stack, [*self._problems, error.message])
        except InvalidError:
            return  # A service has an invalid constraint, which its own validation reports.

    def _check_routes(self, spec: ServiceSpec, former: ServiceSpec | None) -> str:
        refuse_conflicts(self._tx, spec, former)
        refuse_new_errors(self._tx, spec, former)
        return ""

    def _check_external(self, name: str) -> str:
        if shown_network(self._tx, name) is None:
            return (
                f'network "{name}" is declared as external, but could not be found. You need to '
                "create a swarm-scoped network before the stack is deployed"
            )
        return ""

    def _put_network(self, spec: NetworkSpec) -> str:
        tx = self._tx
        row = next(tx.networks.find("name", spec.name), None)
        if row is None:
            check_network_spec(spec)
            create_network(tx, NetworkID(new_id(self._rng)), spec, placed(tx, "network", spec))
            self._warnings += filter(None, [note_on(spec)])
            return ""
        require_on_named(tx, row, "create")
        problem = obstacles.foreign("network", row.spec, self._stack)
        if problem := problem or obstacles.network_obstacle(tx, row, spec, self._stack):
            return problem
        changed = replace(
            row.spec, labels=spec.labels, is_attachable=spec.is_attachable, options=spec.options
        )
        if changed != row.spec:
            check_network_spec(changed)
        tx.update(with_spec(tx, "network", row, changed))
        return ""

    def _put_file[F: (Secret, Config)](self, kind: type[F], spec: FileSpec) -> str:
        tx, noun = self._tx, KINDS[kind].noun
        check_file_spec(spec, KINDS[kind])
        stored = replace(spec, data=b"")
        row = next(tx.table(kind).find("name", spec.name), None)
        if row is not None:
            is_own = row.spec.labels.get(NAMESPACE_LABEL, self._stack) == self._stack
            require_on_named(tx, row, "update" if is_own else "use")
        if row is None:
            collection = placed(tx, noun, stored)
            row = tx.create(kind(id=new_id(self._rng), spec=stored, collection=collection))
            keep_content(tx, row.id, row.content, spec.data)
        elif is_borrowed(tx, noun, row, self._stack, spec.data):
            self._warnings.append(
                f"{noun} {spec.name} belongs to stack {row.spec.labels[NAMESPACE_LABEL]}, and is "
                "used as it is: declare it as external"
            )
        elif replace(row.spec, labels=spec.labels) != stored:
            return (
                f"{noun} {row.spec.name}: only the labels and the content can be changed: give it "
                "a new name in the file"
            )
        else:
            row = tx.update(with_spec(tx, noun, row, stored))
            if self._keeps_newer(row, spec.data):
                self._kept[row.id] = row.content
                self._warnings.append(
                    f"{noun} {spec.name} keeps the content that it was given by hand, since its "
                    f"file is as before; --accept {Harm.REVERT_SECRET} returns to the file's"
                )
            elif row.is_unfinished or spec.data != content_of(tx, row.id, row.content):
                row = set_content(tx, row, spec.data)
                self._changed_files.append(row)
            if row.superseded_digest and row.id not in self._kept and not self._deployment.restores:
                row = tx.update(replace(row, superseded_digest=""))
        self._contents[row.id] = row.content
        return ""

    def _keeps_newer(self, row: File, data: bytes) -> bool:
        """Tell whether a deployment would only undo a `secret update`, as after a leak."""
        is_accepted = Harm.REVERT_SECRET in self._deployment.consent.accepted
        return is_superseded(self._tx, row, data) and not is_accepted

    def _release_moving_ports(self, specs: Iterable[ServiceSpec]) -> None:
        """Take ports from services of the stack that give them up to others, whatever the order."""
        tx = self._tx
        chosen = {spec.name: _chosen_ports(spec) for spec in specs}
        claimed = set().union(*chosen.values())
        for name, ports in chosen.items():
            service = service_named(tx, name)
            if service is None or obstacles.foreign("service", service.spec, self._stack):
                continue
            # A port that the manager chose is not given up.
            given_up = (_chosen_ports(service.spec) - ports) & claimed
            if given_up:
                kept = tuple(
                    port
                    for port in service.endpoint.ports
                    if (port.protocol, port.published_port) not in given_up
                )
                tx.update(replace(service, endpoint=replace(service.endpoint, ports=kept)))

    def _put_service(self, wanted: WantedService) -> str:
        tx = self._tx
        service = service_named(tx, wanted.spec.name)
        former = None if service is None else service.spec
        if service is not None:
            require_on_named(tx, service, "update")
            problem = obstacles.foreign("service", service.spec, self._stack) or (
                obstacles.mode_obstacle(
                    service, wanted.spec, is_rollback=bool(self._deployment.restores)
                )
            )
            if problem:
                return problem
        if not self._deployment.restores and (problem := self._checks.problem(wanted, former)):
            return problem
        if self._failed and not self._failed.isdisjoint(_references(wanted.spec)):
            return ""
        if service is not None and wanted.holds_image:
            wanted, note = defaults.hold_image(
                tx, wanted, service, only_databases=self._deployment.project is None
            )
            self._warnings += filter(None, [note])
        spec = with_files(tx, merged_spec(wanted, former), self._contents)
        if self._has_defaults and spec.name not in self._servers:
            spec = defaults.end_on_exit(spec, former)
        spec = spec if self._homes is None else self._homes.apply(spec)
        spec = with_contents(spec, self._kept) if self._kept else spec
        if not self._deployment.restores:
            spec = pinned(tx, spec, former, is_deployment=not wanted.keeps_image)
            self._warnings += source_notes(spec, former)
        elif former is not None:
            # A revision names its networks, so an unchanged template would look like a new one.
            spec = service_changes.completed_spec(tx, spec, former)
        spec = name_volumes(tx, spec, self._specs)
        spec = authored(
            *(tx, spec, former),
            is_rollback=bool(self._deployment.restores and former),
            review=self._review,
            auth_for=partial(service_changes.auth_after, service, wanted.registry_auth),
            defers_conflicts=True,
            is_unbuilt=wanted.is_unbuilt,
        )
        self._routed.append((spec, former))
        self._warnings += warn_of_spec(tx, spec)
        if service is None:
            self._create_service(spec, wanted)
        else:
            self._update_service(service, spec, wanted)
        return ""

    def _create_service(self, spec: ServiceSpec, wanted: WantedService) -> None:
        tx = self._tx
        refuse_disallowed(tx, spec)
        auth = None if isinstance(wanted.registry_auth, AuthSource) else wanted.registry_auth
        if revived := find_revivable(tx, spec):
            tx.delete(RetiringService, revived.id)
        service_id = ServiceID(revived.id if revived else new_id(self._rng))
        service = service_changes.created(
            tx, service_id, spec, version=tx.version, registry_auth=auth
        )
        if revived:
            endpoint = allocate_endpoint(tx, service_id, service.spec, revived.endpoint)
            service = replace(service, endpoint=endpoint)
        self._changed.add(spec.name)
        self._warnings += write_creation(tx, self._plan_run(service), is_deployment=True)

    def _mark_one_off(self, service: Service) -> Service:
        return replace(service, is_one_off=service.spec.name in self._one_offs)

    def _plan_run(self, service: Service) -> Service:
        service = self._mark_one_off(service)
        skips = self._deployment.skips_one_offs and not is_server(self._tx, service)
        return oneoffs.skip_run(service) if skips else service

    def _update_service(self, service: Service, spec: ServiceSpec, wanted: WantedService) -> None:
        tx, auth = self._tx, wanted.registry_auth
        spec = service_changes.completed_spec(tx, spec, service.spec)
        is_same = replace(spec, left_out=service.spec.left_out) == service.spec
        is_same = is_same and (isinstance(auth, AuthSource) or auth == service.registry_auth)
        if not is_same:
            self._changed.add(spec.name)
        if (marked := self._mark_one_off(service)) != service:
            service = tx.update(marked)
        if spec.name in self._one_offs:
            self._one_off_updates.append((service, spec, wanted))
        elif self._has_defaults and defaults.has_ended(tx, service):
            self._write_service(service, oneoffs.force_run(spec), wanted)
        elif not is_same or self._runs_again(spec):
            self._write_service(service, spec, wanted)
        elif (status := service.update_status) and status.rollback_cause and status.completed_at:
            # The files name the version to which it has gone back, so the alert is over.
            tx.update(replace(service, update_status=replace(status, rollback_cause="")))

    def _runs_again(self, spec: ServiceSpec) -> bool:
        """Tell whether a spec is that of a job, which each deployment runs again, as in Docker."""
        is_plain_job = is_job(spec.mode) and schedule_of(spec.labels) is None
        return is_plain_job and not self._deployment.restores

    def _update_one_off(self, service: Service, spec: ServiceSpec, wanted: WantedService) -> str:
        is_due = not self._changed.isdisjoint({spec.name, *self._one_offs[spec.name]})
        if self._deployment.skips_one_offs:
            # Below the level that can skip a run, a rollback at least forces none.
            is_due = is_due and (service.is_one_off or spec.name in self._changed)
        elif self._runs_again(spec) or find_final_failure(self._tx, service):
            is_due = True
        else:
            is_due = is_due or oneoffs.is_due_again(self._tx, service)
        if is_due:
            self._write_service(service, oneoffs.force_run(spec), wanted)
        return ""

    def _write_service(self, service: Service, spec: ServiceSpec, wanted: WantedService) -> None:
        tx, auth = self._tx, wanted.registry_auth
        service = tx.services.get(service.id) or service
        refuse_disallowed(tx, spec, service.spec)
        changed = service_changes.updated(tx, service, spec, version=tx.version, registry_auth=auth)
        changed = self._plan_run(service_changes.deployed(service, changed))
        self._warnings += write_update(tx, changed, is_deployment=True)

    def _update_other_users(self, deployed_names: set[str]) -> list[ServiceID]:
        """Give new contents to services outside the deployment; return those of other stacks."""
        tx = self._tx
        numbers = {file.id: file.content for file in self._changed_files}
        followers = []
        for service in tx.services if numbers else ():
            if service.spec.name.lower() in deployed_names:
                continue
            try:
                is_changed = give_contents(tx, service.id, numbers)
            except SwarmError as error:
                problem = f"service {service.spec.name}: {error.message}"
                hidden = "a service in another collection cannot take the new contents"
                self._problems.append(problem if tx.shows(service) else hidden)
                continue
            if (
                is_changed
                and tx.shows(service)
                and service.spec.labels.get(NAMESPACE_LABEL) != self._stack
            ):
                followers.append(service.id)
        return sorted(followers)


def _plan_homes(view: View, deployment: Deployment) -> Homes | None:
    mounts = (mount for row in deployment.services for mount in row.spec.task.container.mounts)
    if not any(mount.type == "bind" for mount in mounts):
        return None
    from manager.control.specs.together import Request, plan_homes  # noqa: PLC0415 -- only then

    specs = [wanted.spec for wanted in deployment.services]
    former = list(view.services.find("stack", deployment.stack))
    is_project = deployment.project is not None
    return plan_homes(
        view, Request(specs, former, deployment.paths, deployment.uploads, is_project)
    )


def _chosen_ports(spec: ServiceSpec) -> set[tuple[str, int]]:
    ports = spec.endpoint.ports if spec.endpoint else ()
    return {(port.protocol, port.published_port) for port in ports if port.published_port}


def _has_dynamic_port(wanted: WantedService) -> bool:
    """Sort such services last, so that they get no number that the file gives to another."""
    endpoint = wanted.spec.endpoint
    return endpoint is not None and any(not port.published_port for port in endpoint.ports)


def _references(spec: ServiceSpec) -> set[tuple[str, str]]:
    container = spec.task.container
    return {
        *(("network", attachment.target) for attachment in spec.task.networks),
        *(("secret", secret.secret_name) for secret in container.secrets),
        *(("config", config.config_name) for config in container.configs),
    }
