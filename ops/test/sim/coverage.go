package sim

// path is a part of the protocol that runs only under particular limits, timers or calls. TestSeeds fails if its seeds
// never take one of them.
type path uint8

const (
	pathReleaseByToken path = iota
	numPaths
)

var pathNames = [numPaths]string{
	pathReleaseByToken: "release by token",
}

func (w *World) cover(p path) { w.stats.Paths[p]++ }
