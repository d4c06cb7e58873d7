"""The handler that lists applications."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial, reduce

from aiohttp import web
from msgspec.structs import replace

from engine.fairness.admission import run_in_thread
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from engine.observability.applications import remedies
from engine.observability.applications.facts import Signals, collect_facts
from engine.observability.applications.stacks import Delivery, describe_backup, describe_delivery
from engine.proxy.listing import RecentRequests, describe_routes
from engine.routes.cluster.hidden_nodes import replace_hidden_names
from engine.routes.cluster.nodes import hidden_nodes
from engine.routes.services.tasks import task_explainer
from engine.routes.services.waits import read_shown_reason
from manager.access.places import collection_of_service
from manager.alerts.messages import format_time
from manager.backups.binds import find_users
from manager.control.admission import knows_stack
from manager.orchestrator.wait_listing import list_waits
from manager.proxy.table import proxy_settings
from manager.store.tasks.slots import is_wanted
from proto.ids import NodeID
from proto.objects import Alert, BackupSet, ReplicatedMode, Service, StackSource, WaitKind
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.outcomes import RATE_SECONDS
from proto.routing.proxywire import WireRoute
from proto.routing.traffic import Traffic
from proto.services.applicationwire import (
    WireApplication,
    WireApplicationService,
    WireRemedy,
    convert_state,
)
from proto.services.schedules import schedule_of
from proto.services.states import (
    DeliveryFacts,
    ServiceFacts,
    ServiceState,
    decide_address_state,
    decide_application_state,
    decide_state,
    rank_state,
)

_OFF = "the proxy is not enabled"
WAITS_LISTED_MAX = 50
"""For how many services of a request the orchestrator is asked what they wait for."""


class _Survey:
    """One request's snapshot. What only the leader's loop may read is copied at once."""

    def __init__(self, request: web.Request) -> None:
        control = backend_of(request).control()
        self.view, self.now = control.view(), request.app[CLOCK].wall()
        self.rights, self.visibility = rights_of(request), visibility_of(request)
        self.stack, services = _choose_services(request, self)
        describe = partial(resource_of, "service")
        self.services = list(self.visibility.rows_in(services, describe, collection_of_service))
        routed = self.view.services.find_ids("routed", True)
        failing = control.list_failing_routes()
        self.requests = {
            s.id: RecentRequests(control.recent_traffic(s.id), {}, failing, shows_tasks=False)
            for s in self.services
            if s.id in routed
        }
        self.outcomes = {s.id: control.read_outcome(s) for s in self.services if s.id in routed}
        self.hidden = hidden_nodes(request)
        self.explain = task_explainer(control, self.hidden)
        self.passes_left = WAITS_LISTED_MAX
        self.alerts: dict[str, list[Alert]] = defaultdict(list)
        self.routes: dict[str, list[WireRoute]] = defaultdict(list)
        self.sets: dict[str, list[BackupSet]] = defaultdict(list)

    def list_applications(self) -> list[WireApplication]:
        for alert in self.view.table(Alert):
            if alert.is_present:
                self.alerts[alert.subject].append(alert)
        is_on = proxy_settings(self.view) is not None
        for route in describe_routes(self.view, self.requests, self.now, is_admin=False):
            self.routes[route.service_id].append(route if is_on else replace(route, error=_OFF))
        for row in self.view.table(BackupSet):
            users = find_users(self.view, row) if row.is_bind and row.labels else row.users
            for user in users if row.is_present else ():
                self.sets[user.service_id].append(row)
        stacks: dict[str, list[Service]] = {
            source.id: []
            for source in self.view.table(StackSource)
            if self.stack in {None, source.id} and self._may_inspect(source.id, source.collection)
        }
        found = []
        for service in sorted(self.services, key=lambda service: service.spec.name):
            if stack := service.spec.labels.get(NAMESPACE_LABEL):
                stacks.setdefault(stack, []).append(service)
            else:
                found.append(self._describe("", [service]))
        found += [self._describe(stack, services) for stack, services in stacks.items()]
        return sorted(found, key=lambda row: (row.name, row.kind))

    def _may_inspect(self, stack: str, collection: str) -> bool:
        return self.rights.allows("stack.inspect", collection) and knows_stack(self.view, stack)

    def _describe(self, stack: str, services: Sequence[Service]) -> WireApplication:
        source = self.view.table(StackSource).get(stack)
        places = [
            *map(collection_of_service, services[:1]),
            *([source.collection] if source else []),
        ]
        collection = places[0]
        delivery = describe_delivery(self.view, stack) if stack else Delivery()
        if stack and not self._may_inspect(stack, places[-1]):
            activity, failure, error = delivery.facts
            failure = failure and "its last deployment has failed"
            error = error and "its repository cannot be read"
            delivery = Delivery(DeliveryFacts(activity, failure, error))
        described = [self._describe_service(service) for service in services]
        states = {row.name: state for row, state in described}
        recent = (self.requests[s.id].traffic.values() for s in services if s.id in self.requests)
        traffic = reduce(Traffic.plus, (one for many in recent for one in many), Traffic())
        backed = [
            s for s in services if self.rights.allows("backup.list", collection_of_service(s))
        ]
        sets = [row for service in backed for row in self.sets.get(service.id, ())]
        addresses = [
            decide_address_state(
                state,
                route.error,
                route.healthy_tasks,
                route.certificate.state if route.certificate else None,
            )
            for row, state in described
            for route in self.routes.get(row.id, ())
        ]
        return WireApplication(
            name=stack or services[0].spec.name,
            kind="stack" if stack else "run" if services[0].run_of else "service",
            collection=collection,
            state=convert_state(decide_application_state(states, delivery.facts)),
            services=tuple(row for row, _ in described),
            address_state=convert_state(min(addresses, key=rank_state)) if addresses else None,
            commit=delivery.commit,
            revision=delivery.revision,
            requests_per_second=traffic.requests / RATE_SECONDS,
            error_ratio=traffic.error_ratio,
            backup=describe_backup(self.view, backed, sets, self.now),
        )

    def _describe_service(self, service: Service) -> tuple[WireApplicationService, ServiceState]:
        collection, routes = collection_of_service(service), self.routes.get(service.id, [])
        alerts = self.alerts.get(f"service/{service.spec.name}", [])
        signals = Signals(
            alerts=[alert for alert in alerts if alert.collection == collection],
            route_errors=[route.error for route in routes if route.error],
            route_failures=[f"{r.host}{r.path}: {r.failure}" for r in routes if r.failure],
            shows_alerts=self.rights.allows("alert.list", collection),
            shows_tasks=self.visibility.shows(
                Resource("task", "", "", service.spec.labels, collection)
            ),
            explain=self.explain,
        )
        facts, task_id = collect_facts(self.view, service, signals, self.now)
        if facts.running < facts.desired or facts.update:
            facts = facts._replace(waits=tuple(self._list_waits(service, signals)))
        lost, ways = self._find_lost_volume(service, facts)
        migration = remedies.find_failed_migration(self.view, service)
        is_shown = migration and self.visibility.shows(resource_of("service", migration))
        name = migration.spec.name if migration and is_shown else ""
        held = f"the new version waits for {name or 'a migration'}, which has failed"
        state = decide_state(
            facts._replace(lost_volume=lost, failed_migration=held if migration else "")
        )
        row = WireApplicationService(
            id=service.id,
            name=service.spec.name,
            state=convert_state(state),
            addresses=tuple(route.url for route in routes if route.url),
            runs_once=facts.is_job,
            next_run_at=_find_next_run(service),
            task_id=task_id,
            remedies=tuple(ways or remedies.list_remedies(service, state.cause, name)),
        )
        return row, state

    def _list_waits(self, service: Service, signals: Signals) -> Iterable[tuple[str, str]]:
        self.passes_left -= 1
        if self.passes_left < 0:
            tasks = filter(is_wanted, self.view.tasks.find("service_id", service.id))
            kinds = ((task.status.wait, task.status.err) for task in tasks)
            return [
                (kind, replace_hidden_names(error, self.hidden) if signals.shows_tasks else "")
                for kind, error in kinds
                if kind is not None
            ]
        listed = list_waits(self.view, service.id, self.now, self.outcomes.get(service.id))
        return [
            (found.wait.kind, read_shown_reason(self.view, self.visibility, service, *found))
            for found in listed
        ]

    def _find_lost_volume(
        self, service: Service, facts: ServiceFacts
    ) -> tuple[str, list[WireRemedy]]:
        if facts.is_stopped or service.spec.mode == ReplicatedMode(replicas=0):
            return remedies.find_trashed_volume(self.view, service)
        if any(kind == WaitKind.VOLUME_MISSING for kind, _ in facts.waits):
            return remedies.find_awaited_volumes(self.view, service, self._name_node)
        return "", []

    def _name_node(self, node_id: NodeID) -> str:
        node = self.view.nodes.get(node_id)
        is_hidden = any(other.id == node_id for other in self.hidden)
        return node_id if node is None or is_hidden else node.name


def _find_next_run(service: Service) -> str:
    known = service.job_schedule
    schedule = None if known is None else schedule_of(service.spec.labels)
    return format_time((known and schedule and schedule.following(known.done_until)) or 0.0)


def _choose_services(request: web.Request, survey: _Survey) -> tuple[str | None, Iterable[Service]]:
    """Return the stack that a request is about, or None for all, and the services."""
    table, stack = survey.view.services, request.query.get("stack", "")
    if not stack and (service_id := request.query.get("service", "")):
        service = table.get(service_id)
        if service is None or not survey.visibility.shows(resource_of("service", service)):
            return "", ()
        if not (stack := service.spec.labels.get(NAMESPACE_LABEL, "")):
            return "", (service,)
    if stack:
        return stack, table.find("stack", stack)
    return None, [service for service in table if not service.run_of]


async def list_applications(request: web.Request) -> web.StreamResponse:
    """List the stacks and the other services that the caller may see."""
    return json_response(await run_in_thread(request, _Survey(request).list_applications))
