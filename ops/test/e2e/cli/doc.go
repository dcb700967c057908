// Package cli tests the commands of the mortise binary that act as clients, such as `lock run` and `bench`.
package cli
