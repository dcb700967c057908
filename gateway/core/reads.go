package core

import (
	"fmt"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// named sends a call that concerns one name and no session.
func (c *Core) named(cl *call, name string, now Time, out *Output) {
	cl.name = name
	s := c.route(name, cl, now, out)
	if s == nil {
		return
	}
	cl.shard = s
	q := &request{owner: cl}
	q.doubt = len(cl.reqs) > 0 && cl.reqs[0].doubt // if it was asked for elsewhere before
	switch r := cl.req.(type) {
	case *lockv1.DescribeRequest:
		q.pb.Op = &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: r.Name}}
	case *lockv1.CheckTokenRequest:
		q.pb.Op = &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: r.Name, Token: r.Token}}
	case *lockv1.ReleaseRequest:
		q.pb.Op = &nodev1.Request_Release{Release: &nodev1.Release{Name: r.Name, Token: r.Token}}
	case *lockv1.ForceReleaseRequest:
		q.pb.Op = &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{Name: r.Name, Token: r.GetToken(),
			Actor: cl.caller, Reason: r.Reason}}
	}
	cl.reqs = append(cl.reqs[:0], q)
	c.start(s, q, now, out)
}

func (cl *call) again(c *Core, now Time, out *Output) {
	if !cl.ended {
		c.named(cl, cl.name, now, out)
	}
}

// answered takes the answer to a named call.
func (cl *call) answered(c *Core, r *request, resp *nodev1.Response, now Time, out *Output) {
	if cl.ended {
		return
	}
	f := resp.Failure
	switch q := cl.req.(type) {
	case *lockv1.DescribeRequest:
		d := resp.GetDescribe()
		if d != nil {
			d.Name, d.Shard = q.Name, uint32(cl.shard.id)
		}
		c.answer(cl, d, f, out)
	case *lockv1.CheckTokenRequest:
		c.answer(cl, resp.GetCheckToken(), f, out)
	case *lockv1.ReleaseRequest:
		if r.doubt && reason.Of(f) == reason.TokenNotCurrent {
			f = nil // see unaryRejected
		}
		c.answer(cl, &lockv1.ReleaseResponse{}, f, out)
	case *lockv1.ForceReleaseRequest:
		fr := resp.GetForceRelease()
		if r.doubt && reason.Of(f) == reason.TokenNotCurrent {
			f, fr = nil, &lockv1.ForceReleaseResponse{}
		}
		if f == nil {
			c.note(out, true, "force release", "name", q.Name, "token", q.GetToken(), "by", cl.caller, "reason", q.Reason,
				"released", fr.GetHoldsReleased(), "holders", holdersText(fr.GetReleased()), "shard", uint32(cl.shard.id))
		}
		c.answer(cl, fr, f, out)
	}
}

// holdersText names who lost a lock, and with which token, for the log.
func holdersText(hs []*lockv1.Holder) string {
	var b strings.Builder
	for i, h := range hs {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s (token %d)", h.Client, h.Token)
	}
	return b.String()
}

// lostText names locks that were lost, and with which token, for the log: the
// first of them, for a line that can be read.
func lostText(ls []*lockv1.LostHold) string {
	const most = 50
	var b strings.Builder
	for i, l := range ls[:min(len(ls), most)] {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s (token %d)", l.Name, l.Token)
	}
	if more := len(ls) - most; more > 0 {
		fmt.Fprintf(&b, " and %d more", more)
	}
	return b.String()
}

func (c *Core) forceRelease(cl *call, r *lockv1.ForceReleaseRequest, now Time, out *Output) *lockv1.Failure {
	if f := checkName(r.Name); f != nil {
		return f
	}
	if r.Token != nil {
		if f := checkToken(*r.Token); f != nil {
			return f
		}
	}
	if f := checkText("reason", r.Reason, MaxReasonBytes); f != nil {
		return f
	}
	c.named(cl, r.Name, now, out)
	return nil
}
