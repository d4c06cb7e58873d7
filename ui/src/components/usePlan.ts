// The dry run of a dialog's update, repeated when its values change.

import { useEffect, useState } from "preact/hooks";
import { type Plan, planUpdate, type Update } from "@/api/update";

const TYPING_PAUSE_MS = 300;
/** So that a click that was meant for the harmless button accepts nothing. */
const READING_MS = 1000;

interface Planning {
  plan?: Plan;
  isPending: boolean;
  /** Whether harms have only just appeared. */
  isUnread?: boolean;
}

/** `describe` is left out where there is nothing to plan; `key` stands for its values. */
export function usePlan(describe: (() => Promise<Update>) | undefined, key: object): Planning {
  const [found, setFound] = useState<{ key: object; plan: Plan; isUnread?: boolean }>();
  const isPending = Boolean(describe) && found?.key !== key;
  useEffect(() => {
    if (!describe || !isPending) return;
    let isCurrent = true;
    const timer = setTimeout(async () => {
      // Half-typed values fail here. The change itself reports the errors of the final ones.
      const plan = await Promise.resolve()
        .then(describe)
        .then(planUpdate)
        .catch((): Plan => ({}));
      if (isCurrent) setFound({ key, plan, isUnread: Boolean(plan.Consequences) });
    }, TYPING_PAUSE_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [key, isPending]);
  useEffect(() => {
    if (!found?.isUnread) return;
    const timer = setTimeout(() => setFound({ ...found, isUnread: false }), READING_MS);
    return () => clearTimeout(timer);
  }, [found]);
  return found?.key === key ? { ...found, isPending } : { isPending };
}
