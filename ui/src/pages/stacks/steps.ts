// How far a stack's last deployment is: its build, its rollout and its address. Pure.

import type { Route, Source } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { deploymentStatus, sourceStatus } from "../git/status";

export function buildStatus(source: Source | null): Status {
  if (!source) return { tone: "plain", label: "Not needed" };
  const last = source.LastDeployment;
  if (last?.State === "failed" && !source.Pending) return deploymentStatus(last);
  return sourceStatus(source) ?? (source.Commit ? { tone: "good", label: "Built" } : WAITING);
}

export const WAITING: Status = { tone: "plain", label: "Waiting" };

export function addressStatus(route: Route): Status {
  if (route.Error) return { tone: "bad", label: "Not served" };
  if (!route.HealthyTasks) return { tone: "busy", label: "Waiting for a task" };
  const state = route.Certificate?.State ?? "valid";
  if (state === "pending") return { tone: "busy", label: "Getting a certificate" };
  return state === "valid"
    ? { tone: "good", label: "Live" }
    : { tone: "warn", label: "Certificate problem" };
}
