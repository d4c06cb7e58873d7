// Keeps the scroll position in each entry of the history.

const RESTORE_MS_MAX = 5000;
const USER_INPUT = ["wheel", "touchstart", "keydown", "pointerdown"];

let restoring: AbortController | undefined;

export function saveScroll(): void {
  if (!restoring) history.replaceState({ scrollY }, "");
}

/** Scrolls to the saved position as soon as the page is long enough, unless the user is first. */
export function restoreScroll(): void {
  restoring?.abort();
  const top: number = history.state?.scrollY ?? 0;
  const attempt = new AbortController();
  const deadline = performance.now() + RESTORE_MS_MAX;
  restoring = attempt;
  attempt.signal.onabort = () => {
    restoring = undefined;
  };
  for (const type of USER_INPUT) {
    addEventListener(type, () => attempt.abort(), { signal: attempt.signal, passive: true });
  }
  const step = () => {
    if (attempt.signal.aborted) return;
    scrollTo(0, top);
    if (Math.abs(scrollY - top) < 1 || performance.now() > deadline) attempt.abort();
    else requestAnimationFrame(step);
  };
  requestAnimationFrame(step);
}
