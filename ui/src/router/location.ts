// The address bar as a signal. Plain links below /ui/ navigate without loading the page again.

import { computed, signal } from "@preact/signals";
import { restoreScroll, saveScroll } from "./scroll";

const url = signal(new URL(location.href));

/** The path without the prefix /ui. */
export const pathname = computed(() => url.value.pathname.replace(/^\/ui/, "") || "/");

export function navigate(to: string, { replace = false } = {}): void {
  if (replace) {
    history.replaceState(history.state, "", to);
  } else {
    saveScroll();
    history.pushState(null, "", to);
    restoreScroll();
  }
  url.value = new URL(location.href);
}

export function queryParam(name: string): string {
  return url.value.searchParams.get(name) ?? "";
}

/** Keeps a filter in the address, without a new entry in the history. */
export function setQueryParam(name: string, value: string): void {
  const next = new URL(url.peek());
  if (value) next.searchParams.set(name, value);
  else next.searchParams.delete(name);
  navigate(next.href, { replace: true });
}

function followLink(event: MouseEvent): void {
  const isModified = event.metaKey || event.ctrlKey || event.shiftKey || event.altKey;
  const link = event.target instanceof Element ? event.target.closest("a") : null;
  if (!link || event.defaultPrevented || isModified || link.target || link.download) return;
  if (!link.getAttribute("href")?.startsWith("/ui/")) return;
  event.preventDefault();
  navigate(link.href, { replace: link.href === location.href });
}

export function startRouter(): void {
  history.scrollRestoration = "manual";
  document.addEventListener("click", followLink);
  addEventListener("scrollend", saveScroll);
  addEventListener("pagehide", saveScroll);
  addEventListener("popstate", () => {
    url.value = new URL(location.href);
    restoreScroll();
  });
  restoreScroll();
}
