// Package compat has the additions to the standard library that the SDK uses, but that are missing from the oldest Go
// version that the SDK supports.
package compat

import (
	"errors"
	"io"
	"log/slog"
	"math"
	"sync"
)

// AsType is errors.AsType of Go 1.26.
func AsType[E error](err error) (target E, ok bool) {
	ok = errors.As(err, &target)
	return target, ok
}

// Go is sync.WaitGroup.Go of Go 1.25.
func Go(wg *sync.WaitGroup, f func()) {
	wg.Add(1)
	go func() {
		defer wg.Done()
		f()
	}()
}

// New is new with an expression, as in Go 1.26.
func New[T any](v T) *T { return &v }

// DiscardHandler is slog.DiscardHandler of Go 1.24.
var DiscardHandler = slog.NewTextHandler(io.Discard, &slog.HandlerOptions{Level: slog.Level(math.MaxInt)})
