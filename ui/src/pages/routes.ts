import { lazy } from "@/router/lazy";
import type { Route } from "@/router/Routes";
import { routes as accessRoutes } from "./access";
import { ContainerPage } from "./containers/ContainerPage";
import { Containers } from "./containers/Containers";
import { filePage } from "./files/FilePage";
import { fileList } from "./files/Files";
import { routes as imageRoutes } from "./images";
import { NetworkPage } from "./networks/NetworkPage";
import { Networks } from "./networks/Networks";
import { NodePage } from "./nodes/NodePage";
import { Nodes } from "./nodes/Nodes";
import { Overview } from "./overview/Overview";
import { ServicePage } from "./services/ServicePage";
import { Services } from "./services/Services";
import { Deploy } from "./stacks/Deploy";
import { StackPage } from "./stacks/StackPage";
import { TaskPage } from "./tasks/TaskPage";
import { VolumePage } from "./volumes/VolumePage";
import { Volumes } from "./volumes/Volumes";

const withTabs = (path: string, page: Route["page"]): Route[] => [
  { path, page },
  { path: `${path}/:tab`, page },
];

export const routes: readonly Route[] = [
  { path: "/", page: Overview },
  ...withTabs(
    "/alerts",
    lazy(async () => (await import("./alerts/AlertsPage")).AlertsPage),
  ),
  { path: "/cluster", page: lazy(async () => (await import("./overview/Cluster")).Cluster) },
  { path: "/stacks", page: Overview },
  // No stack has this name, since names begin with a letter or digit.
  { path: "/stacks/-/new", page: Deploy },
  {
    path: "/stacks/-/application",
    page: lazy(async () => (await import("./applications/NewApplication")).NewApplication),
  },
  { path: "/stacks/:name/edit", page: Deploy },
  ...withTabs("/stacks/:name", StackPage),
  { path: "/services", page: Services },
  ...withTabs("/services/:name", ServicePage),
  ...withTabs("/tasks/:id", TaskPage),
  { path: "/routes", page: lazy(async () => (await import("./proxy/Routes")).Routes) },
  {
    path: "/routes/log/:node",
    page: lazy(async () => (await import("./proxy/AccessLog")).AccessLog),
  },
  { path: "/containers", page: Containers },
  ...withTabs("/containers/:node/:id", ContainerPage),
  { path: "/nodes", page: Nodes },
  ...withTabs("/nodes/:id", NodePage),
  { path: "/networks", page: Networks },
  ...withTabs("/networks/:id", NetworkPage),
  { path: "/volumes", page: Volumes },
  ...withTabs(
    "/volumes/-/:name",
    lazy(async () => (await import("./replication/ReplicatedPage")).ReplicatedPage),
  ),
  ...withTabs("/volumes/:node/:name", VolumePage),
  { path: "/trash", page: lazy(async () => (await import("./volumes/Trash")).Trash) },
  {
    path: "/backups/-/target",
    page: lazy(async () => (await import("./backups/TargetForm")).TargetForm),
  },
  { path: "/backups", page: lazy(async () => (await import("./backups/Backups")).Backups) },
  {
    path: "/backups/:name",
    page: lazy(async () => (await import("./backups/VolumeBackups")).VolumeBackups),
  },
  { path: "/secrets", page: fileList("secret") },
  ...withTabs("/secrets/:id", filePage("secret")),
  { path: "/configs", page: fileList("config") },
  ...withTabs("/configs/:id", filePage("config")),
  ...imageRoutes,
  ...accessRoutes,
];
