// The paths of /scans/v1.

export const SCANS = "/scans/v1";
