openapi: 3.0.3
info:
  title: Mortise HTTP API
  version: v1
  description: |
    The unary calls of LockService. docs/use/http-api.md has examples, and docs/use/any-language.md the rules that a client
    must follow. Durations are whole milliseconds. Integers fit in 53 bits. A request body has at most 64 KiB,
    or 1 MiB for KeepAlive and CloseSession; unknown fields are rejected, and null counts as unset. Responses may gain fields.
    A body is UTF-8, and a byte order mark is ignored.

    A response of a call has the header Mortise-Cluster-Id. A request with that header fails with the reason
    WRONG_CLUSTER at a gateway of another cluster. A TLS client certificate is an alternative to the bearer token.
  license: {name: Apache-2.0}
servers:
  - url: http://127.0.0.1:7421
security: [{}, {bearer: []}]

paths:
  /v1/LockService/OpenSession:
    post:
      operationId: OpenSession
      summary: Open a session
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/OpenSessionRequest"}}}
      responses:
        "200":
          description: The session.
          content: {application/json: {schema: {$ref: "#/components/schemas/OpenSessionResponse"}}}
        default: &error {$ref: "#/components/responses/Error"}
  /v1/LockService/KeepAlive:
    post:
      operationId: KeepAlive
      summary: Renew strict holds by tag or by name; with neither, search all shards
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/KeepAliveRequest"}}}
      responses:
        "200":
          description: The result, which may cover only some shards.
          content: {application/json: {schema: {$ref: "#/components/schemas/KeepAliveResponse"}}}
        default: *error
  /v1/LockService/CloseSession:
    post:
      operationId: CloseSession
      summary: End a session in the shards of the tags and names, or else in all; idempotent
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CloseSessionRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/Empty"}
        default: *error
  /v1/LockService/Acquire:
    post:
      operationId: Acquire
      summary: Acquire a lock, waiting for up to wait_ms
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/AcquireRequest"}}}
      responses:
        "200":
          description: A grant, or the holder of a busy lock.
          content: {application/json: {schema: {$ref: "#/components/schemas/AcquireResponse"}}}
        default: *error
  /v1/LockService/Extend:
    post:
      operationId: Extend
      summary: Restart the TTL of a fast lock; fails with TOKEN_NOT_CURRENT if the hold has ended
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ExtendRequest"}}}
      responses:
        "200":
          description: The new lease.
          content: {application/json: {schema: {$ref: "#/components/schemas/ExtendResponse"}}}
        default: *error
  /v1/LockService/SetMinHold:
    post:
      operationId: SetMinHold
      summary: Change the end of a running minimum hold; fails with TOKEN_NOT_CURRENT if it is over
      description: With the token of a current claim, extends its reservation, or ends it if min_hold_ms is 0.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/SetMinHoldRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/Empty"}
        default: *error
  /v1/LockService/Release:
    post:
      operationId: Release
      summary: End the hold with a fencing token
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ReleaseRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/Empty"}
        default: *error
  /v1/LockService/Cancel:
    post:
      operationId: Cancel
      summary: End the hold or wait of an acquire, void its minimum hold, and prevent a later grant
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CancelRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/Empty"}
        default: *error
  /v1/LockService/FindFree:
    post:
      operationId: FindFree
      summary: Find the free names among up to 1,000, or wait until enough are free; only a hint
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/FindFreeRequest"}}}
      responses:
        "200":
          description: The free names. There are fewer than `count` if the wait has ended first.
          content: {application/json: {schema: {$ref: "#/components/schemas/FindFreeResponse"}}}
        default: *error
  /v1/LockService/CheckToken:
    post:
      operationId: CheckToken
      summary: Report whether a fencing token belongs to a current hold
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CheckTokenRequest"}}}
      responses:
        "200":
          description: The result.
          content: {application/json: {schema: {$ref: "#/components/schemas/CheckTokenResponse"}}}
        default: *error
  /v1/LockService/Describe:
    get:
      operationId: Describe
      summary: Read the holders and waiters of a lock; linearizable in the strict tier
      parameters:
        - {name: name, in: query, required: true, schema: {$ref: "#/components/schemas/Name"}}
        - {name: tier, in: query, schema: {$ref: "#/components/schemas/Tier"}}
        - {name: version, in: query, schema: {type: string}, description: The version of an earlier response.}
        - name: wait_ms
          in: query
          schema: {type: integer, minimum: 0, maximum: 30000}
          description: Block this long while the version equals `version`. Strict tier only.
      responses:
        "200":
          description: The lock's state.
          content: {application/json: {schema: {$ref: "#/components/schemas/DescribeResponse"}}}
        default: *error
  /v1/LockService/List:
    get:
      operationId: List
      summary: List the strict locks in use, sorted by name
      parameters:
        - {name: prefix, in: query, schema: {type: string}}
        - {name: page_token, in: query, schema: {type: string}, description: The previous page's next_page_token.}
        - {name: page_size, in: query, schema: {type: integer, minimum: 1, maximum: 1000}, description: 100 if unset.}
      responses:
        "200":
          description: One page.
          content: {application/json: {schema: {$ref: "#/components/schemas/ListResponse"}}}
        default: *error
  /v1/LockService/ForceRelease:
    post:
      operationId: ForceRelease
      summary: End the holds of other sessions; audited
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ForceReleaseRequest"}}}
      responses:
        "200":
          description: The ended holds.
          content: {application/json: {schema: {$ref: "#/components/schemas/ForceReleaseResponse"}}}
        default: *error
  /v1/LockService/TakeOver:
    post:
      operationId: TakeOver
      summary: Replace a running reservation, ahead of the lock's waiters; audited
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/TakeOverRequest"}}}
      responses:
        "200":
          description: The new reservation.
          content: {application/json: {schema: {$ref: "#/components/schemas/TakeOverResponse"}}}
        default: *error
  /v1/LockService/SetLimit:
    post:
      operationId: SetLimit
      summary: Set or remove the limit of the counted locks that match a name or a pattern; audited
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/SetLimitRequest"}}}
      responses:
        "200":
          description: No further grant uses the previous limit.
          content: {application/json: {schema: {$ref: "#/components/schemas/SetLimitResponse"}}}
        default: *error
  /v1/LockService/ListSessions:
    post:
      operationId: ListSessions
      summary: List live sessions
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ListSessionsRequest"}}}
      responses:
        "200":
          description: The sessions.
          content: {application/json: {schema: {$ref: "#/components/schemas/ListSessionsResponse"}}}
        default: *error
  /v1/LockService/RevokeSession:
    post:
      operationId: RevokeSession
      summary: End another client's session; audited
      description: >-
        If the response lists unreachable_shards, or the call fails with UNAVAILABLE, the gateway keeps trying for 15
        minutes. Repeat the call until it lists none or fails with NOT_FOUND.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/RevokeSessionRequest"}}}
      responses:
        "200":
          description: The ended session.
          content: {application/json: {schema: {$ref: "#/components/schemas/RevokeSessionResponse"}}}
        default: *error
  /v1/socket:
    get:
      operationId: Socket
      summary: Open a WebSocket for concurrent calls
      responses:
        "101": {description: See docs/reference/client-protocol.md for the messages.}
        default: *error
  /livez:
    get:
      operationId: Live
      summary: Liveness probe
      security: []
      responses:
        "200": {description: The process is running.}
  /readyz:
    get:
      operationId: Ready
      summary: Readiness probe
      security: []
      responses:
        "200": {description: The gateway reaches the leader of at least one shard.}
        "503": {description: It cannot serve. The body gives the cause as plain text.}
  /metrics:
    get:
      operationId: Metrics
      summary: Prometheus metrics
      responses:
        "200": {description: The metrics in the text exposition format.}
        default: *error

components:
  securitySchemes:
    bearer: {type: http, scheme: bearer, description: A static token or an OIDC JWT; see docs/operate/access.md.}
  responses:
    Empty:
      description: Success.
      content: {application/json: {schema: {type: object}}}
    Error:
      description: A failure, with the HTTP status of its gRPC code. After 499 or 5xx it may have been applied.
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
  # No schema has a default, because generated clients would send it even where the field is not allowed.
  schemas:
    Name: {type: string, description: A lock name of 1 to 512 bytes of UTF-8 without control characters.}
    Token:
      type: integer
      format: int64
      minimum: 1
      maximum: 9007199254740991
      description: Identifies a hold. In the strict tier it exceeds all earlier tokens of the lock.
    SessionToken: {type: string, description: The secret that OpenSession returned.}
    RequestID: {type: string, pattern: "^[0-9a-fA-F]{32}$", description: The random idempotency key of an acquire.}
    Seq:
      type: integer
      format: int64
      minimum: 1
      maximum: 9007199254740991
      description: Numbers a strict acquire within its session, instead of request_id. Never reused.
    Watermark:
      type: integer
      format: int64
      minimum: 0
      maximum: 9007199254740991
      description: A seq below which all acquires were answered or abandoned.
    Nonce:
      type: integer
      format: int64
      minimum: 0
      maximum: 9007199254740991
      description: With seq, a random number that tells copies of a process apart.
    Tag: {type: string, description: An opaque value for KeepAlive.}
    Mode: {type: string, enum: [exclusive, shared, counted], description: An acquire is exclusive by default.}
    # This is no enum, because a generated Go client would declare the constants of Mode twice.
    HeldMode: {type: string, description: "Either exclusive, shared or counted, or empty if there is no holder."}
    Tier: {type: string, enum: [strict, fast], description: Strict if unset.}
    FastTTL: {type: integer, minimum: 100, maximum: 600000, description: For a fast lock only; 8000 if unset.}
    Lease: {type: integer, description: The lease from the time at which the request was sent.}
    Value: {type: string, description: Up to 1024 bytes from the hold's acquire. Omitted if empty.}
    Justification: {type: string, description: 1 to 512 bytes for the audit log.}
    UnreachableShards: {type: array, items: {type: integer}, description: The result is complete only if this is empty.}

    OpenSessionRequest:
      type: object
      required: [client]
      properties:
        client: {type: string, description: The name that other clients see; 1 to 256 bytes.}
        ttl_ms: {type: integer, minimum: 1000, maximum: 600000, description: 10000 if unset.}
    OpenSessionResponse:
      type: object
      required: [session_id]
      properties:
        session_id: {$ref: "#/components/schemas/SessionToken"}
    KeepAliveRequest:
      type: object
      required: [session_id]
      properties:
        session_id: {$ref: "#/components/schemas/SessionToken"}
        tags:
          type: object
          additionalProperties: {type: integer, format: int64}
          maxProperties: 16384
          description: Maps each tag to the sum of its acquires' seqs below checksum_below, or to 0.
        checksum_below: {$ref: "#/components/schemas/Watermark"}
        holds: {type: array, items: {$ref: "#/components/schemas/HoldRef"}, maxItems: 32768}
    HoldRef:
      type: object
      required: [name, token]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
    KeepAliveResponse:
      type: object
      required: [lease_for_ms]
      description: A tag that is in neither renewed_tags nor changed_tags was not renewed.
      properties:
        lease_for_ms: {$ref: "#/components/schemas/Lease"}
        renewed_tags: {type: array, items: {$ref: "#/components/schemas/Tag"}}
        changed_tags: {type: array, items: {$ref: "#/components/schemas/ChangedTag"}}
        orphans: {type: array, items: {$ref: "#/components/schemas/Orphan"}}
        holds:
          type: array
          items: {$ref: "#/components/schemas/HoldStatus"}
          description: One entry per hold of the request, in order, or the holds that a search renewed.
        unreachable_shards: {$ref: "#/components/schemas/UnreachableShards"}
        truncated: {type: boolean, description: A search renewed more holds than it lists.}
        session_id: {type: string, description: The token to use from now on; set during a key rotation.}
    ChangedTag:
      type: object
      required: [tag, next_tag, affected]
      properties:
        tag: {$ref: "#/components/schemas/Tag"}
        next_tag: {type: string, description: The tag of the other acquires. Empty if all are affected.}
        affected: {type: array, items: {$ref: "#/components/schemas/Seq"}, description: These are not renewed.}
    Orphan:
      type: object
      required: [name, seq]
      description: An acquire that the client should cancel unless it knows it.
      properties:
        name: {$ref: "#/components/schemas/Name"}
        seq: {$ref: "#/components/schemas/Seq"}
    HoldStatus:
      type: object
      required: [name, token, state]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        state:
          type: string
          enum: [held, lost, unknown]
          description: "Only held renews the lease. After unknown, the previous lease applies."
        tag: {$ref: "#/components/schemas/Tag"}
        reason: {$ref: "#/components/schemas/LostReason"}
        actor: {type: string, description: As in LostHold.}
        comment: {type: string}
    LostReason: {type: string, enum: [expired, forced, revoked, released_by_token, closed, unspecified]}
    LostHold:
      type: object
      required: [name, token, reason, actor, comment]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        reason: {$ref: "#/components/schemas/LostReason"}
        actor: {type: string, description: The admin who ended the hold.}
        comment: {type: string, description: That admin's justification.}
    CloseSessionRequest:
      type: object
      required: [session_id]
      properties:
        session_id: {$ref: "#/components/schemas/SessionToken"}
        tags: {type: array, items: {$ref: "#/components/schemas/Tag"}, maxItems: 16384}
        names: {type: array, items: {$ref: "#/components/schemas/Name"}, maxItems: 16384}
        nonce: {$ref: "#/components/schemas/Nonce"}
    AcquireRequest:
      type: object
      required: [name]
      properties:
        session_id: {type: string, description: Optional for a fast lock.}
        name: {$ref: "#/components/schemas/Name"}
        mode: {$ref: "#/components/schemas/Mode"}
        tier: {$ref: "#/components/schemas/Tier"}
        permits: {type: integer, minimum: 1, maximum: 1048576, description: Taken from a counted lock.}
        limit:
          type: integer
          minimum: 1
          maximum: 1048576
          description: The capacity of a counted lock. A setting overrides it. With neither, the error is NO_LIMIT.
        wait_ms: {type: integer, minimum: 0, maximum: 30000, description: 0 does not queue.}
        poll: {type: boolean, description: Stay queued after wait_ms. Needs seq or request_id.}
        request_id: {$ref: "#/components/schemas/RequestID"}
        seq: {$ref: "#/components/schemas/Seq"}
        first_incomplete_seq: {$ref: "#/components/schemas/Watermark"}
        nonce: {$ref: "#/components/schemas/Nonce"}
        first_attempt: {type: boolean, description: "Not a retry, so overload can reject it sooner."}
        lock_delay_ms: {type: integer, minimum: 0, maximum: 60000, description: The delay of grants after an expiry.}
        min_hold_ms: {type: integer, minimum: 0, maximum: 604800000, description: The least time between grants.}
        provisional: {type: boolean, description: Both apply only after a repeat with the grant's token.}
        reservation_key:
          type: integer
          format: int64
          minimum: 1
          maximum: 9007199254740991
          description: Random. With min_hold_ms it reserves, and with claim it claims the reservation of that token.
        claim: {$ref: "#/components/schemas/Token"}
        token:
          type: integer
          format: int64
          minimum: 1
          maximum: 9007199254740991
          description: Confirms a grant. For a fast lock it replaces request_id, and must be random and at most 2^50.
        value: {$ref: "#/components/schemas/Value"}
        ttl_ms: {$ref: "#/components/schemas/FastTTL"}
    AcquireResponse:
      type: object
      required: [granted]
      properties:
        granted: {type: boolean, description: "If true, token and the lease are present, and otherwise holder."}
        token: {$ref: "#/components/schemas/Token"}
        lease_for_ms: {$ref: "#/components/schemas/Lease"}
        lease_until_ms: {type: integer, format: int64, description: "The lease's end in Unix time, for display only."}
        fenced: {type: boolean, description: "Present, and false, in the fast tier."}
        queued: {type: boolean, description: Present with poll. The acquire is still waiting.}
        tag: {$ref: "#/components/schemas/Tag"}
        handle: {type: string, description: Of the reservation that this grant has made.}
        reservation: {$ref: "#/components/schemas/Reservation"}
        paused: {type: string, description: Present if the limit is 0. It names the setting.}
        holder: {type: string, description: Empty during a lock-delay or minimum hold.}
        value: {$ref: "#/components/schemas/Value"}
    ExtendRequest:
      type: object
      required: [name, token]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        ttl_ms: {$ref: "#/components/schemas/FastTTL"}
    ExtendResponse:
      type: object
      required: [lease_for_ms]
      properties:
        lease_for_ms: {$ref: "#/components/schemas/Lease"}
    SetMinHoldRequest:
      type: object
      required: [name, token, seq]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        min_hold_ms: {type: integer, minimum: 0, maximum: 604800000, description: Counts from now.}
        seq:
          type: integer
          format: int64
          minimum: 1
          maximum: 9007199254740991
          description: Numbers the changes of one grant.
    ReleaseRequest:
      type: object
      required: [name, token]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        tier: {$ref: "#/components/schemas/Tier"}
        session_id: {type: string, description: "The hold's session, which makes the call idempotent for four minutes."}
        request_id: {$ref: "#/components/schemas/RequestID"}
        seq: {$ref: "#/components/schemas/Seq"}
        first_incomplete_seq: {$ref: "#/components/schemas/Watermark"}
    CancelRequest:
      type: object
      required: [session_id, name]
      description: Needs either seq or request_id.
      properties:
        session_id: {$ref: "#/components/schemas/SessionToken"}
        name: {$ref: "#/components/schemas/Name"}
        request_id: {$ref: "#/components/schemas/RequestID"}
        seq: {$ref: "#/components/schemas/Seq"}
        first_incomplete_seq: {$ref: "#/components/schemas/Watermark"}
        nonce: {$ref: "#/components/schemas/Nonce"}
    FindFreeRequest:
      type: object
      required: [names]
      properties:
        names: {type: array, minItems: 1, maxItems: 1000, items: {$ref: "#/components/schemas/Name"}}
        count: {type: integer, minimum: 0, maximum: 1000, description: The number of free names to wait for; 1 if unset.}
        wait_ms: {type: integer, minimum: 0, maximum: 30000}
        turn: {type: string, description: "The lock at which the pool's other callers queue, for descriptions."}
    FindFreeResponse:
      type: object
      required: [free]
      properties:
        free: {type: array, items: {type: string}, description: In random order.}
        contended: {type: string, description: A name that has gone to another caller during the wait for one name.}
    Pool:
      type: object
      required: [turn, size, count]
      properties:
        turn: {type: string, description: "Its holder and its waiters are the pool's callers, in order."}
        size: {type: integer, description: The number of names.}
        count: {type: integer, description: The number of names that the first caller needs.}
    CheckTokenRequest:
      type: object
      required: [name, token]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        tier: {$ref: "#/components/schemas/Tier"}
    CheckTokenResponse:
      type: object
      required: [current]
      properties:
        current: {type: boolean}
    DescribeResponse:
      type: object
      required: [holder, token, held_for_ms, mode, holders, limit, waiters, queue, delayed_ms, version]
      properties:
        holder: {type: string, description: "Of the first hold, if any, like token, held_for_ms and value."}
        token: {type: integer, format: int64}
        held_for_ms: {type: integer, format: int64}
        value: {$ref: "#/components/schemas/Value"}
        mode: {$ref: "#/components/schemas/HeldMode"}
        holders: {type: array, items: {$ref: "#/components/schemas/Holder"}}
        holders_omitted: {type: integer, description: "The holds beyond the first 1,000, or in a list the first 16."}
        limit: {type: integer, description: The capacity of a counted lock.}
        permits_held: {type: integer, description: Present for a counted lock. May exceed a lowered limit.}
        limit_setting: {$ref: "#/components/schemas/LimitSetting"}
        overridden_limit: {type: integer, description: "The limit that a caller has passed, if the setting differs."}
        waiters: {type: integer}
        queue: {type: array, items: {$ref: "#/components/schemas/Waiter"}, description: The first 100 waiters.}
        delayed_ms: {type: integer, description: The remaining lock-delay or minimum hold of an ended hold.}
        min_hold_token: {type: integer, format: int64, description: Of the ended hold whose minimum hold is running.}
        min_hold_owner: {type: string, description: The identity that had that hold. Absent without access control.}
        pools: {type: array, items: {$ref: "#/components/schemas/Pool"}, description: The pools that wait for the lock.}
        pools_truncated: {type: boolean, description: "Present if more than 16 pools wait, so that pools lacks some."}
        version: {type: string, description: Identifies the holds and the reservation. Empty in the fast tier.}
        reservation: {$ref: "#/components/schemas/Reservation"}
    Reservation:
      type: object
      required: [handle, client, remaining_ms, token]
      properties:
        handle: {type: string, description: "mr1.NAME.TOKEN.KEY.CHECK, with the name in base64url."}
        client: {type: string, description: The client that made the reservation.}
        remaining_ms: {type: integer}
        token: {$ref: "#/components/schemas/Token"}
        value: {type: string, description: Of the acquire or take-over that made the reservation.}
        reserved_unix_ms: {type: integer, format: int64, description: "Its start, for display. Absent if not recorded."}
    Holder:
      type: object
      required: [holder, token, mode, permits, held_for_ms, session]
      properties:
        holder: {type: string}
        token: {type: integer, format: int64, description: 0 in the fast tier.}
        mode: {$ref: "#/components/schemas/Mode"}
        permits: {type: integer}
        held_for_ms: {type: integer, format: int64}
        session: {type: string, description: The public session ID.}
        value: {$ref: "#/components/schemas/Value"}
    Waiter:
      type: object
      required: [client, mode, permits, waiting_ms, session]
      properties:
        client: {type: string}
        mode: {$ref: "#/components/schemas/Mode"}
        permits: {type: integer}
        waiting_ms: {type: integer, format: int64}
        session: {type: string, description: The public session ID.}
    ListResponse:
      type: object
      required: [locks, next_page_token, unreachable_shards]
      properties:
        locks: {type: array, items: {$ref: "#/components/schemas/ListedLock"}}
        next_page_token: {type: string, description: Empty on the last page.}
        unreachable_shards: {$ref: "#/components/schemas/UnreachableShards"}
        restricted: {type: boolean, description: The caller may read only some of the names with the prefix.}
    ListedLock:
      type: object
      required: [name, mode, holder, token, held_for_ms, waiters]
      properties:
        name: {$ref: "#/components/schemas/Name"}
        mode: {$ref: "#/components/schemas/HeldMode"}
        holder: {type: string, description: "Of the first hold, like token and held_for_ms."}
        token: {type: integer, format: int64}
        held_for_ms: {type: integer, format: int64}
        waiters: {type: integer}
        reservation: {$ref: "#/components/schemas/Reservation"}
    ForceReleaseRequest:
      type: object
      required: [name, reason]
      description: Without a token all holds end, and a retry is not safe.
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        reason: {$ref: "#/components/schemas/Justification"}
    ForceReleaseResponse:
      type: object
      required: [released, holds_released]
      properties:
        released: {type: array, items: {$ref: "#/components/schemas/Holder"}, description: Up to 16 of the holds.}
        holds_released: {type: integer}
        min_hold_ended: {type: boolean, description: The call ended the minimum hold of an ended hold.}
    TakeOverRequest:
      type: object
      required: [name, token, reservation_key, min_hold_ms, client, reason]
      description: The token is that of the reservation to replace. A retry with the same members is safe.
      properties:
        name: {$ref: "#/components/schemas/Name"}
        token: {$ref: "#/components/schemas/Token"}
        reservation_key: {type: integer, format: int64, minimum: 1, maximum: 9007199254740991, description: Random.}
        min_hold_ms: {type: integer, minimum: 1, maximum: 604800000, description: The new reservation's duration.}
        client: {type: string, description: The client name of the new reservation.}
        value: {type: string, description: "The value of the new reservation, at most 1,024 bytes."}
        reason: {$ref: "#/components/schemas/Justification"}
    TakeOverResponse:
      type: object
      description: reservation is always set, and a repeat has nothing else. released is the evicted hold, if any.
      properties:
        reservation: {$ref: "#/components/schemas/Reservation"}
        replaced: {$ref: "#/components/schemas/Reservation"}
        released: {$ref: "#/components/schemas/Holder"}
    SetLimitRequest:
      type: object
      required: [name, reason]
      properties:
        name: {type: string, description: "A lock's name, or a prefix followed by *."}
        limit: {type: integer, minimum: 0, maximum: 1048576, description: Required without remove. 0 pauses grants.}
        remove: {type: boolean, description: Remove the setting with exactly this name or pattern.}
        reason: {$ref: "#/components/schemas/Justification"}
    SetLimitResponse:
      type: object
      required: [previous_limit, permits_held]
      properties:
        previous_limit: {type: integer, description: "Of the previous setting, or else of the lock in use, or else 0."}
        permits_held: {type: integer, description: 0 for a pattern. May exceed a lowered limit.}
        previous: {$ref: "#/components/schemas/LimitSetting"}
        current: {$ref: "#/components/schemas/LimitSetting"}
    LimitSetting:
      type: object
      description: The setting that determines a limit. Absent if no setting matches.
      required: [pattern, limit]
      properties:
        pattern: {type: string}
        limit: {type: integer}
        team: {type: string, description: The team whose file has the setting.}
    ListSessionsRequest:
      type: object
      properties:
        client_prefix: {type: string}
        max_sessions: {type: integer, minimum: 1, maximum: 10000, description: 1000 if unset.}
    ListSessionsResponse:
      type: object
      required: [sessions, truncated, unreachable_shards]
      properties:
        sessions: {type: array, items: {$ref: "#/components/schemas/Session"}}
        truncated: {type: boolean}
        unreachable_shards: {$ref: "#/components/schemas/UnreachableShards"}
    Session:
      type: object
      required: [id, client, ttl_ms, holds, waits, shards]
      properties:
        id: {type: string, description: The public session ID.}
        client: {type: string}
        ttl_ms: {type: integer}
        holds: {type: integer}
        waits: {type: integer}
        shards: {type: integer}
    RevokeSessionRequest:
      type: object
      required: [id, reason]
      properties:
        id: {type: string, description: The public session ID.}
        reason: {$ref: "#/components/schemas/Justification"}
    RevokeSessionResponse:
      type: object
      required: [client, holds_released, waits_ended, shards, released, unreachable_shards]
      properties:
        client: {type: string}
        holds_released: {type: integer}
        waits_ended: {type: integer}
        shards: {type: integer}
        released: {type: array, items: {$ref: "#/components/schemas/LostHold"}}
        unreachable_shards: {$ref: "#/components/schemas/UnreachableShards"}
    Error: {type: object, required: [error], properties: {error: {$ref: "#/components/schemas/ErrorDetail"}}}
    ErrorDetail:
      type: object
      required: [code, reason, message, field, retry_after_ms]
      properties:
        code: {type: string, description: The name of the gRPC code.}
        reason: {type: string, description: "A stable identifier from proto/reason/reason.go, or else the code."}
        message: {type: string, description: For people; subject to change.}
        field: {type: string, description: "The offending field, or empty."}
        retry_after_ms: {type: integer, description: "The suggested backoff, or 0."}
        limit_name: {type: string, description: The limit or quota that was reached.}
        limit_value: {type: integer, format: int64}
        shard: {type: integer, description: The affected shard.}
