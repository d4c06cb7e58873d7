// The objects of /scans/v1.

export const SCANS = "/scans/v1";

export interface Dismissal {
  ID: string;
  Vulnerability: string;
  Collection: string;
  Repository: string;
  Package: string;
  Reason: string;
  Author: string;
  ExpiresAt: string;
}

export interface Finding {
  ID: string;
  Severity: string;
  Score: number | null;
  Package: string;
  Version: string;
  FixedVersion: string;
  Type: string;
  Path: string;
  Layer: string;
  Summary: string;
  Advisories: string[];
  Approximate: boolean;
  Dismissal: Dismissal | null;
}

export interface Gap {
  Subject: string;
  Reason: string;
}

export interface Database {
  UpdatedAt: string;
  NewestAdvisoryAt: string;
  AgeSeconds: number | null;
  Advisories: number;
  Ecosystems: Record<string, number>;
  Size: number;
  URLs: string[];
  IntervalSeconds: number;
  NextUpdateAt: string;
  Error: string;
}

export interface PlatformScan {
  Platform: string;
  Digest: string;
  OS: string;
  Packages: number;
  Layers: { Digest: string; CreatedBy: string }[];
  Findings: Finding[];
  Dismissed: Finding[];
  NotCovered: Gap[];
}

export interface ImageScan {
  Digest: string;
  Database: Database;
  Platforms: PlatformScan[];
}

export interface Affected {
  Finding: Finding;
  Services: string[];
  Images: string[];
}

export interface Uncovered {
  Gap: Gap;
  Services: string[];
  Images: string[];
}

export interface Report {
  Database: Database;
  Services: number;
  Images: number;
  Findings: Affected[];
  NotCovered: Uncovered[];
}
