// The deployments of a stack. The stream of changes does not cover them.

import { useResource } from "@/api/resource";
import type { GitDeployment } from "@/api/wire";
import { path } from "@/router/match";

export function useDeployments(stack: string, everyMs?: number) {
  return useResource<GitDeployment[]>(path`/stacks/v1/${stack}/deployments`, {
    query: { all: true },
    on: ["stack"],
    everyMs,
  });
}
