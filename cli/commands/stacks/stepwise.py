"""Deploys a stack one request at a time, for managers that cannot do it as one change."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from cli.commands import common
from cli.commands.services.create import (
    RegistryAnswers,
    pin,
    registry_headers,
)
from cli.commands.services.service import put_service
from cli.commands.stacks.files import LoadedStack, file_contents
from cli.commands.stacks.objects import remove_one, stack_filter
from cli.commands.stacks.request import is_resolved, unresolved_warning
from cli.connection.transport import quoted
from cli.errors import CommandError, DaemonError
from cli.output.failures import update_began
from cli.parsing.flags import Flags
from cli.program import Console
from cli.specs.autoscale import keep_replicas
from cli.specs.servicespec import at
from proto.deployments.stacks import IMAGE_LABEL
from proto.services.choices import has_swap
from stack.conversion import NODE_NETWORKS, Conversion, Wanted
from stack.deployment import SECTIONS
from stack.difference import changes_of, lines_of, restarts_tasks
from stack.wording import reword_service_changes


class StepwiseDeployment:
    """Brings a cluster to where a manifest wants it, one object after the other."""

    def __init__(
        self,
        console: Console,
        flags: Flags,
        stack: str,
        loaded: LoadedStack,
        conversion: Conversion,
    ) -> None:
        """Prepare the deployment; `conversion` is that of the loaded files."""
        self._console = console
        self._flags = flags
        self._stack = stack
        self._manifest = loaded.manifest
        self._variables = loaded.variables
        self._conversion = conversion
        self.services: dict[str, str] = {}
        self._answers = RegistryAnswers(console)

    def run(self) -> None:
        """Deploy; what is already as it should be is left alone."""
        # Everything is converted before anything is made: a fault in the file changes nothing.
        files = {section: self._conversion.files(section) for section in SECTIONS}
        self._conversion.services({section: {} for section in SECTIONS})
        networks = self._conversion.networks()
        contents = {
            section: file_contents(section, found, self._variables)
            for section, found in files.items()
        }
        self._check_external(networks)
        if self._flags.is_on("prune"):
            self._prune()
        self._create_networks(networks)
        identifiers = {
            section: self._create_files(section, contents[section], files[section].values())
            for section in files
        }
        # Read now: a new content of a secret has changed the services that have it.
        known = {row["Spec"]["Name"]: row for row in self._existing("/services")}
        for name, body in self._conversion.services(identifiers).items():
            self._deploy_service(name, body, known.get(name))

    def differences(self) -> Iterator[str]:
        """Yield what `run` would change, without changing anything."""
        networks, ids = self._conversion.networks(), {}
        self._check_external(networks)
        for network in self._console.engine.get("/networks"):
            ids[network["Name"]] = network["Id"]
        for wanted in networks:
            if wanted.name not in ids:
                yield f"network {wanted.name}: will be created"
        services = {row["Spec"]["Name"]: row["Spec"] for row in self._existing("/services")}
        identifiers: dict[str, dict[str, str]] = {}
        yield from self._file_differences(identifiers, services)
        found = self._conversion.services(identifiers)
        for name, body in found.items():
            yield from self._service_differences(name, services.get(name), body, ids)
        if self._flags.is_on("prune"):
            yield from (
                f"service {name}: will be removed"
                for name in sorted(services.keys() - found.keys())
            )

    def _file_differences(
        self, identifiers: dict[str, dict[str, str]], services: Mapping[str, Any]
    ) -> Iterator[str]:
        """Yield the changes of secrets and configs; add the IDs of those that exist, by name."""
        changed: set[str] = set()
        for section in SECTIONS:
            noun, files = section.removesuffix("s"), self._conversion.files(section)
            known = {file["Spec"]["Name"]: file for file in self._console.engine.get(f"/{section}")}
            identifiers[section] = {name: file["ID"] for name, file in known.items()}
            for name, data in file_contents(section, files, self._variables).items():
                kept = known.get(name)
                if kept is None:
                    yield f"{noun} {name}: will be created"
                elif not self._has_content(section, kept, data):
                    changed.add(kept["ID"])
                    yield f"{noun} {name}: will be updated"
        for name, service in services.items():
            if changed.intersection(_files_of(service)):
                effect = "will keep running" if has_swap(service["Labels"]) else "will be replaced"
                yield f"service {name}: will get the new content, its tasks {effect}"

    def _has_content(self, section: str, file: Mapping[str, Any], data: bytes) -> bool:
        """Tell whether a secret or config has a content; only managers know that of a secret."""
        body = {"Name": file["Spec"]["Name"], "Data": _encoded(data)}
        path = f"/{section}/{file['ID']}/update"
        answer = self._console.engine.post(path, body, query={"compare": "true"})
        return bool(answer["IsSame"])

    def _service_differences(
        self, name: str, former: dict[str, Any] | None, body: dict[str, Any], ids: dict[str, str]
    ) -> Iterator[str]:
        if former is None:
            yield f"service {name}: will be created"
            return
        task = body["TaskTemplate"]
        for network in task.get("Networks", ()):
            network["Target"] = ids.get(network["Target"], network["Target"])
        self._settle_image(body, former, registry_headers(self._flags, _image_of(body)))
        keep_replicas(body, former)
        changes = changes_of(former, body)
        if changes:
            effect = (
                "its tasks will be replaced"
                if restarts_tasks(changes)
                else "its tasks will keep running"
            )
            yield f"service {name}: will be updated, {effect}"
            yield from (f"  {line}" for line in lines_of(reword_service_changes(changes)))

    def _existing(self, path: str) -> list[Any]:
        found: list[Any] = self._console.engine.get(path, stack_filter(self._stack))
        return found

    def _check_external(self, networks: Iterable[Wanted]) -> None:
        for network in networks:
            if network.body is not None or network.name in NODE_NETWORKS:
                continue
            try:
                found = self._console.engine.get(
                    f"/networks/{quoted(network.name)}", {"scope": "swarm"}
                )
            except DaemonError as error:
                if not error.is_not_found:
                    raise
                raise CommandError(
                    f'network "{network.name}" is declared as external, but could not be found. '
                    "You need to create a swarm-scoped network before the stack is deployed"
                ) from error
            if found["Scope"] != "swarm":
                raise CommandError(
                    f'network "{network.name}" is declared as external, but it is not in the right '
                    f'scope: "{found["Scope"]}" instead of "swarm"'
                )

    def _prune(self) -> None:
        wanted = {self._conversion.scoped(name) for name in self._manifest["services"]}
        for service in self._existing("/services"):
            if service["Spec"]["Name"] not in wanted:
                remove_one(self._console, "service", service["Spec"]["Name"], service["ID"])

    def _create_networks(self, networks: Iterable[Wanted]) -> None:
        known = {network["Name"] for network in self._existing("/networks")}
        for network in networks:
            if network.body is not None and network.name not in known:
                self._console.line(f"Creating network {network.name}")
                self._console.flush()
                answer = self._console.engine.post("/networks/create", network.body)
                common.print_warnings(self._console, answer)

    def _create_files(
        self,
        section: str,
        contents: Mapping[str, bytes],
        files: Iterable[tuple[Wanted, dict[str, Any]]],
    ) -> dict[str, str]:
        """Make secrets or configs, or bring them up to date; return the IDs of all, by name."""
        noun = section.removesuffix("s")
        known = {file["Spec"]["Name"]: file for file in self._console.engine.get(f"/{section}")}
        found = {name: file["ID"] for name, file in known.items()}
        for wanted, _ in files:
            if wanted.body is None:
                continue
            body = dict(wanted.body)
            if wanted.name in contents:
                body["Data"] = _encoded(contents[wanted.name])
            file = known.get(wanted.name)
            if file is None:
                self._console.line(f"Creating {noun} {wanted.name}")
                self._console.flush()
                found[wanted.name] = self._console.engine.post(f"/{section}/create", body)["ID"]
            else:
                version = {"version": str(file["Version"]["Index"])}
                self._console.engine.post(f"/{section}/{file['ID']}/update", body, query=version)
        return found

    def _deploy_service(
        self, name: str, body: dict[str, Any], existing: dict[str, Any] | None
    ) -> None:
        headers = registry_headers(self._flags, _image_of(body))
        former = {} if existing is None else existing["Spec"]
        self._settle_image(body, former, headers)
        if existing is None:
            self._console.line(f"Creating service {name}")
            answer = self._console.engine.post("/services/create", body, headers=headers)
        else:
            self._console.line(f"Updating service {name} (id: {existing['ID']})")
            # Whoever forced an update once does not want another one with each deployment.
            forced = former["TaskTemplate"].get("ForceUpdate", 0)
            body["TaskTemplate"]["ForceUpdate"] = forced
            keep_replicas(body, former)
            answer = put_service(self._console, existing, body, headers=headers)
        self.services[name] = update_began(existing)
        self._console.flush()
        common.print_warnings(self._console, answer)

    def _settle_image(
        self, body: dict[str, Any], former: Mapping[str, Any], headers: dict[str, str]
    ) -> None:
        """Choose the version of a service's image: the registry's, or else that which it has.

        A registry that is away, or wants credentials that this deployment does not send, must not
        replace the tasks of a service whose image is the same.
        """
        image = _image_of(body)
        label = body["Labels"][IMAGE_LABEL]
        is_same_image = former.get("Labels", {}).get(IMAGE_LABEL) == label
        is_asked = is_resolved(self._flags, is_same_image=is_same_image)
        if is_asked and pin(body, image, headers, self._answers):
            return
        kept = _image_of(former) if is_same_image else image
        if is_asked:
            self._console.warn(unresolved_warning(body["Name"], image, kept))
        if is_same_image:
            body["TaskTemplate"]["ContainerSpec"]["Image"] = kept
            platforms = former["TaskTemplate"].get("Placement", {}).get("Platforms")
            if platforms:
                at(body, "TaskTemplate", "Placement")["Platforms"] = platforms


def _image_of(spec: Mapping[str, Any]) -> str:
    return str(spec["TaskTemplate"]["ContainerSpec"]["Image"])


def _files_of(spec: Mapping[str, Any]) -> Iterator[str]:
    """Yield the IDs of the secrets and configs of a service."""
    container = spec["TaskTemplate"]["ContainerSpec"]
    yield from (secret["SecretID"] for secret in container.get("Secrets") or ())
    yield from (config["ConfigID"] for config in container.get("Configs") or ())


def _encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()
