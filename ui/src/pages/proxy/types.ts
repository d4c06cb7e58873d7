// The JSON of /proxy/v1.

export const PROXY = "/proxy/v1";

export interface Route {
  Host: string;
  Path: string;
  URL: string;
  Port: number;
  Options: string[];
  ServiceID: string;
  ServiceName: string;
  HealthyTasks: number;
  DesiredTasks: number;
  Error: string;
  Certificate?: { Issuer: string; State: string; ExpiresAt?: string | null; Error: string } | null;
  Traffic: { RequestsPerSecond: number; ErrorRatio: number; LatencySeconds: number };
}

export interface ProxyNode {
  NodeID: string;
  Name: string;
  Address: string;
  State: "running" | "pending" | "failed" | "down";
  Error: string;
}

export interface ProxyInfo {
  Enabled: boolean;
  NodeLabel: string;
  HTTPPort: number;
  HTTPSPort: number;
  AccessLog: boolean;
  Issuer: { Default: "acme" | "cluster"; Email: string; Directory: string };
  Nodes: ProxyNode[];
}
