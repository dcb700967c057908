// The requirements are the oldest versions that work, because applications inherit them.
module github.com/mortise-lock/mortise/sdk

go 1.26.0

replace github.com/mortise-lock/mortise/proto => ../proto

require (
	github.com/mortise-lock/mortise/proto v0.2.0
	google.golang.org/grpc v1.66.3
	google.golang.org/protobuf v1.36.0
)

require (
	golang.org/x/net v0.26.0 // indirect
	golang.org/x/sys v0.21.0 // indirect
	golang.org/x/text v0.16.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20240604185151-ef581f913117 // indirect
)
