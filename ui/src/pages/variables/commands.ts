// The commands that store variables. Pure.

import type { Variable } from "@/api/wire";
import { cli, flag } from "@/lib/command";
import type { Scope } from "./variables";

const formatScope = ({ collection, previews, stack }: Scope) => [
  flag("collection", collection),
  previews && "--previews",
  stack,
];

export const formatFileCommand = (scope: Scope) =>
  cli("stack env set --env-file FILE", formatScope(scope));

export function formatSetCommands(scope: Scope, variables: readonly Variable[]): string[] {
  const start = formatScope(scope);
  const plain = variables
    .filter(({ Secret }) => !Secret)
    .map(({ Name, Value }) => `${Name}=${Value}`);
  const secrets = variables.filter(({ Secret }) => Secret);
  return [
    ...(plain.length ? [cli("stack env set", start, plain)] : []),
    ...secrets.map(({ Name }) => `${cli("stack env set --secret", start, Name)} < FILE`),
  ];
}
