// The paths of /history/v1. Times are seconds since the epoch.

export const NODES = "/history/v1/nodes";
