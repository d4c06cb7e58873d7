// The objects of /access/v1, /tokens/v1 and /clients/v1.

/** A user or a service account. */
export interface User {
  ID: string;
  Name: string;
  CreatedAt: string;
  Description: string;
  IsAdmin: boolean;
  IsDisabled: boolean;
  DefaultCollection: string;
  HasPassword: boolean;
  HasTOTP: boolean;
  Provider: string;
  Groups: string[];
}

/** An organization, or a team, whose name is ORGANIZATION/TEAM. */
export interface Group {
  ID: string;
  Name: string;
  CreatedAt: string;
  Description: string;
  Members: string[];
  ExternalGroups: string[];
}

export interface Role {
  ID: string;
  Name: string;
  Description: string;
  IsBuiltIn: boolean;
  Actions: string[];
}

export interface Grant {
  ID: string;
  CreatedAt: string;
  Subject: string;
  SubjectKind: string;
  Role: string;
  Collection: string;
}

export type Quota = Partial<
  Record<"NanoCPUs" | "MemoryBytes" | "Tasks" | "Ports" | "VolumeBytes", number>
>;

export interface Collection {
  Path: string;
  Description: string;
  Quota: Quota;
  Usage: Quota;
}

export interface Token {
  ID: string;
  Name: string;
  Account: string;
  CreatedAt: string;
  ExpiresAt: string;
  IsSession: boolean;
  Actions: string[];
  Collections: string[];
}

export interface Certificate {
  ID: string;
  Name: string;
  User?: string;
  CreatedAt: string;
  ExpiresAt: string;
  IsTrusted: boolean;
}
