// The objects of /registry/v1.

import { path } from "@/router/match";

export const REPOSITORIES = "/registry/v1/repositories";

export const addressOf = (name: string) => REPOSITORIES + path`/${name}`;

export interface Rule {
  Pattern: string;
  KeepLast: number;
  KeepSeconds: number;
}

export interface Settings {
  Description: string;
  /** Empty for those who see a repository only because it is public. */
  Collection: string;
  Public: boolean;
  ScanOnPush: boolean;
  ImmutableTags: string[];
  Retention: Rule[];
  UntaggedSeconds: number | null;
  QuotaBytes: number;
}

export interface Repository extends Settings {
  Name: string;
  Owner: string;
  Size: number;
  Tags: number;
  CreatedAt: string;
}

export interface Tag {
  /** Empty for a manifest without a tag. */
  Tag: string;
  Digest: string;
  Kind: "image" | "index" | "artifact";
  Platforms: string[];
  Size: number;
  PushedAt: string;
  IsImmutable: boolean;
  IsDeployed: boolean;
}
