import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { messageOf } from "@/lib/format";

/** The frame of the pages that are shown without an account. */
export function Entrance({ title, children }: { title: string; children: ComponentChildren }) {
  useEffect(() => {
    document.title = `${title} · Swarm`;
  }, [title]);
  return (
    <main class="entrance">
      <span class="brand">Swarm</span>
      <div class="card stack">
        <h1>{title}</h1>
        {children}
      </div>
    </main>
  );
}

/** Runs a step of signing in, and keeps its error. */
export function useAttempt() {
  const [state, setState] = useState<{ isBusy?: boolean; error?: string }>({});
  const attempt = (step: () => Promise<void>) => {
    setState({ isBusy: true });
    step().then(
      () => setState({}),
      (error) => setState({ error: messageOf(error) }),
    );
  };
  return { ...state, attempt };
}
