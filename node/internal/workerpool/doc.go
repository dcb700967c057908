// Package workerpool runs a node's workers. Each worker has one goroutine, its Loop, and receives all input through
// that loop's inbox. The node executes the output through Hooks. The package also tracks the leaders that the workers
// report, and carries migration steps between shards.
package workerpool
