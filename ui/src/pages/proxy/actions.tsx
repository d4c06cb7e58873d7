// The dialogs that change a service's routes.

import { post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Route, Service, ServiceRow } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { cli, flag } from "@/lib/command";
import { path } from "@/router/match";
import { describeUpdate } from "../services/actions";
import { StackNotice } from "../services/forms";
import { PROXY } from "./api";
import {
  changeRoutes,
  checkRoute,
  findRoute,
  formatRoute,
  formatRouteLabels,
  routeName,
} from "./labels";

type Values = Record<"address" | "port" | "options", string>;

const FIELDS: Record<keyof Values, FieldSpec> = {
  address: {
    label: "Host name",
    placeholder: "shop.example.com",
    hint: "Its DNS records must point at the nodes. A path may follow, as in example.com/api.",
    required: true,
  },
  port: { label: "Container port", kind: "number", placeholder: "8000", required: true },
  options: {
    label: "Options",
    kind: "lines",
    hint: "One on each line, such as hsts, compress, sticky, rate=100/s, allow=10.0.0.0/8 or redirect=example.com.",
  },
};

const textOf = ({ address, port, options }: Values) =>
  formatRoute(address || "HOST", port || "PORT", options);

/** What a stack's compose file needs after a change: the service's other routes too. */
export function ComposeLines(props: { service?: ServiceRow; add?: string; remove?: string }) {
  const { service } = props;
  const { data } = useResource<Service>(service?.Stack && path`/services/${service.ID}`, {
    isCached: false,
  });
  const lines = data && formatRouteLabels(changeRoutes(data.Spec.Labels, props));
  return service ? <StackNotice service={service} lines={lines} /> : null;
}

function describeRoute(service: ServiceRow, values: Values, remove?: string) {
  const add = checkRoute(values.address, values.port, values.options);
  const name = routeName(add);
  return describeUpdate(service, (spec) => {
    if (name !== remove && findRoute(spec.Labels, name))
      throw new Error(`The route ${name} of ${service.Name} already exists. Edit it instead.`);
    return { ...spec, Labels: changeRoutes(spec.Labels, { add, remove }) };
  });
}

export function addRoute(services: readonly ServiceRow[]): void {
  const find = (name: string) => services.find(({ Name }) => Name === name);
  openAction({
    title: "Add a route",
    verb: "Add",
    description: "The service gets an HTTPS address and a certificate. No task restarts.",
    fields: {
      service: { label: "Service", options: services.map(({ Name }) => [Name, Name] as const) },
      ...FIELDS,
    },
    preview: (values) => <ComposeLines service={find(values.service)} add={textOf(values)} />,
    command: (values) => cli("service update", flag("route-add", textOf(values)), values.service),
    request: (values) => {
      const service = find(values.service);
      if (!service) throw new Error("Choose a service.");
      return describeRoute(service, values);
    },
  });
}

export function editRoute(service: ServiceRow, route: Route): void {
  const name = route.Host + route.Path;
  const initial = { address: name, port: `${route.Port}`, options: route.Options.join("\n") };
  openAction({
    title: `Edit the route ${name}`,
    verb: "Save",
    fields: filledIn(FIELDS, initial),
    preview: (values) => <ComposeLines service={service} add={textOf(values)} remove={name} />,
    command: (values) =>
      cli(
        "service update",
        routeName(textOf(values)) !== name && flag("route-rm", name),
        flag("route-add", textOf(values)),
        service.Name,
      ),
    request: (values) => describeRoute(service, values, name),
  });
}

export function removeRoute(service: ServiceRow, name: string): void {
  openAction({
    title: `Remove the route ${name}`,
    verb: "Remove",
    danger: true,
    affects: [`Service ${service.Name}, which then gets no requests for ${name}`],
    preview: () => <ComposeLines service={service} remove={name} />,
    command: () => cli("service update", flag("route-rm", name), service.Name),
    request: () =>
      describeUpdate(service, (spec) => ({
        ...spec,
        Labels: changeRoutes(spec.Labels, { remove: name }),
      })),
  });
}

export function renew(host: string): void {
  openAction({
    title: `Renew the certificate of ${host}`,
    verb: "Renew",
    description:
      "Certificates renew by themselves. This orders a new one now, or repeats a failed order.",
    command: () => cli("certificate renew", host),
    run: async () => {
      await post(`${PROXY}/certificates/renew`, undefined, { query: { host } });
    },
  });
}
