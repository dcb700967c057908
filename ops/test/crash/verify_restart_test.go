//go:build system

package crash

import (
	"bytes"
	"fmt"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// checkRestart restarts the cluster from recovered state. It must have all acknowledged state, reject acquires
// of held locks, and issue fencing tokens above all earlier ones.
func (v *verifier) checkRestart(all []*recovered) error {
	c, err := restart(all)
	if err != nil {
		return err
	}
	if err := c.until("leaders and converged replicas", c.converged); err != nil {
		return err
	}
	if err := c.checkHashes(); err != nil {
		return err
	}
	v.restarts++
	s := &canarySession{v: v, c: c}
	for id := range all[0].states {
		if id == 0 {
			continue
		}
		v.leaders++
		m, err := c.leader(id).machine(id)
		if err != nil {
			return err
		}
		if err := v.checkShard(m); err != nil {
			return fmt.Errorf("shard %d: %w", id, err)
		}
		s.shards = append(s.shards, id)
	}
	if err := s.acquireAll(); err != nil {
		return err
	}
	if err := c.until("replicas to converge after the canary", c.converged); err != nil {
		return err
	}
	return c.checkHashes()
}

// canarySession tries to acquire every held lock and one free lock per shard.
type canarySession struct {
	v      *verifier
	c      *restarted
	shards []shard.ID
	seq    uint64
}

func (s *canarySession) acquireAll() error {
	type request struct {
		m    *shard.Machine
		name string
		held bool
	}
	all := map[uint64]request{}
	for _, id := range s.shards {
		m, err := s.c.leader(id).machine(id)
		if err != nil {
			return err
		}
		try := func(name string, held bool) error {
			n, err := s.acquire(id, name)
			all[n] = request{m, name, held}
			return err
		}
		if err := try(unusedName(m), false); err != nil {
			return err
		}
		for p, b := range s.v.before {
			if b.state == granted && s.v.after[p].state == granted && m.Owns(p.name) {
				if err := try(p.name, true); err != nil {
					return err
				}
			}
		}
	}
	if err := s.c.awaitResponses(); err != nil {
		return err
	}
	for n, a := range all {
		resp := s.c.responses[n]
		token := resp.GetAcquire().GetGranted().GetToken()
		switch {
		case a.held && token != 0:
			return fmt.Errorf("%s was granted again under token %d", a.name, token)
		case a.held:
			if r := resp.GetAcquire().GetEnded().GetReason(); r != nodev1.EndReason_END_REASON_BUSY {
				return fmt.Errorf("%s is held, but an acquire got %v", a.name, resp)
			}
			s.v.rejected++
		case token == 0:
			return fmt.Errorf("%s is free, but an acquire got %v", a.name, resp)
		default:
			if err := s.v.checkToken(a.m, token); err != nil {
				return err
			}
			s.v.fresh++
		}
	}
	return nil
}

func (s *canarySession) acquire(id shard.ID, name string) (uint64, error) {
	s.seq++
	header := &nodev1.SessionHeader{SessionId: bytes.Repeat([]byte{1}, 16), Client: "probe", TtlMs: 60_000}
	return s.c.submit(id, &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: header, Id: &nodev1.AcquireId{Seq: s.seq}, Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE}}})
}
