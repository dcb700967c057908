package core

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file forwards the tags of a KeepAlive, in one Renew message per leader node (T5). A tag is sent again only if
// its route changes. The client repeats the tags that get no result, whatever the cause.

// maxOrphans is the number of orphans from which a response takes those of no further shard.
const maxOrphans = 4096

// forwardInterval is the least time between the frames that carry new KeepAlives to a node. A frame costs far more CPU
// time than a renewal, and the delay is small compared with the wait for the leader's next round.
const forwardInterval = 25 * time.Millisecond

// resendDelay lets one pass over the KeepAlives serve many changes of routes, as after the failure of a node.
const resendDelay = 25 * time.Millisecond

// listedTag is one tag of a KeepAlive.
type listedTag struct {
	tag
	text     string
	checksum uint64
	sentTo   destination // zero until it is sent
	done     bool
}

// destination identifies the route on which a tag was sent.
type destination struct {
	node, leader, term uint64
	connectedAt        Time
}

// tagBatch is one Renew message.
type tagBatch struct {
	call   *keepAlive
	node   *route.Node
	sentAt Time
	tags   []*listedTag // parallel to Renew.tags
}

// parseListedTags returns the tags of a request in a deterministic order (G9).
func parseListedTags(checksums map[string]uint64) ([]listedTag, *lockv1.Failure) {
	if f := checkCount("tags", len(checksums), maxTags); f != nil {
		return nil, f
	}
	tags := make([]listedTag, 0, len(checksums))
	for text, checksum := range checksums {
		t, f := parseTag(text)
		if f != nil {
			return nil, f
		}
		tags = append(tags, listedTag{tag: t, text: text, checksum: checksum})
	}
	slices.SortFunc(tags, func(a, b listedTag) int {
		if a.tag == b.tag {
			return cmp.Compare(a.text, b.text)
		}
		return a.compare(b.tag)
	})
	return tags, nil
}

// forwardSoon forwards the tags of a new KeepAlive within forwardInterval. Simultaneous ones share their frames anyway.
func (t *sessionTable) forwardSoon(k *keepAlive) {
	t.unforwarded = append(t.unforwarded, k)
	if due := t.forwardedAt + forwardInterval; t.forwardedAt < t.now() && t.now() < due {
		t.timers.Set(&t.forwardTimer, due)
	} else {
		t.forwardWaiting()
	}
}

func (t *sessionTable) forwardWaiting() {
	waiting := t.unforwarded
	t.unforwarded, t.forwardedAt = nil, t.now()
	t.timers.Stop(&t.forwardTimer)
	for _, k := range waiting {
		if !k.done {
			k.forwardTags()
		}
	}
}

// observeRoutes schedules resendTags if the map, a leader or a connection may have changed.
func (t *sessionTable) observeRoutes() {
	if t.routeVersion != t.routes.Version && len(t.keepAlives) > 0 {
		t.timers.Within(&t.resendTimer, resendDelay)
	}
	t.routeVersion = t.routes.Version
}

func (t *sessionTable) resendTags() {
	for _, id := range slices.Sorted(maps.Keys(t.keepAlives)) {
		t.keepAlives[id].forwardTags()
	}
}

// forwardTags sends the tags that have no result and were not yet sent on their current route.
func (k *keepAlive) forwardTags() {
	if k.listening {
		if !k.onlyAwaitsLeaders() {
			k.finish() // so that the client can ask the new leader
		}
		return
	}
	var batches []*tagBatch
	before := k.pendingTags
	for i := range k.tags {
		t := &k.tags[i]
		n := k.route(t)
		if n == nil {
			continue
		}
		b := slices.IndexFunc(batches, func(b *tagBatch) bool { return b.node == n })
		if b < 0 {
			b, batches = len(batches), append(batches, &tagBatch{call: k, node: n, sentAt: k.now()})
		}
		batches[b].tags = append(batches[b].tags, t)
	}
	for _, b := range batches {
		k.send(b)
	}
	if k.pendingTags < before { // a shard has been removed
		k.onResult()
	} else {
		k.finishIfComplete()
	}
}

func destinationOf(sh *route.Shard, n *route.Node) destination {
	return destination{n.ID, sh.LeaderID, sh.Term, n.ConnectedAt}
}

// route returns the node to which a tag must be sent now, or nil.
func (k *keepAlive) route(t *listedTag) *route.Node {
	if t.done {
		return nil
	}
	if k.routes.Removed(t.shard) {
		k.record(t, 0, nil)
		return nil
	}
	sh := k.routes.Shard(t.shard)
	k.out.WantMap = k.out.WantMap || sh == nil
	n := sh.LeaderOrVoter(uint64(k.id))
	if n == nil {
		return nil
	}
	to := destinationOf(sh, n)
	if to == t.sentTo {
		return nil
	}
	t.sentTo = to
	return n
}

func (k *keepAlive) send(b *tagBatch) {
	table := k.sessions
	table.lastBatch++
	table.batches[table.lastBatch] = b
	k.batches = append(k.batches, table.lastBatch)
	msg := &nodev1.Renew{SessionId: k.session.Session[:], Number: table.lastBatch, Account: k.account,
		ChecksumBelow: k.checksumBelow, Tags: make([]*nodev1.ListedTag, len(b.tags))}
	entries := make([]nodev1.ListedTag, len(b.tags))
	for i, t := range b.tags {
		e := &entries[i]
		e.Shard, e.Registration, e.Epoch, e.Checksum = uint32(t.shard), t.registration, t.epoch, t.checksum
		msg.Tags[i] = e
	}
	frame := b.node.Frame()
	frame.Renew = append(frame.Renew, msg)
}

// acknowledged handles a node's results for some tags of a batch.
func (t *sessionTable) acknowledged(n *route.Node, r *nodev1.Renewed) {
	b := t.batches[r.Number]
	if b == nil || b.node != n {
		return
	}
	k := b.call
	before := k.pendingTags
	for i, listed := range b.tags {
		if i/8 < len(r.Unchanged) && r.Unchanged[i/8]&(1<<(i%8)) != 0 {
			k.record(listed, listed.epoch, nil)
		}
	}
	for _, result := range r.Tags {
		if int(result.Entry) < len(b.tags) {
			k.record(b.tags[result.Entry], result.Epoch, result.Affected)
		}
		if len(k.resp.Orphans) < maxOrphans {
			k.resp.Orphans = append(k.resp.Orphans, result.Orphans...)
		}
	}
	if k.pendingTags < before {
		n.ObserveRenewal(t.now() - b.sentAt - b.quorumTime())
		k.onResult()
	}
}

// quorumTime returns the part of the batch's latency that is due to voters in other regions, and not to load.
func (b *tagBatch) quorumTime() (longest time.Duration) {
	for _, t := range b.tags {
		longest = max(longest, b.call.routes.Shard(t.shard).QuorumTime())
	}
	return longest
}

// record adds the first result for a tag to the response. epoch and affected are as in nodev1.TagResult.
func (k *keepAlive) record(t *listedTag, epoch uint64, affected []uint64) {
	if t.done {
		return
	}
	t.done = true
	k.pendingTags--
	switch epoch {
	case 0:
		k.resp.ChangedTags = append(k.resp.ChangedTags, &lockv1.ChangedTag{Tag: t.text})
	case t.epoch:
		k.resp.RenewedTags = append(k.resp.RenewedTags, t.text)
	default:
		next := tag{t.shard, t.registration, epoch}
		k.resp.ChangedTags = append(k.resp.ChangedTags,
			&lockv1.ChangedTag{Tag: t.text, NextTag: next.String(), Affected: affected})
	}
}
