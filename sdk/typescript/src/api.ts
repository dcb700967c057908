// The parts of docs/reference/openapi.yaml that the client uses.

export type Mode = "exclusive" | "shared" | "counted";
export type Tier = "strict" | "fast";

export type Fields = Record<string, unknown> & { wait_ms?: number };

/** The fields that identify an acquire within its session. */
export interface AcquireRef {
  name: string;
  request_id: string;
}

export interface AcquireRequest extends AcquireRef, Fields {
  tier: Tier;
  poll: boolean;
}

export interface ErrorBody {
  error: { code: string; message: string; reason: string; retry_after_ms: number };
}

/** The response of each call. */
export interface Responses {
  OpenSession: { session_id: string };
  KeepAlive: {
    renewed: boolean;
    lease_for_ms: number;
    lost: { name: string; token: number; reason: string }[];
    lost_unnamed: number;
    checksum: number;
    orphans?: AcquireRef[];
    root_unavailable?: boolean;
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
  List: {
    locks: { name: string; mode: Mode | ""; holder: string; token: number; held_for_ms: number; waiters: number }[];
    next_page_token: string;
    unreachable_shards: number[];
  };
}
