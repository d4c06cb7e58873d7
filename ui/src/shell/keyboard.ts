// Shortcuts of all pages: Ctrl-K opens the search dialog, and / focuses the page's search box.

import { openPalette } from "./Palette";

export function handleShortcut(event: KeyboardEvent): void {
  const target = event.composedPath()[0];
  if (!(target instanceof Element) || target.closest("dialog, .xterm, .cm-editor")) return;
  const search = document.querySelector<HTMLElement>("input[type=search]");
  if (event.key === "k" && (event.ctrlKey || event.metaKey)) openPalette();
  else if (event.key === "/" && search && !target.closest("input, textarea")) search.focus();
  else return;
  event.preventDefault();
}
