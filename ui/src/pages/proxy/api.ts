// The paths of /proxy/v1.

export const PROXY = "/proxy/v1";
