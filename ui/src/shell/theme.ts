// The colour theme: the system's, unless the user has chosen the other one.

import { computed, signal } from "@preact/signals";

const THEME_KEY = "swarm.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

const system = signal(prefersDark.matches ? "dark" : "light");
const chosen = signal(localStorage.getItem(THEME_KEY));

export const theme = computed(() => chosen.value ?? system.value);

export function toggleTheme(): void {
  const next = theme.value === "dark" ? "light" : "dark";
  if (next === system.value) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, next);
  chosen.value = localStorage.getItem(THEME_KEY);
}

export function startTheme(): void {
  prefersDark.onchange = () => (system.value = prefersDark.matches ? "dark" : "light");
  theme.subscribe((name) => (document.documentElement.dataset.theme = name));
}
