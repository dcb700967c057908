//go:build system

package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// driverEnv makes the test binary run as the driver of the Go SDK.
const driverEnv = "MORTISE_CONFORMANCE_DRIVER"

type goDriver struct {
	client *mortise.Client
	mu     sync.Mutex // serializes writes to stdout
}

func runGoDriver(name, ttlMS string) error {
	ms, err := strconv.Atoi(ttlMS)
	if err != nil {
		return err
	}
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		return err
	}
	cfg.ClientName, cfg.SessionTTL = name, time.Duration(ms)*time.Millisecond
	d := &goDriver{}
	d.emit(command{}, event{Event: "started"})
	d.client, err = mortise.Open(context.Background(), cfg)
	if err != nil {
		return err
	}
	stops := map[uint64]context.CancelFunc{}
	for in := json.NewDecoder(os.Stdin); ; {
		var c command
		if in.Decode(&c) != nil {
			fmt.Fprintln(os.Stderr, "Close:", d.client.Close(context.Background())) // the test checks the effect
			return nil
		}
		if c.Op == "acquire" {
			ctx, cancel := context.WithCancel(context.Background())
			stops[c.ID] = cancel
			go d.hold(ctx, c)
		} else {
			stops[c.ID]()
			delete(stops, c.ID)
		}
	}
}

func (d *goDriver) emit(c command, e event) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e.ID = c.ID
	json.NewEncoder(os.Stdout).Encode(e)
}

func nowMicros() int64 { return int64(now() / 1000) }

func (d *goDriver) acquire(ctx context.Context, c command) (*mortise.Grant, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(c.TimeoutMS)*time.Millisecond)
	defer cancel()
	opts := []mortise.AcquireOption{mortise.WithOnSuspect(func(mortise.Suspect) { d.emit(c, event{Event: "suspect"}) })}
	if c.MinHoldMS > 0 {
		opts = append(opts, mortise.WithMinHold(time.Duration(c.MinHoldMS)*time.Millisecond))
	}
	if c.MaxHoldMS > 0 {
		opts = append(opts, mortise.WithMaxHold(time.Duration(c.MaxHoldMS)*time.Millisecond))
	}
	opts = append(opts, mortise.WithMaxSuspend(time.Duration(c.MaxSuspendMS)*time.Millisecond))
	if c.ContinueFenced {
		opts = append(opts, mortise.WithContinueFenced())
	}
	switch {
	case c.Try:
		return d.client.TryLock(ctx, c.Name, opts...)
	case c.Mode == "shared":
		return d.client.RLock(ctx, c.Name, opts...)
	case c.Mode == "counted":
		return d.client.Acquire(ctx, c.Name, mortise.Permits{Take: 1, Of: int(c.Limit)}, opts...)
	}
	return d.client.Lock(ctx, c.Name, opts...)
}

func (d *goDriver) hold(ctx context.Context, c command) {
	g, err := d.acquire(ctx, c)
	if err != nil {
		e := event{Event: "abandoned", AtUS: nowMicros()}
		expected := []error{context.DeadlineExceeded, context.Canceled, mortise.ErrHeld, mortise.ErrUnavailable}
		if !slices.ContainsFunc(expected, func(target error) bool { return errors.Is(err, target) }) {
			e.Error = err.Error()
		}
		d.emit(c, e)
		return
	}
	e := event{Event: "granted", AtUS: nowMicros(), Token: uint64(g.Token()), Lost: g.Err() != nil}
	for e.Event != "ended" {
		d.emit(c, e)
		valid := g.Context()
		e = event{Event: "ended", AtUS: watch(g, valid, c.Signal, e.AtUS, ctx.Done())}
		if lostReason(context.Cause(valid)) == "suspended" {
			d.emit(c, event{Event: "suspended", AtUS: e.AtUS})
			if g.AwaitResume(ctx) == nil {
				e.Event, e.Token = "resumed", uint64(g.Token())
			}
			e.AtUS = nowMicros()
		}
	}
	e.Reason = lostReason(g.Err())
	d.emit(c, e)
	// Release also succeeds once the lease has run out, so only a result within the lease is a confirmation.
	ctx, cancel := context.WithDeadline(context.Background(), g.Deadline())
	defer cancel()
	err = g.Release(ctx)
	d.emit(c, event{
		Event: "released", AtUS: nowMicros(), Confirmed: err == nil && ctx.Err() == nil,
		Lost: errors.Is(err, mortise.ErrNotHeld),
	})
}

// watch waits until the grant's context ends or stop is closed, and returns the time until which the grant was used.
func watch(g *mortise.Grant, valid context.Context, signal bool, heldUntil int64, stop <-chan struct{}) int64 {
	if signal {
		select {
		case <-valid.Done():
		case <-stop:
		}
		return nowMicros()
	}
	for checked := nowMicros(); g.Err() == nil && valid.Err() == nil; checked = nowMicros() {
		heldUntil = checked
		if isClosed(stop, 10*time.Millisecond) {
			break
		}
	}
	return heldUntil
}

// lostReason returns the name of a reason that the tests distinguish, or "".
func lostReason(err error) string {
	lost, ok := errors.AsType[*mortise.LostError](err)
	if !ok {
		return ""
	}
	return map[mortise.LostReason]string{
		mortise.LostDeadline: "deadline", mortise.LostSuspended: "suspended", mortise.LostUnconfirmed: "unconfirmed",
	}[lost.Reason]
}

// isClosed waits up to d for c to be closed.
func isClosed(c <-chan struct{}, d time.Duration) bool {
	select {
	case <-c:
		return true
	case <-time.After(d):
		return false
	}
}
