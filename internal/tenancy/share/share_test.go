package share

import "testing"

func TestGreedyAccountsLeaveRoom(t *testing.T) {
	const capacity = 10_000
	for _, greedy := range []int{1, 2, 10, 150} {
		p := Pool[int]{Capacity: capacity}
		for grew := true; grew; {
			grew = false
			for k := range greedy {
				grew = p.Take(k, 1) || grew
			}
		}
		free, want := capacity-p.Used(), int64(capacity/(Ratio*greedy+1))
		if free < want || free > want+1 || !p.Take(-1, 1) {
			t.Errorf("%d greedy accounts left %d units, want %d and room for another account", greedy, free, want)
		}
	}
}

func TestPoolForgetsIdleAccounts(t *testing.T) {
	p := Pool[string]{Capacity: 10}
	p.Charge("b", 6)
	p.Charge("a", 6)
	if k, n := p.Largest(); k != "a" || n != 6 || p.Take("c", 1) {
		t.Errorf("largest account %q with %d units, %d used", k, n, p.Used())
	}
	p.Charge("a", -6)
	if len(p.byAccount) != 1 || p.UsedBy("b") != 6 || !p.Take("c", 4) {
		t.Errorf("accounts %v", p.byAccount)
	}
}

func TestSampleAttributesBurst(t *testing.T) {
	p := Pool[string]{Capacity: 100}
	sample := func() Sample { return p.Sample("r", func(account string) string { return account }) }
	p.Take("modest", 5)
	for p.Take("greedy", 1) {
	}
	p.Charge("greedy", -p.UsedBy("greedy"))
	if got, want := sample(), (Sample{"r", 81, 100, "greedy", 76, 1}); got != want || !got.Full() {
		t.Errorf("after the burst: got %+v, want %+v and full", got, want)
	}
	if got, want := sample(), (Sample{"r", 5, 100, "modest", 5, 0}); got != want || got.Full() {
		t.Errorf("later: got %+v, want %+v and not full", got, want)
	}
	p.Charge("greedy", 76)
	if !sample().Full() {
		t.Error("a pool whose largest account cannot grow is not full")
	}
}
