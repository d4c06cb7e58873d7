import { useResource } from "@/api/resource";
import type { Alert } from "@/api/wire";
import { denied } from "@/session/rights";
import { ALERTS, POLL } from "./api";

export function useOpenAlerts() {
  return useResource<Alert[]>(denied("alert.list") ? undefined : ALERTS, POLL);
}
