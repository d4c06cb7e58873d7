// The paths of /trust/v1.

import { useResource } from "@/api/resource";
import type { Policy } from "@/api/wire";

export const POLICIES = "/trust/v1/policies";

export const usePolicies = () => useResource<Policy[]>(POLICIES, { on: ["image"] });
