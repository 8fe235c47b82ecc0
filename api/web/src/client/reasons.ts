// The protocol's reason codes that the client handles or reports.

export const SUCCESS = 1;
export const AUTH_FAILED = 2;
export const INVALID_PAYLOAD = 9;
export const NOT_ALLOWED = 11;
export const SYSTEM_ERROR = 15;
export const INVALID_CHANNEL = 16;
const RATE_LIMITED = 22;
const DISK_FULL = 31;
const WRITES_PAUSED = 32;

export const isTemporaryReason = (reason: number): boolean => [SYSTEM_ERROR, RATE_LIMITED, DISK_FULL, WRITES_PAUSED].includes(reason);
