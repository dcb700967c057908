module github.com/mortise-lock/mortise/sdk/redislock

go 1.27.0

replace (
	github.com/mortise-lock/mortise/proto => ../../proto
	github.com/mortise-lock/mortise/sdk => ../
)

require (
	github.com/cespare/xxhash/v2 v2.3.0
	github.com/mortise-lock/mortise/proto v0.3.0
	github.com/mortise-lock/mortise/sdk v0.3.0
	github.com/redis/go-redis/v9 v9.24.1
)

require (
	github.com/planetscale/vtprotobuf v0.6.2 // indirect
	go.uber.org/atomic v1.12.0 // indirect
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
	google.golang.org/grpc v1.86.0 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)
