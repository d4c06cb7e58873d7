// The commands that store variables. Pure.

import type { Variable } from "@/api/wire";
import { cli, flag } from "@/lib/command";
import type { Scope } from "./variables";

export function formatSetCommands(scope: Scope, variables: readonly Variable[]): string[] {
  const start = [flag("collection", scope.collection), scope.previews && "--previews", scope.stack];
  const plain = variables
    .filter(({ Secret }) => !Secret)
    .map(({ Name, Value }) => `${Name}=${Value}`);
  const secrets = variables.filter(({ Secret }) => Secret);
  return [
    ...(plain.length ? [cli("stack env set", start, plain)] : []),
    ...secrets.map(({ Name }) => `${cli("stack env set --secret", start, Name)} < FILE`),
  ];
}
