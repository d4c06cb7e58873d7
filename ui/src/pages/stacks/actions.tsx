import { ApiError, del, get, post } from "@/api/client";
import { STACK_LABEL } from "@/api/labels";
import type { GitDeployment, Network, Plan, Service, Source, StoredFile } from "@/api/wire";
import { openAction } from "@/components/action";
import { reportFailure } from "@/components/Toasts";
import { cli } from "@/lib/command";
import { capitalize, messageOf } from "@/lib/format";
import { navigate } from "@/router/location";
import { path } from "@/router/match";
import { listPreviews } from "../git/actions";
import { unfollowIfAllowed } from "../git/data";
import { shortCommit } from "../git/status";
import { Changes } from "./Changes";

/** Shows the plan of a rollback to a revision, by default the last one that has not failed. */
export const rollBack = reportFailure(async (stack: string, revision?: number) => {
  const send = (query: { revision?: number; dryRun?: boolean }) =>
    post<Plan>(path`/stacks/v1/${stack}/rollback`, {}, { query });
  const plan = await send({ revision, dryRun: true });
  const deployments = await get<GitDeployment[]>(path`/stacks/v1/${stack}/deployments`);
  const target = deployments.find(({ Revision, Commit }) => Commit && Revision === plan.Restores);
  openAction({
    title: `Roll back ${stack} to revision ${plan.Restores}`,
    verb: "Roll back",
    description: target && `That is commit ${shortCommit(target.Commit)}: ${target.Subject}`,
    wide: true,
    danger: plan.Changes.some((change) => change.Action === "remove"),
    plan,
    preview: () => <Changes changes={plan.Changes} />,
    command: () => cli("stack rollback", stack, plan.Restores),
    run: async () => {
      await send({ revision: plan.Restores });
    },
  });
});

/** The objects of a stack, in the order in which they can be removed. */
async function objectsOf(stack: string) {
  const query = { filters: { label: [`${STACK_LABEL}=${stack}`] } };
  const lists = ["service", "secret", "config", "network"].map(async (kind) =>
    (await get<(Service | StoredFile | Network)[]>(`/${kind}s`, { query })).map((found) => ({
      title: `${capitalize(kind)} ${"Spec" in found ? found.Spec.Name : found.Name}`,
      url: path`/${kind}s/${"ID" in found ? found.ID : found.Id}`,
    })),
  );
  return (await Promise.all(lists)).flat();
}

export const remove = reportFailure(async (stack: string, source?: Source) => {
  const objects = await objectsOf(stack);
  openAction({
    title: `Remove ${stack}`,
    verb: "Remove",
    danger: true,
    description: source?.Parent
      ? "The preview is removed with its volumes."
      : "All of its containers stop. Volumes and variables stay.",
    affects: [...listPreviews(source), ...objects.map(({ title }) => title)],
    command: () => cli("stack rm", stack),
    run: async () => {
      // First, so that no deployment brings the stack back.
      await unfollowIfAllowed(stack);
      const failures: string[] = [];
      for (const { title, url } of objects) {
        await del(url).catch((error) => {
          const isGone = error instanceof ApiError && error.status === 404;
          if (!isGone) failures.push(`${title}: ${messageOf(error)}`);
        });
      }
      if (failures.length) throw new Error(failures.join("\n"));
      navigate("/ui/");
    },
  });
});
