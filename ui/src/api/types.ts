// The members of the API's objects that several pages read.

export type Labels = Record<string, string>;

export const STACK_LABEL = "com.docker.stack.namespace";

export interface Versioned {
  ID: string;
  Version: { Index: number };
  CreatedAt: string;
  UpdatedAt: string;
  /** Missing for the root collection. */
  Collection?: string;
}

export interface Resources {
  NanoCPUs?: number;
  MemoryBytes?: number;
}

export interface Port {
  Protocol?: string;
  TargetPort?: number;
  PublishedPort?: number;
  PublishMode?: string;
}

export interface NodeSpec {
  Name?: string;
  Labels?: Labels;
  Role: "manager" | "worker";
  Availability: "active" | "pause" | "drain";
}

export interface ClusterNode extends Versioned {
  Spec: NodeSpec;
  Description?: {
    Hostname?: string;
    Platform?: { Architecture?: string; OS?: string };
    Resources?: Resources;
    Engine?: { EngineVersion?: string; Labels?: Labels };
  };
  Status: { State: string; Addr?: string; Message?: string };
  ManagerStatus?: { Leader?: boolean; Reachability: string; Addr: string };
  /** Only in the live store, and only for administrators. */
  Reserved?: Resources;
}

export interface ServiceSpec {
  Name: string;
  Labels?: Labels;
  Mode: { Replicated?: { Replicas?: number }; Global?: object };
  TaskTemplate: {
    ContainerSpec: {
      Image: string;
      Command?: string[];
      Args?: string[];
      Env?: string[];
      Mounts?: { Type?: string; Source?: string; Target: string; ReadOnly?: boolean }[];
      Secrets?: { SecretID: string; SecretName: string }[];
      Configs?: { ConfigID: string; ConfigName: string }[];
    };
    Resources?: { Limits?: Resources; Reservations?: Resources };
    Placement?: { Constraints?: string[] };
    Networks?: { Target: string }[];
    ForceUpdate?: number;
  };
  EndpointSpec?: { Ports?: Port[] };
  UpdateConfig?: { Parallelism?: number; Order?: string; FailureAction?: string };
}

export interface Service extends Versioned {
  Spec: ServiceSpec;
  PreviousSpec?: ServiceSpec;
}

/** A service in the live store. Members that are empty, zero or false are left out. */
export interface ServiceRow {
  ID: string;
  Name: string;
  Stack?: string;
  Image: string;
  Mode: "replicated" | "global" | "replicated-job" | "global-job";
  Replicas?: number;
  Running?: number;
  Desired?: number;
  Completed?: number;
  Stopped?: boolean;
  UpdateState?: string;
  UpdateMessage?: string;
  Ports?: Port[];
  /** The URLs of its routes. */
  Addresses?: string[];
  Collection?: string;
  Version: number;
  SpecVersion?: number;
  UpdatedAt: string;
}

/** A task in the live store. */
export interface TaskRow {
  ID: string;
  ServiceID: string;
  NodeID?: string;
  Slot?: number;
  State: string;
  DesiredState: string;
  Err?: string;
  ContainerID?: string;
  Timestamp: string;
  SpecVersion?: number;
  UpToDate?: boolean;
}
