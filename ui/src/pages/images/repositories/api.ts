// The paths of /registry/v1.

import type { Repository } from "@/api/wire";
import { path } from "@/router/match";

export const REPOSITORIES = "/registry/v1/repositories";

export const addressOf = (name: string) => REPOSITORIES + path`/${name}`;

export type Settings = Pick<
  Repository,
  | "Description"
  | "Collection"
  | "Public"
  | "ScanOnPush"
  | "ImmutableTags"
  | "Retention"
  | "UntaggedSeconds"
  | "QuotaBytes"
>;
