import { ApiError, del, post, request } from "@/api/client";
import { jsonLines } from "@/api/lines";
import type { CreatedId, ProgressLine } from "@/api/wire";
import { openAction } from "@/components/action";
import type { Status } from "@/components/Badge";
import type { FieldSpec } from "@/components/Field";
import { cli, flag } from "@/lib/command";
import { capitalize, messageOf } from "@/lib/format";
import { lines } from "@/lib/pairs";
import { nodeName } from "@/live/store";
import { path } from "@/router/match";
import { leaveTo, nodeReference } from "../common";
import { nodeField } from "../local";
import { commandOf, containerSpec, withTag, words } from "./spec";

export interface Target {
  node: string;
  id: string;
  name: string;
  state: string;
}

export function containerStatus(state: string): Status {
  const tones = { running: "good", restarting: "warn", paused: "warn", dead: "bad" } as const;
  return { tone: tones[state as keyof typeof tones] ?? "plain", label: capitalize(state) };
}

export const isUp = (state: string) => ["running", "paused", "restarting"].includes(state);

export function containerCommand(verb: string, { node, name }: Target): string {
  return cli(`container ${verb}`, flag("node", nodeReference(node)), name);
}

async function pull(node: string, image: string): Promise<void> {
  const query = { node, fromImage: withTag(image) };
  const response = await request("POST", "/images/create", { query });
  for await (const messages of jsonLines<ProgressLine>(response)) {
    const failure = messages.find((message) => message.error);
    if (failure) throw new Error(failure.error);
  }
}

export function run(collection: FieldSpec): void {
  const policies = ["unless-stopped", "always", "on-failure"];
  openAction({
    title: "Run a container",
    verb: "Run",
    description: "It stays on its node. For replicas and fail-over, deploy a stack instead.",
    fields: {
      name: { label: "Name", required: true },
      image: { label: "Image", required: true, placeholder: "nginx" },
      node: nodeField(),
      command: { label: "Command", placeholder: "That of the image", hint: "It is run by sh -c." },
      ports: { label: "Ports", placeholder: "8080:80" },
      volumes: { label: "Volumes", placeholder: "data:/var/lib/data" },
      env: { label: "Environment", kind: "lines", hint: "One NAME=value on each line." },
      restart: {
        label: "Restart",
        options: [["", "no"], ...policies.map((name) => [name, name] as const)],
      },
      collection,
    },
    command: (form) =>
      cli(
        "container run --detach",
        flag("node", nodeReference(form.node)),
        flag("name", form.name),
        flag("publish", words(form.ports)),
        flag("volume", words(form.volumes)),
        flag("env", lines(form.env)),
        flag("restart", form.restart),
        flag("collection", form.collection),
        commandOf(form.command) && flag("entrypoint", "sh"),
        form.image || "IMAGE",
        commandOf(form.command),
      ),
    run: async (form) => {
      const { node, name, collection } = form;
      const spec = containerSpec(form);
      const create = () =>
        post<CreatedId>("/containers/create", spec, { query: { node, name, collection } });
      const { Id } = await create().catch(async (error) => {
        if (!(error instanceof ApiError && /no such image/i.test(error.message))) throw error;
        await pull(node, spec.Image);
        return create();
      });
      await post(path`/containers/${Id}/start`, undefined, { query: { node } }).catch(
        async (error) => {
          // Otherwise the corrected form would find its name taken.
          await del(path`/containers/${Id}`, { query: { node, v: true } }).catch(() => {
            throw new Error(`${name} was created, but did not start: ${messageOf(error)}`);
          });
          throw new Error(`${name} did not start, and was removed: ${messageOf(error)}`);
        },
      );
    },
  });
}

export function control(verb: "start" | "stop" | "restart", target: Target): void {
  const { node, id, name } = target;
  openAction({
    title: `${capitalize(verb)} ${name}`,
    verb: capitalize(verb),
    danger: verb === "stop",
    affects: [`Container ${name} on ${nodeName(node)}`],
    command: () => containerCommand(verb, target),
    run: () => post<undefined>(path`/containers/${id}/${verb}`, undefined, { query: { node } }),
  });
}

export function remove(target: Target): void {
  const { node, id, name } = target;
  openAction({
    title: `Remove ${name}`,
    verb: "Remove",
    danger: true,
    description: "Its volumes stay.",
    obstacle: isUp(target.state) && "It is running, and will be killed.",
    affects: [`Container ${name} on ${nodeName(node)}, with its files and logs`],
    command: () => containerCommand("rm", target),
    run: async () => {
      await del(path`/containers/${id}`, { query: { node } });
      leaveTo("/containers");
    },
  });
}
