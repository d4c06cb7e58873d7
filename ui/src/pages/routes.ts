import type { Route } from "@/router/Routes";
import { routes as accessRoutes } from "./access";
import { routes as imageRoutes } from "./images";

export const routes: readonly Route[] = [...imageRoutes, ...accessRoutes];
