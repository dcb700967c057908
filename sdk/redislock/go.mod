// The requirements are the oldest versions that work, because applications inherit them.
module github.com/mortise-lock/mortise/sdk/redislock

go 1.26.0

replace (
	github.com/mortise-lock/mortise/proto => ../../proto
	github.com/mortise-lock/mortise/sdk => ../
)

require (
	github.com/cespare/xxhash/v2 v2.3.0
	github.com/mortise-lock/mortise/proto v0.2.0
	github.com/mortise-lock/mortise/sdk v0.2.0
	github.com/redis/go-redis/v9 v9.18.0
)

require (
	github.com/dgryski/go-rendezvous v0.0.0-20200823014737-9f7001d12a5f // indirect
	go.uber.org/atomic v1.11.0 // indirect
	golang.org/x/net v0.26.0 // indirect
	golang.org/x/sys v0.21.0 // indirect
	golang.org/x/text v0.16.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20240604185151-ef581f913117 // indirect
	google.golang.org/grpc v1.66.3 // indirect
	google.golang.org/protobuf v1.36.0 // indirect
)
