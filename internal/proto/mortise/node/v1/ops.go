package nodev1

// NewAcquireOp returns an empty Acquire with an empty Header and Id, in one allocation.
func NewAcquireOp() *Request_Acquire {
	x := new(struct {
		op     Request_Acquire
		msg    Acquire
		header SessionHeader
		id     AcquireId
	})
	x.op.Acquire, x.msg.Header, x.msg.Id = &x.msg, &x.header, &x.id
	return &x.op
}

// NewReleaseOp returns an empty Release with an empty Header and Id, in one allocation.
func NewReleaseOp() *Request_Release {
	x := new(struct {
		op     Request_Release
		msg    Release
		header SessionHeader
		id     AcquireId
	})
	x.op.Release, x.msg.Header, x.msg.Id = &x.msg, &x.header, &x.id
	return &x.op
}
