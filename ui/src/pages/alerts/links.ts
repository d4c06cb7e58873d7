import { nodeName, nodes, services } from "@/live/store";
import { href } from "@/router/match";
import { denied } from "@/session/rights";

/** The page on which the object of an alert can be repaired, if it still exists. */
export function findPage(object: string, rule = ""): string | undefined {
  const volume = object.match(/^volume\/(.+)/)?.[1];
  const isLocal = rule === "volume-missing" || rule === "volume-left-behind";
  if (volume && rule.startsWith("volume-"))
    return isLocal ? "/ui/volumes" : href`/volumes/-/${volume}`;
  if (!denied("backup.list")) {
    if (object === "backup") return "/ui/backups";
    if (volume) return href`/backups/${volume}`;
  }
  if (object === "proxy") return "/ui/routes";
  if (rule === "advisory") return "/ui/vulnerabilities";
  if (rule === "channel-failing") return "/ui/alerts/channels";
  const stack = object.match(/^stack\/(.+)/)?.[1];
  if (stack) return href`/stacks/${stack}/deployments`;
  const node = nodes.value.find(({ ID }) => object === `node/${nodeName(ID)}`);
  if (node) return href`/nodes/${node.ID}`;
  const service = services.value.find(({ Name }) => object === `service/${Name}`);
  if (service?.Stack && rule === "update-rolled-back")
    return href`/stacks/${service.Stack}/deployments`;
  return service && href`/services/${service.Name}`;
}
