package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"os"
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

func runGoDriver(name, ttlMS string, endpoints []string) error {
	ms, err := strconv.Atoi(ttlMS)
	if err != nil {
		return err
	}
	d := &goDriver{}
	d.client, err = mortise.Open(context.Background(), mortise.Config{
		Endpoints: endpoints, ClientName: name, SessionTTL: time.Duration(ms) * time.Millisecond,
	})
	if err != nil {
		return err
	}
	stops := map[uint64]chan struct{}{}
	for in := json.NewDecoder(os.Stdin); ; {
		var c command
		if in.Decode(&c) != nil {
			return d.client.Close(context.Background())
		}
		if c.Op == "acquire" {
			stops[c.ID] = make(chan struct{})
			go d.hold(c, stops[c.ID])
		} else {
			close(stops[c.ID])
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

func (d *goDriver) acquire(c command) (*mortise.Grant, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(c.TimeoutMS)*time.Millisecond)
	defer cancel()
	switch c.Mode {
	case "shared":
		return d.client.RLock(ctx, c.Name)
	case "counted":
		return d.client.Acquire(ctx, c.Name, mortise.Permits{Take: 1, Of: int(c.Limit)})
	}
	return d.client.Lock(ctx, c.Name)
}

func (d *goDriver) hold(c command, stop <-chan struct{}) {
	g, err := d.acquire(c)
	if err != nil {
		e := event{Event: "abandoned", AtUS: nowMicros()}
		if !errors.Is(err, context.DeadlineExceeded) {
			e.Error = err.Error()
		}
		d.emit(c, e)
		return
	}
	heldUntil := nowMicros()
	d.emit(c, event{Event: "granted", AtUS: heldUntil, Token: uint64(g.Token())})
	if c.Signal {
		select {
		case <-g.Context().Done():
		case <-stop:
		}
		heldUntil = nowMicros()
	} else {
		for checked := nowMicros(); g.Err() == nil; checked = nowMicros() {
			if heldUntil = checked; isClosed(stop, 10*time.Millisecond) {
				break
			}
		}
	}
	d.emit(c, event{Event: "ended", AtUS: heldUntil})
	// Release also succeeds once the lease has run out, so only a result within the lease is a confirmation.
	ctx, cancel := context.WithDeadline(context.Background(), g.Deadline())
	defer cancel()
	err = g.Release(ctx)
	d.emit(c, event{
		Event: "released", AtUS: nowMicros(), Confirmed: err == nil && ctx.Err() == nil,
		Lost: errors.Is(err, mortise.ErrNotHeld),
	})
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
