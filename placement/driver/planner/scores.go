package planner

// scores is a load averaged with each of the three time constants of package load.
type scores struct{ fast, slow, long float64 }

func (s scores) plus(o scores) scores {
	return scores{s.fast + o.fast, s.slow + o.slow, s.long + o.long}
}

func (s scores) minus(o scores) scores {
	return scores{s.fast - o.fast, s.slow - o.slow, s.long - o.long}
}

func (s scores) times(x float64) scores { return scores{s.fast * x, s.slow * x, s.long * x} }

func (s scores) atMost(o scores) scores {
	return scores{min(s.fast, o.fast), min(s.slow, o.slow), min(s.long, o.long)}
}

func (s scores) orHigher(o scores) scores {
	return scores{max(s.fast, o.fast), max(s.slow, o.slow), max(s.long, o.long)}
}

func (s scores) atLeast(x float64) scores {
	return scores{max(s.fast, x), max(s.slow, x), max(s.long, x)}
}

// peak returns the larger of the fast and slow averages, so that rising load counts early.
func (s scores) peak() float64 { return max(s.fast, s.slow) }

func (s scores) isBelow(o scores) bool { return s.fast < o.fast && s.slow < o.slow && s.long < o.long }
