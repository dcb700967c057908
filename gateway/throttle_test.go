package gateway

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/encoding/prototext"
)

func TestThrottle(t *testing.T) {
	const overQuota = `detail {reason: "QUOTA_EXCEEDED"}`
	for _, c := range []struct {
		event  string
		misses int
		wasted bool
	}{
		{`fast {}`, 0, false},
		{`fast {}`, 1, true},
		{`fast {failure {code: 8}}`, 0, true},
		{`fast {failure {code: 7}}`, 0, true},
		{`released {}`, 0, false},
		{`released {failure {code: 8 ` + overQuota + `}}`, 0, true},
		{`cancelled {failure {code: 8 ` + overQuota + `}}`, 0, true},
		{`ended {failure {code: 8 ` + overQuota + `}}`, 0, false},
		{`ended {failure {code: 14 ` + overQuota + `}}`, 0, true},
	} {
		e := new(lockv1.SessionEvent)
		if err := prototext.Unmarshal([]byte(c.event), e); err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) {
			out := newClientOutbox(newBacklogPool())
			respond := func(n int) time.Duration {
				start := time.Now()
				for range n {
					out.put(&core.StreamSend{Events: []*lockv1.SessionEvent{e}, FastMisses: c.misses})
					out.throttle.wait(t.Context())
				}
				return time.Since(start).Round(10 * time.Millisecond)
			}
			var want time.Duration
			if c.wasted {
				want = time.Second
			}
			if burst, more := respond(wasteBurst), respond(wasteRate); burst != 0 || more != want {
				t.Errorf("%+v: the reader paused for %v and then %v, want 0s and %v", c, burst, more, want)
			}
		})
	}
}
