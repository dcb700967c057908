package access

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	// Denials are sampled per identity, or per address before authentication. The keys share a fixed number of
	// samplers, which bounds both memory and the rate of records.
	denialSamplers = 256
	denialBurst    = 10
	denialInterval = 5 * time.Second
	// maxFieldRunes bounds each field of a record.
	maxFieldRunes = 2000
	// maxListedEdits leaves room in a field for the other parts of a request.
	maxListedEdits = 18
)

// auditor writes audit records. It is safe for concurrent use.
type auditor struct {
	out      slog.Handler
	denials  *prometheus.CounterVec
	seed     maphash.Seed
	samplers [denialSamplers]struct {
		limiter *rate.Limiter
		skipped atomic.Uint64
	}
}

func newAuditor(log *slog.Logger, registry prometheus.Registerer) *auditor {
	a := &auditor{out: log.Handler(), seed: maphash.MakeSeed()}
	a.denials = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "mortise_gateway_denials_total", Help: "Calls and streams that access control rejected.",
	}, []string{"reason"})
	a.denials.WithLabelValues(reason.AccessDenied) // exports the series before the first denial
	registry.MustRegister(a.denials)
	for i := range a.samplers {
		a.samplers[i].limiter = rate.NewLimiter(rate.Every(denialInterval), denialBurst)
	}
	return a
}

// record is the part of an audit record that is known before the request is served.
type record struct {
	action, identity, credential, address string
	actor, object, reason                 string
	certificate                           *x509.Certificate // of the connection, or nil
}

// newRecord describes an audited request. None of these requests has a session token.
func newRecord(caller api.Caller, p principal, action string, req proto.Message) record {
	r := record{action: action, credential: p.credential, address: api.Caller{Addr: caller.Addr}.String()}
	r.certificate = caller.Credential.Certificate
	if p.identity != nil {
		r.identity = p.identity.Name
	}
	if req == nil {
		return r
	}
	rest := shallowCopy(req).ProtoReflect()
	for name, to := range map[protoreflect.Name]*string{"actor": &r.actor, "reason": &r.reason} {
		if field := rest.Descriptor().Fields().ByName(name); field != nil {
			*to = rest.Get(field).String()
			rest.Clear(field)
		}
	}
	if update, ok := rest.Interface().(*placementv1.UpdateSettingsRequest); ok && update.Settings.GetPolicy() != nil {
		r.object = describePolicy(update.Settings.Policy) + " "
		update.Settings = shallowCopy(update.Settings)
		update.Settings.Policy = nil
	}
	if q, ok := rest.Interface().(*placementv1.ChangeSettingsRequest); ok {
		r.object, q.Edits, q.SettingsVersion = describeEdits(q.Edits)+" ", nil, nil
	}
	if q, ok := rest.Interface().(*placementv1.InitRequest); ok && q.From != nil {
		if doc := q.From.Settings.GetPolicy(); doc != nil {
			r.object = describePolicy(doc) + " "
		}
		q.From = &placementv1.ClusterExport{ClusterId: q.From.ClusterId, ExportedUnixMs: q.From.ExportedUnixMs}
	}
	// Compact removes the whitespace that protojson varies on purpose. Neither fails for a decoded request.
	var fields bytes.Buffer
	encoded, _ := protojson.MarshalOptions{UseProtoNames: true}.Marshal(rest.Interface())
	_ = json.Compact(&fields, encoded)
	r.object += fields.String()
	return r
}

// describePolicy identifies a policy without its token hashes.
func describePolicy(doc *placementv1.Policy) string {
	return fmt.Sprintf("policy %s with %d identities", policy.Digest(doc), len(doc.Identities))
}

// describeEdits names the first edited settings. It omits their values, which can have token hashes.
func describeEdits(edits []*placementv1.SettingEdit) string {
	var parts []string
	count := 0
	for _, e := range edits {
		if e.GetCheckOnly() {
			continue
		}
		verb := "set "
		if e.GetSetting().GetValue() == nil {
			verb = "remove "
		}
		if count < maxListedEdits {
			parts = append(parts, fmt.Sprintf("%s%.90v", verb, placement.KeyOf(e.GetSetting().GetKey())))
		}
		count++
	}
	return fmt.Sprintf("%d edits (%s)", count, strings.Join(parts, ", "))
}

