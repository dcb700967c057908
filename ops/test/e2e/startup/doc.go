// Package startup tests how a server starts: what it waits for, rejects, takes from its environment and logs.
package startup
