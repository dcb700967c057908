# Usage: ruby grpc.rb ADDRESS
# Makes the calls of docs/use/any-language.md, and some others, with a client that was generated from lock.proto.
require "mortise/lock/v1/lock_services_pb"
require "google/rpc/status_pb"
include Mortise::Lock::V1

def expect(want, got) = want == got || raise("got #{got.inspect}, want #{want.inspect}")

locks = LockService::Stub.new(ARGV[0], :this_channel_is_insecure)
session_id, other = %w[grpc other].map do |client|
  locks.open_session(OpenSessionRequest.new(client:, ttl_ms: 600_000)).session_id
end

name = "grpc/strict"
token = locks.acquire(AcquireRequest.new(session_id:, name:, seq: 1, poll: true, wait_ms: 1000)).token
wait = AcquireRequest.new(session_id: other, name:, seq: 1, poll: true, wait_ms: 1000)
expect true, locks.acquire(wait).queued
renewal = KeepAliveRequest.new(session_id:, holds: [HoldRef.new(name:, token:)])
expect :HOLD_STATE_HELD, locks.keep_alive(renewal).holds[0].state
locks.close_session(CloseSessionRequest.new(session_id:, names: [name]))
expect true, locks.acquire(wait).granted

begin
  locks.release(ReleaseRequest.new(name:, token:))
  raise "released a lock with an old token"
rescue GRPC::FailedPrecondition => e
  expect "TOKEN_NOT_CURRENT", ErrorDetail.decode(e.to_rpc_status.details[0].value).reason
end

frames = locks.stream([StreamRequest.new(calls: [Call.new(id: 1, describe: DescribeRequest.new(name:))])])
expect "other", frames.first.replies[0].describe.holders[0].client

name = "grpc/fast"
token = locks.acquire(AcquireRequest.new(name:, tier: :TIER_FAST, ttl_ms: 600_000)).token
expect 8000, locks.extend(ExtendRequest.new(name:, token:)).lease_for_ms
locks.release(ReleaseRequest.new(name:, token:, tier: :TIER_FAST))
