// The parts of docs/openapi.yaml that the client uses.

export type Mode = "exclusive" | "shared" | "counted";
export type Tier = "strict" | "fast";

export type Fields = Record<string, unknown> & { wait_ms?: number };

export interface AcquireRequest extends Fields {
  name: string;
  request_id: string;
  tier: Tier;
  poll: boolean;
  lock_delay_ms?: number;
}

export interface ErrorBody {
  error: { code: string; message: string; reason: string; retry_after_ms: number };
}

/** The response of each call. */
export interface Responses {
  OpenSession: { session_id: string };
  KeepAlive: {
    lease_for_ms: number;
    lost: { name: string; token: number; reason: string }[];
    holds?: { state: "held" | "lost" | "unknown" }[];
    session_id?: string;
  };
  CloseSession: object;
  Acquire:
    | { granted: true; token: number; lease_for_ms: number }
    | { granted: false; queued?: boolean; holder: string; value?: string };
  Extend: { lease_for_ms: number };
  Release: object;
  Cancel: object;
  Describe: {
    holders: { holder: string; token: number; mode: Mode; permits: number; held_for_ms: number; value?: string }[];
    waiters: number;
    limit: number;
    delayed_ms: number;
    version: string;
  };
}
