// Package api tests the lock API of both tiers through HTTP, gRPC and the Go SDK.
package api
