import { useResource } from "@/api/resource";
import type { Answer, ApplicationService, ServiceRow } from "@/api/wire";
import { Button } from "@/components/Button";
import { Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { groupBy, sortBy } from "@/lib/lists";
import { isTroubled } from "@/live/applications";
import { isWanted, updateProgress } from "@/live/status";
import { servicesById, tasksOf } from "@/live/store";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { LastLines } from "../logs/LastLines";
import { RemedyButton } from "./remedies";

const NODES_NAMED_MAX = 5;
// Each of them may send a request.
const EXPLAINED_MAX = 3;

const hasNews = ({ State, Remedies }: ApplicationService) =>
  isTroubled(State) || Boolean(State.Cause || Remedies);

/** Whether the notice of a failed deployment says all of it. */
const isAftermath = ({ State, Remedies }: ApplicationService) =>
  State.Cause === "run-failed" || (State.Cause === "alert" && State.Tone === "warn" && !Remedies);

/** The notices of an application's services, the worst first. */
export function ServiceNotices(props: { rows?: readonly ApplicationService[]; isBrief?: boolean }) {
  const { rows = [], isBrief } = props;
  const rank = ({ State }: ApplicationService) =>
    State.Cause === "volume-missing" ? -1 : ["bad", "warn", "busy"].indexOf(State.Tone);
  return (
    <>
      {sortBy(
        rows.filter((row) => hasNews(row) && !(isBrief && isAftermath(row))),
        rank,
      )
        .slice(0, EXPLAINED_MAX)
        .map((row) => (
          <ServiceNotice key={row.ID} row={row} isNamed isBrief={isBrief} />
        ))}
    </>
  );
}

/** Says why a service fails, waits or changes, and offers the remedies of that cause. */
export function ServiceNotice(props: {
  row?: ApplicationService;
  isNamed?: boolean;
  isBrief?: boolean;
}) {
  const { row, isNamed, isBrief } = props;
  const service = row && servicesById.value?.get(row.ID);
  if (!row || !service || !hasNews(row)) return null;
  const { State, TaskID, Remedies = [] } = row;
  const isChanging = Remedies.some(({ Kind }) => Kind === "pause" || Kind === "resume");
  const progress = isChanging ? `: ${updateProgress(service, tasksOf(service))}` : "";
  const mayRead = !isBrief && !denied("service.logs", service);
  const failsRequests = State.Cause === "requests-failed";
  return (
    <Notice tone={State.Tone} title={`${State.Label}${isNamed ? ` (${row.Name})` : ""}${progress}`}>
      {State.Reason && <p>{capitalize(State.Reason)}</p>}
      {!isBrief && State.Cause !== "volume-missing" && <Obstacles service={service} />}
      {mayRead && (TaskID || failsRequests) && (
        <LastLines service={row.Name} task={failsRequests ? undefined : TaskID} />
      )}
      <div class="row notice-actions">
        {Remedies.map((remedy) => (
          <RemedyButton key={JSON.stringify(remedy)} service={service} remedy={remedy} />
        ))}
        {State.Cause === "route-unserved" && (
          <Button small href="/ui/routes">
            Show the routes
          </Button>
        )}
        {isNamed && State.Cause === "waiting" && (
          <Button small href={href`/services/${row.Name}`}>
            Show the service
          </Button>
        )}
      </div>
    </Notice>
  );
}

/** What each node has against a pending task. */
function Obstacles({ service }: { service: ServiceRow }) {
  const pending = tasksOf(service).find((t) => t.State === "pending" && t.Err && isWanted(t));
  const { data = [] } = useResource<Answer[]>(
    pending && !denied("service.explain", service) ? "/doctor/v1/placement" : undefined,
    { query: { service: service.ID }, version: pending?.Err },
  );
  const obstacles = groupBy(
    data.filter((node) => node.Obstacle),
    (node) => node.Obstacle,
  );
  return (
    <>
      {[...obstacles].map(([obstacle, nodes]) => (
        <div key={obstacle} class="obstacle">
          {nodes.length > NODES_NAMED_MAX
            ? `${nodes.length} nodes`
            : nodes.map((node) => node.Name).join(", ")}
          : {obstacle}
        </div>
      ))}
    </>
  );
}
