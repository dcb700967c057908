// Package replay checks that a committed log entry keeps its meaning, and that a build writes nothing that the previous
// cluster version lacks unless it is gated (docs/internals/formats.md).
//
// Each file testdata/data-VERSION.gob.gz is a recording by the last build whose newest cluster version was VERSION. It
// has the logs that the unit tests of both state machines applied and random changes of membership, the outcome of each
// entry, and the names of the fields and kinds that the build knew. data-1-without-proposer.gob.gz has the logs of the
// meta shard of commit aefd4516, whose entries have the other meaning of version 1.
//
// `make baselines` adds the recording of this build's version. A recording is never made again: if a test fails, the
// build would replay users' logs differently too.
package replay
