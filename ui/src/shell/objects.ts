// The objects that the search dialog finds besides those of the live store.

import {
  Box,
  Database,
  FileCog,
  FolderTree,
  KeyRound,
  type LucideIcon,
  Package,
  User,
  Users,
} from "lucide-preact";
import { useResource } from "@/api/resource";
import type {
  Account,
  ClusterVolumeList,
  Collection,
  Group,
  ListedContainer,
  Repository,
  StoredFile,
} from "@/api/wire";
import { href } from "@/router/match";
import { adminOnly, denied } from "@/session/rights";

export type Target = [label: string, kind: string, icon: LucideIcon, href: string];

/** Reads nothing unless `isWanted`. A list that is denied or fails has no results. */
export function useObjects(isWanted: boolean): Target[] {
  const useList = <T>(path: string, reason?: string, query = {}) =>
    useResource<T>(isWanted && !reason ? path : undefined, { query }).data;
  const secrets = useList<StoredFile[]>("/secrets", denied("secret.list")) ?? [];
  const configs = useList<StoredFile[]>("/configs", denied("config.list")) ?? [];
  const volumes =
    useList<ClusterVolumeList>("/volumes", denied("volume.list"), { node: "*" })?.Volumes ?? [];
  const standalone = { node: "*", all: true, filters: { "is-task": ["false"] } };
  const containers =
    useList<ListedContainer[]>("/containers/json", denied("container.list"), standalone) ?? [];
  const repositories = useList<Repository[]>("/registry/v1/repositories") ?? [];
  const users = useList<Account[]>("/access/v1/users", adminOnly()) ?? [];
  const teams = useList<Group[]>("/access/v1/teams") ?? [];
  const collections = useList<Collection[]>("/access/v1/collections") ?? [];
  return [
    ...secrets.map(({ ID, Spec }): Target => [Spec.Name, "Secret", KeyRound, href`/secrets/${ID}`]),
    ...configs.map(({ ID, Spec }): Target => [Spec.Name, "Config", FileCog, href`/configs/${ID}`]),
    ...volumes.map(
      ({ Name, NodeID }): Target => [Name, "Volume", Database, href`/volumes/${NodeID}/${Name}`],
    ),
    ...containers.map(
      ({ Id, Names, NodeID = "" }): Target => [
        Names[0]?.slice(1) ?? Id,
        "Container",
        Box,
        href`/containers/${NodeID}/${Id}`,
      ],
    ),
    ...repositories.map(
      ({ Name }): Target => [Name, "Repository", Package, href`/repositories/${Name}`],
    ),
    ...users.map(({ Name }): Target => [Name, "User", User, href`/users/${Name}`]),
    ...teams.map(({ Name }): Target => [Name, "Team", Users, href`/teams/${Name}`]),
    ...collections.map(
      ({ Path }): Target => [Path, "Collection", FolderTree, href`/collections/${Path}`],
    ),
  ];
}
