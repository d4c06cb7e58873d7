// The JSON of /history/v1. Times are seconds since the epoch.

export const NODES = "/history/v1/nodes";

export interface Capacity {
  CPUs: number;
  MemoryBytes: number;
  DiskBytes: number;
}

export interface Usage extends Capacity {
  PeakMemoryBytes: number;
  ReadRate: number;
  WriteRate: number;
  ReceiveRate: number;
  SendRate: number;
}

export interface NodeStats {
  ID: string;
  Usage: Usage | null;
  Capacity: Capacity | null;
  Error: string;
}

export interface Point extends Usage {
  Time: number;
}

export interface ServiceUsage extends Usage {
  ID: string;
  Name: string;
}

export interface HistoryData {
  Since: number;
  Until: number;
  StepSeconds: number;
  Points: Point[];
  Deployments: { ServiceName: string; Time: number; Image: string }[];
  Capacity: Capacity | null;
  Services: ServiceUsage[];
  Warnings: string[];
}
