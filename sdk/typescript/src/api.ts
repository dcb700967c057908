// The parts of docs/reference/openapi.yaml that the client uses.

export type Mode = "exclusive" | "shared" | "counted";
export type Tier = "strict" | "fast";

export type Fields = Record<string, unknown> & { wait_ms?: number };

/** A reserve has only the key. */
export interface ReservationFields {
  reservation_key?: number;
  claim?: number;
}

export interface AcquireRequest extends Fields, ReservationFields {
  name: string;
  tier: Tier;
  poll: boolean;
  /** The grant must be confirmed (H7). */
  provisional?: true;
  /** Identifies a strict acquire within its session, while it may exist. */
  seq?: number;
  /** With seq, it tells copies of the process apart (H8). */
  nonce?: number;
  /** Identifies a fast acquire, and becomes the token of its hold. */
  token?: number;
}

export interface FindFreeRequest extends Fields {
  names: string[];
  count?: number;
  turn?: string;
}

/** The part of a response that has the lock's running reservation, if any. */
export interface Reserved {
  reservation?: { handle: string; client: string; remaining_ms: number; value?: string };
}

export interface ErrorBody {
  error: { code: string; message: string; reason: string; retry_after_ms: number; limit_name?: string; shard?: number };
}

interface ListEntry extends Reserved {
  name: string;
  mode: Mode | "";
  holder: string;
  token: number;
  held_for_ms: number;
  waiters: number;
}

export type Method = keyof Responses;

/** The response of each call. */
export interface Responses {
  OpenSession: { session_id: string };
  KeepAlive: {
    lease_for_ms: number;
    renewed_tags?: string[];
    changed_tags?: { tag: string; next_tag: string; affected: number[] }[];
    orphans?: { name: string; seq: number }[];
    holds?: ({ state: "held"; tag: string } | { state: "lost"; reason: string } | { state: "unknown" })[];
    session_id?: string;
  };
  CloseSession: object;
  Acquire:
    | (Reserved & { granted: true; token: number; lease_for_ms: number; tag?: string })
    | (Reserved & { granted: false; queued?: boolean; holder: string; value?: string; tag?: string; paused?: string });
  Extend: { lease_for_ms: number };
  Release: object;
  Cancel: object;
  SetMinHold: object;
  Describe: Reserved & {
    holders: { holder: string; token: number; mode: Mode; permits: number; held_for_ms: number; value?: string }[];
    waiters: number;
    limit: number;
    delayed_ms: number;
    version: string;
  };
  FindFree: { free: string[]; contended?: string };
  List: {
    locks: ListEntry[];
    next_page_token: string;
    unreachable_shards: number[];
  };
}
