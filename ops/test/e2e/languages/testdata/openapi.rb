# Usage: ruby openapi.rb URL [CA CERTIFICATE KEY]
# Makes every call of LockService with a client that was generated from openapi.yaml.
require "openapi_client"
include OpenapiClient

def expect(want, got) = want == got || raise("got #{got.inspect}, want #{want.inspect}")

OpenapiClient.configure do |config|
  config.scheme, config.host = ARGV[0].split("://")
  config.server_index = nil
  config.ssl_ca_cert, config.cert_file, config.key_file = ARGV[1..]
end
api = DefaultApi.new
session_id = api.open_session(OpenSessionRequest.new(client: "ruby", ttl_ms: 600_000)).session_id

name = "ruby/strict"
expect "", api.describe(name).mode
grant = api.acquire(AcquireRequest.new(session_id:, name:))
token = grant.token
expect true, api.check_token(CheckTokenRequest.new(name:, token:)).current
expect ["ruby/free"], api.find_free(FindFreeRequest.new(names: [name, "ruby/free"])).free
expect "held", api.keep_alive(KeepAliveRequest.new(session_id:, holds: [HoldRef.new(name:, token:)])).holds[0].state
expect [grant.tag], api.keep_alive(KeepAliveRequest.new(session_id:, tags: { grant.tag => 0 })).renewed_tags
expect [token], api.keep_alive(KeepAliveRequest.new(session_id:)).holds.map(&:token)
expect [token], api.list(prefix: "ruby/").locks.map(&:token)

other = api.open_session(OpenSessionRequest.new(client: "ruby-waiter")).session_id
expect "ruby", api.acquire(AcquireRequest.new(session_id: other, name:)).holder
expect true, api.acquire(AcquireRequest.new(session_id: other, name:, seq: 1, poll: true, wait_ms: 1)).queued
expect ["ruby-waiter"], api.describe(name).queue.map(&:client)
api.cancel(CancelRequest.new(session_id: other, name:, seq: 1))
api.close_session(CloseSessionRequest.new(session_id: other))
api.release(ReleaseRequest.new(name:, token:))
expect "lost", api.keep_alive(KeepAliveRequest.new(session_id:, holds: [HoldRef.new(name:, token:)])).holds[0].state

name = "ruby/fast"
token = api.acquire(AcquireRequest.new(name:, tier: "fast", ttl_ms: 600_000)).token
expect [0], api.describe(name, tier: "fast").holders.map(&:token)
expect 8000, api.extend(ExtendRequest.new(name:, token:)).lease_for_ms
api.release(ReleaseRequest.new(name:, token:, tier: "fast"))

name = "ruby/minimum-hold"
token = api.acquire(AcquireRequest.new(session_id:, name:, min_hold_ms: 600_000)).token
api.set_min_hold(SetMinHoldRequest.new(name:, token:, seq: 1, min_hold_ms: 0))
expect 1, api.force_release(ForceReleaseRequest.new(name:, reason: "test")).holds_released

name = "ruby/reserved"
grant = api.acquire(AcquireRequest.new(session_id:, name:, min_hold_ms: 600_000, reservation_key: 2**53 - 1))
api.release(ReleaseRequest.new(name:, token: grant.token))
expect grant.handle, api.describe(name).reservation.handle
take_over = TakeOverRequest.new(name:, token: grant.token, reservation_key: 7, min_hold_ms: 1000, client: "on-call",
                                value: "frozen", reason: "test")
expect "frozen", api.take_over(take_over).reservation.value

name = "ruby/counted"
api.acquire(AcquireRequest.new(session_id:, name:, mode: "counted", limit: 2))
expect 3, api.set_limit(SetLimitRequest.new(name:, limit: 3, reason: "test")).current.limit
expect 3, api.set_limit(SetLimitRequest.new(name:, remove: true, reason: "test")).previous_limit
id = api.list_sessions(ListSessionsRequest.new(client_prefix: "ruby")).sessions.find { _1.client == "ruby" }.id
expect [name], api.revoke_session(RevokeSessionRequest.new(id:, reason: "test")).released.map(&:name)
