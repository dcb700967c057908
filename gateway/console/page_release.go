package console

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// holder returns the hold with the given fencing token, or nil.
func holder(lock *lockv1.DescribeResponse, token uint64) *lockv1.Holder {
	for _, h := range lock.GetHolders() {
		if h.Token == token {
			return h
		}
	}
	return nil
}

// releaseData describes the forced release of one hold. The form names the hold by its fencing token, so that it cannot
// release a later holder's.
type releaseData struct {
	*result[*lockv1.DescribeResponse]
	Name, Reason string
	Token        uint64
	// Failure is the error of the submitted form.
	Failure *problem
}

// Holder returns the hold to release, or nil if it has ended.
func (d releaseData) Holder() *lockv1.Holder {
	if d.Reservation() != nil && len(d.Value.Holders) > 0 {
		return d.Value.Holders[0]
	}
	return holder(d.Value, d.Token)
}

// Reservation returns the reservation that the release would end, or nil.
func (d releaseData) Reservation() *lockv1.Reservation {
	if r := d.Value.GetReservation(); r.GetToken() == d.Token || holder(d.Value, d.Token) != nil {
		return r
	}
	return nil
}

// EndsMinHold reports whether the release would end the minimum hold of an ended hold.
func (d releaseData) EndsMinHold() bool { return d.Token != 0 && d.Value.GetMinHoldToken() == d.Token }

// MayEndMinHold reports whether the hold to release can have a minimum hold other than a reservation.
func (d releaseData) MayEndMinHold() bool {
	return d.Reservation() == nil && d.Holder().GetMode() == lockv1.Mode_MODE_EXCLUSIVE
}

func (v *visit) releaseForm() releaseData {
	token, _ := strconv.ParseUint(v.param("token"), 10, 64) // the gateway rejects 0
	return releaseData{Name: v.param("name"), Token: token, Reason: strings.TrimSpace(v.r.PostFormValue("reason"))}
}

func (v *visit) confirmRelease() { v.renderRelease(v.releaseForm(), http.StatusOK) }

func (v *visit) renderRelease(d releaseData, code int) {
	d.result = v.describe(d.Name)
	v.render(page{Template: "release", Section: "locks", Title: "Force release", Status: code, Data: d})
}

// releaseOutcome is the result of a submitted form. The response is nil if the token was not current.
type releaseOutcome struct {
	*lockv1.ForceReleaseResponse
	Token uint64
}

// release shows the outcome in its own response. After a redirect the outcome would be a parameter, which any link can
// set.
func (v *visit) release() {
	d := v.releaseForm()
	resp, err := v.invoke(v.ctx, lockv1.LockService_ForceRelease_FullMethodName,
		&lockv1.ForceReleaseRequest{Name: d.Name, Token: &d.Token, Reason: d.Reason})
	if err == nil || reason.FromError(err) == reason.TokenNotCurrent {
		outcome := &releaseOutcome{Token: d.Token}
		if err == nil {
			outcome.ForceReleaseResponse = resp.(*lockv1.ForceReleaseResponse)
		}
		v.r = v.r.Clone(v.r.Context()) // the page's refreshes and links use the lock's URL
		v.r.URL = &url.URL{Path: Prefix + "lock", RawQuery: url.Values{"name": {d.Name}}.Encode()}
		v.renderLock(d.Name, outcome)
		return
	}
	d.Failure = v.explain(err)
	switch status.Code(err) {
	case codes.PermissionDenied:
		v.renderRelease(d, http.StatusForbidden)
	case codes.InvalidArgument, codes.FailedPrecondition:
		v.renderRelease(d, http.StatusBadRequest)
	default:
		d.Failure.Detail += ". The hold may have been released; it is safe to submit the form again."
		v.renderRelease(d, http.StatusServiceUnavailable)
	}
}
