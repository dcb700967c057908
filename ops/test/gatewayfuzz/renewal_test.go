package gatewayfuzz

import (
	"encoding/base64"
	"encoding/binary"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file renews and closes sessions.

// renewalResult is a way in which a KeepAlive reports on a hold.
type renewalResult string

const (
	byTag      renewalResult = "renewed by tag"
	unaffected renewalResult = "unaffected"
	affected   renewalResult = "affected"
	byName     renewalResult = "renewed by name"
	lost       renewalResult = "lost"
	found      renewalResult = "found"

	renewalResults = 6
)

// identify returns the fields that identify the acquire in a call.
func (a *acquire) identify() (requestID string, seq, firstIncompleteSeq uint64) {
	if !a.numbered {
		return a.requestID(), 0, 0
	}
	return "", a.id, a.sess.watermark()
}

func (s *session) watermark() (seq uint64) {
	for _, a := range s.acquires {
		if a.numbered && !a.answered && !a.givenUp {
			return a.id
		}
		seq = a.id + 1
	}
	return seq
}

func (w *world) setTag(a *acquire, tag string) {
	if tag == "" {
		w.t.Fatalf("%+v got no tag", *a)
	}
	a.tag, w.tags = tag, append(w.tags, tag)
}

// strayTag returns a tag that may be stale, belong to another session, or be forged.
func (w *world) strayTag(x *arg) string {
	if x.take(2) == 0 && len(w.tags) > 0 {
		return w.tags[x.take(8)%len(w.tags)]
	}
	b := binary.AppendUvarint(nil, uint64(1+x.take(4))) // two of the shards do not exist
	b = binary.AppendUvarint(b, uint64(x.take(4)))
	return base64.RawURLEncoding.EncodeToString(binary.AppendVarint(b, int64(x.take(4)-1)))
}

// keepAlive renews the client's holds by tag, by name, by both, or by a search.
func (w *world) keepAlive(c *client, x arg) {
	s, variant := c.sess, x.take(8)
	useTags, useNames := variant < 5, variant >= 4 && variant < 7
	req := &lockv1.KeepAliveRequest{SessionId: s.token, Tags: map[string]uint64{}, ChecksumBelow: s.watermark()}
	var tagged, named []listed
	for _, a := range s.acquires {
		if a.tag == "" || a.givenUp {
			continue
		}
		if useTags {
			tagged = append(tagged, listed{a, a.token, a.tag})
			_, seq, _ := a.identify()
			req.Tags[a.tag] += seq
		}
		if useNames && a.token != 0 {
			named = append(named, listed{a, a.token, a.tag})
			req.Holds = append(req.Holds, &lockv1.HoldRef{Name: a.name, Token: a.token})
		}
	}
	if useTags && x.take(2) == 1 {
		req.Tags[w.strayTag(&x)] += uint64(x.take(2))
	}
	w.call(c, req, func(r any, cl *call) {
		resp := r.(*lockv1.KeepAliveResponse)
		w.checkTags(s, req, resp)
		for _, h := range tagged {
			w.applyTagResult(h, resp, cl)
		}
		if len(req.Tags)+len(req.Holds) == 0 {
			w.applySearch(s, resp, cl)
		} else if len(resp.Holds) != len(named) {
			w.t.Fatalf("%v got %v", req, resp)
		}
		for i, h := range named {
			w.applyStatus(h, resp.Holds[i], resp, cl)
		}
	})
}

// listed is an acquire as a KeepAlive has listed it. token is 0 for a wait.
type listed struct {
	a     *acquire
	token uint64
	tag   string
}

// checkTags checks that each result belongs to another tag of the request, and that no other session's is renewed.
func (w *world) checkTags(s *session, req *lockv1.KeepAliveRequest, resp *lockv1.KeepAliveResponse) {
	results, renewed := slices.Clone(resp.RenewedTags), slices.Clone(resp.RenewedTags)
	for _, c := range resp.ChangedTags {
		results = append(results, c.Tag)
		if c.NextTag != "" {
			renewed = append(renewed, c.Tag)
		}
	}
	for i, tag := range results {
		if _, requested := req.Tags[tag]; !requested || slices.Contains(results[:i], tag) {
			w.t.Fatalf("%v got %v", req, resp)
		}
	}
	for _, a := range w.acquires {
		if a.sess != s && slices.Contains(renewed, a.tag) {
			w.t.Fatalf("%v has renewed %+v of another session", req, *a)
		}
	}
}

// applyTagResult follows H5 and H6, except that an affected hold waits for a later KeepAlive to name it.
func (w *world) applyTagResult(h listed, resp *lockv1.KeepAliveResponse, cl *call) {
	_, seq, _ := h.a.identify()
	i := slices.IndexFunc(resp.ChangedTags, func(c *lockv1.ChangedTag) bool { return c.Tag == h.tag })
	switch {
	case slices.Contains(resp.RenewedTags, h.tag):
		w.renewed(h, byTag, h.tag, resp, cl)
	case i < 0:
	case resp.ChangedTags[i].NextTag == "" || slices.Contains(resp.ChangedTags[i].Affected, seq):
		w.results[affected]++
	default:
		w.renewed(h, unaffected, resp.ChangedTags[i].NextTag, resp, cl)
	}
}

func (w *world) applyStatus(h listed, status *lockv1.HoldStatus, resp *lockv1.KeepAliveResponse, cl *call) {
	switch status.State {
	case lockv1.HoldState_HOLD_STATE_HELD:
		w.renewed(h, byName, status.Tag, resp, cl)
	case lockv1.HoldState_HOLD_STATE_LOST:
		if h.token == h.a.token && w.entitled(h.a) {
			w.t.Fatalf("%+v was reported as lost during its lease: %v", *h.a, status)
		}
		w.results[lost]++
		if rangeOf(h.a.name) != 1 || !w.migration.active { // the destination still imports a hold that ended frozen
			w.ended(h.a.name, h.token)
		}
	}
}

// applySearch also checks that a complete search lists every hold to which the client was entitled throughout.
func (w *world) applySearch(s *session, resp *lockv1.KeepAliveResponse, cl *call) {
	for _, a := range s.acquires {
		matches := func(h *lockv1.HoldStatus) bool { return h.Name == a.name && h.Token == a.token }
		if i := slices.IndexFunc(resp.Holds, matches); i >= 0 {
			w.renewed(listed{a, a.token, a.tag}, found, resp.Holds[i].Tag, resp, cl)
		} else if len(resp.UnreachableShards) == 0 && w.entitled(a) && a.grantedAt < cl.step {
			w.t.Fatalf("the search did not find %+v: %v", *a, resp)
		}
	}
}

// renewed extends a hold's lease and adopts its tag. It does not order the responses, which a client need not.
func (w *world) renewed(h listed, how renewalResult, tag string, resp *lockv1.KeepAliveResponse, cl *call) {
	if h.token != h.a.token || h.a.givenUp { // the result concerns a wait or a hold that the client no longer has
		return
	}
	w.setTag(h.a, tag)
	if h.token != 0 {
		w.results[how]++
		w.checkExists(hold{h.a.name, h.token}, cl)
		w.granted(h.a, h.token, cl.sentAt+millis(resp.LeaseForMs))
	}
}

// closeSession closes the client's session by tags, by names, by both, or by a search. That must end the holds to which
// the client was entitled.
func (w *world) closeSession(c *client, holds []hold, x *arg) {
	req, variant := &lockv1.CloseSessionRequest{SessionId: c.sess.token}, x.take(4)
	for _, a := range c.sess.acquires {
		if variant&1 != 0 && a.tag != "" {
			req.Tags = append(req.Tags, a.tag)
		}
		if variant&2 != 0 {
			req.Names = append(req.Names, a.name)
		}
	}
	if variant != 0 && x.take(2) == 1 {
		req.Tags = append(req.Tags, w.strayTag(x))
	}
	w.call(c, req, func(any, *call) {
		for _, h := range holds {
			w.ended(h.name, h.token)
		}
	})
}
