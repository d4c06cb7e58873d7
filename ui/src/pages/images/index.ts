// The pages for images, and their entries in the sidebar.

import type { Route } from "@/router/Routes";
import type { Entry } from "@/shell/navigation";

export const routes: readonly Route[] = [];

export const entries: readonly Entry[] = [];