// completed records the outcome of an audited call. After a timeout or a disconnect the call may have taken effect.
func (a *auditor) completed(r record, resp proto.Message, err error) {
	details := map[string]string{}
	switch resp := resp.(type) {
	case *lockv1.ForceReleaseResponse:
		details["released"] = formatHolds(resp.HoldsReleased, resp.Released, (*lockv1.Holder).GetClient)
		if resp.MinHoldEnded {
			details["released"] = "the minimum hold of an ended hold"
		}
	case *lockv1.TakeOverResponse:
		details["token"], details["replaced"] = fmt.Sprint(resp.Reservation.GetToken()), "repeat"
		if old := resp.Replaced; old != nil {
			details["replaced"] = fmt.Sprintf("%s (token %d)", old.Client, old.Token)
		}
		var released []*lockv1.Holder
		if resp.Released != nil {
			released = append(released, resp.Released)
		}
		details["released"] = formatHolds(uint64(len(released)), released, (*lockv1.Holder).GetClient)
	case *placementv1.ChangeSettingsResponse:
		details["changed"], details["revision"] = fmt.Sprint(resp.Changed), fmt.Sprint(resp.Revision)
	case *lockv1.SetLimitResponse:
		details["previous_limit"] = fmt.Sprint(resp.PreviousLimit)
	case *lockv1.RevokeSessionResponse:
		details["client"] = resp.Client
		details["released"] = formatHolds(resp.HoldsReleased, resp.Released, (*lockv1.LostHold).GetName)
		details["unreachable_shards"] = fmt.Sprint(resp.UnreachableShards)
	}
	a.write(r, err, details)
}

// formatHolds gives the number of holds, and the label and fencing token of the listed ones.
func formatHolds[H interface{ GetToken() uint64 }](count uint64, listed []H, label func(H) string) string {
	var parts []string
	for _, h := range listed {
		parts = append(parts, fmt.Sprintf("%s (token %d)", label(h), h.GetToken()))
	}
	return strings.TrimSuffix(fmt.Sprintf("%d: %s", count, strings.Join(parts, ", ")), ": ")
}

// denied counts a rejection, records a sample of them, and returns err. Of req, which may be nil, it records only the
// name or prefix, since other fields can be secret.
func (a *auditor) denied(caller api.Caller, p principal, action string, req proto.Message, err error) error {
	a.denials.WithLabelValues(reason.FromError(err)).Inc()
	r := newRecord(caller, p, action, nil)
	r.object = objectOf(req)
	s := &a.samplers[maphash.String(a.seed, cmp.Or(r.identity, r.address))%denialSamplers]
	if s.limiter.Allow() {
		a.write(r, err, map[string]string{"skipped": fmt.Sprint(s.skipped.Swap(0))})
	} else {
		s.skipped.Add(1)
	}
	return err
}

// write bypasses the logger's level. Only a denial is a warning.
func (a *auditor) write(r record, err error, details map[string]string) {
	line := slog.NewRecord(time.Now(), slog.LevelInfo, "audit", 0)
	if code := status.Code(err); code == codes.PermissionDenied || code == codes.Unauthenticated {
		line.Level = slog.LevelWarn
	}
	add := func(key, value string) { line.AddAttrs(slog.String(key, fmt.Sprintf("%.*s", maxFieldRunes, value))) }
	line.AddAttrs(slog.Bool("audit", true))
	add("action", r.action)
	add("identity", r.identity)
	add("credential", r.credential)
	add("address", r.address)
	if r.certificate != nil {
		add("key", policy.HashKey(r.certificate).String())
	}
	if r.actor != "" && r.actor != r.identity {
		add("claimed_actor", r.actor)
	}
	add("object", r.object)
	add("reason", r.reason)
	add("result", status.Code(err).String())
	if err != nil {
		add("error", status.Convert(err).Message())
	}
	for _, key := range slices.Sorted(maps.Keys(details)) {
		add(key, details[key])
	}
	_ = a.out.Handle(context.Background(), line) // a logging failure cannot be reported
}
