export type Labels = Record<string, string>;

export const STACK_LABEL = "com.docker.stack.namespace";
