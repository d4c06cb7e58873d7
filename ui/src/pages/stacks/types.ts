// The JSON of the routes /stacks/v1.

export interface Change {
  Kind: string;
  Name: string;
  Action: "create" | "update" | "remove" | "run";
  ReplacesTasks?: boolean;
  NewContents?: string[];
  Details?: string[];
}

export interface Plan {
  Revision: number;
  Restores: number;
  Changes: Change[];
  Warnings: string[];
}

export interface Revision {
  Revision: number;
  CreatedAt: string;
  User: string;
  Description: string;
  Summary: string;
  Failed: boolean;
}

export interface RevisionDetails extends Revision {
  ComposeFiles: Record<string, string>;
}

/** Lines and columns count from 1; 0 is unknown. */
export interface Problem {
  File?: string;
  Line?: number;
  Column?: number;
  Message: string;
}

/** The value of a stored secret one is empty. */
export interface Variable {
  Name: string;
  Value: string;
  Secret: boolean;
}

export interface Conversion {
  Problems: Problem[];
  Warnings: Problem[];
  /** The line of each object, by a key such as `service shop_web`. */
  Lines: Record<string, number>;
  Deployment: object | null;
  /** Those of the request's .env, as they are to be stored. */
  Variables: Variable[];
}
