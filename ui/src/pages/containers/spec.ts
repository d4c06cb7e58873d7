// The request that creates a container, from the values of a form. Pure.

import type { PortBinding } from "@/api/wire";
import { lines } from "@/lib/pairs";

export type ContainerForm = Record<
  "image" | "command" | "ports" | "volumes" | "env" | "restart",
  string
>;

const PORT = /^(\d+):(\d+)(\/(?:tcp|udp|sctp))?$/;

export const words = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** The arguments of `sh`, which replaces the image's entrypoint, so that quotes and pipes work. */
export const commandOf = (text: string) => (text.trim() ? ["-c", text] : undefined);

export function containerSpec(form: ContainerForm) {
  const bindings: Record<string, PortBinding[]> = {};
  for (const port of words(form.ports)) {
    const [, published, target, protocol = "/tcp"] = PORT.exec(port) ?? [];
    if (!published)
      throw new Error(`Invalid port ${port}: use a form such as 8080:80 or 53:53/udp.`);
    bindings[target + protocol] = [...(bindings[target + protocol] ?? []), { HostPort: published }];
  }
  return {
    Image: form.image.trim(),
    Entrypoint: commandOf(form.command) && ["sh"],
    Cmd: commandOf(form.command),
    Env: lines(form.env),
    ExposedPorts: Object.fromEntries(Object.keys(bindings).map((port) => [port, {}])),
    HostConfig: {
      PortBindings: bindings,
      Binds: words(form.volumes),
      RestartPolicy: { Name: form.restart || "no" },
    },
  };
}

/** Without a tag, the API would pull all tags of a repository. */
export function withTag(image: string): string {
  return /[:@][^/]*$/.test(image) ? image : `${image}:latest`;
}
